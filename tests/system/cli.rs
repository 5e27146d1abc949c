//! Runs commands of the built binary and collects their output.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use crate::cluster::{drave, shared};

/// Runs a client command with this `--bootstrap` flag.
pub(crate) fn run_at(bootstrap: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(drave());
    command.args(arguments).args(["--bootstrap", bootstrap]);
    command.output().expect("drave runs")
}

/// Runs a client command with the shared cluster in `DRAVE_BOOTSTRAP`.
pub(crate) fn run_shared(arguments: &[&str]) -> Output {
    let mut command = Command::new(drave());
    command.env("DRAVE_BOOTSTRAP", shared().bootstrap());
    command.args(arguments).output().expect("drave runs")
}

/// Runs a command with this standard input.
pub(crate) fn run_with_input(mut command: Command, input: &[u8]) -> Output {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    output
}

/// Like `run_at`. Returns whether the command succeeded, and its standard output and error.
pub(crate) fn outcome_at(bootstrap: &str, arguments: &[&str]) -> (bool, String) {
    let output = run_at(bootstrap, arguments);
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}
