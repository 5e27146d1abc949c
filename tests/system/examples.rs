//! The examples of README.md, docs/ and `--help`.
//!
//! The argument parser must accept every `drave` command, including those in `text` blocks and in
//! prose. The `sh` blocks and most examples of `--help` also run against `drave up --nodes 3`.
//! [`plan`] defines which commands run, and their expected results.

mod extract;
mod plan;
mod shell;

use std::process::Command;

use clap::error::ErrorKind;

use extract::{Example, Kind, ROOT};
use shell::Shell;

use crate::cluster::Cluster;

/// Options whose file the argument parser reads.
const FILE_OPTIONS: [&str; 3] = ["--profile", "--command-config", "--mirror-config"];
/// Commands that need an authorizer, a bucket or a second cluster.
const SECURE_COMMANDS: [&str; 4] = ["acl", "tenant", "remote", "mirror"];

/// Parses a command after replacing its placeholders. Client config files become `empty`.
fn parse(words: &[String], kind: Kind, empty: &str) -> Result<(), clap::Error> {
    let mut arguments: Vec<&str> = Vec::new();
    for word in words {
        let is_file = arguments.last().is_some_and(|it| FILE_OPTIONS.contains(it));
        arguments.push(match word.as_str() {
            _ if is_file => empty,
            "HOST:PORT" => "127.0.0.1:1",
            "ID" if words[1] == "recover" => "mz4IqzqcQwKM3DyaQrauvg",
            "ID" | "N" | "OFFSET" | "$id" => "1",
            "$due" => "2026-12-17T18:00:00Z",
            word => word,
        });
    }
    let ends_with_option = arguments.last().is_some_and(|it| it.starts_with("--"));
    let Err(error) = drave::cli::command_line().try_get_matches_from(arguments) else {
        return Ok(());
    };
    // Prose may name a command or an option without its arguments.
    let is_accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => kind == Kind::Prose,
        ErrorKind::InvalidValue => kind == Kind::Prose && ends_with_option,
        _ => false,
    };
    if is_accepted { Ok(()) } else { Err(error) }
}

#[test]
fn the_argument_parser_accepts_every_example() {
    let empty = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    let mut failures = Vec::new();
    let mut count = 0;
    for example in extract::manual().into_iter().chain(extract::help()) {
        for words in example.drave_commands() {
            count += 1;
            if let Err(error) = parse(&words, example.kind, empty.path().to_str().unwrap()) {
                failures.push(format!("{example}\n{error}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(count > 250, "only {count} commands were extracted");
}

/// Runs the `sh` blocks of either the README or all other pages.
fn run_pages(readme: bool) -> Shell {
    let mut examples = extract::manual();
    examples.retain(|it| it.kind == Kind::Shell && it.place.starts_with("README.md") == readme);
    // COMMANDS.md creates the topic that the other pages use.
    examples.sort_by_key(|it| !it.place.starts_with("docs/COMMANDS.md"));
    let shell = Shell::start(false);
    examples.iter().for_each(|it| plan::run(&shell, it));
    shell
}

#[test]
fn the_quick_start_produces_and_consumes_a_record() {
    let shell = run_pages(true);
    assert!(plan::values(&shell, "orders").contains(&"hello".to_owned()));
}

#[test]
fn the_shell_examples_in_the_manual_have_the_documented_results() {
    let shell = run_pages(false);
    assert_eq!(
        plan::values(&shell, "copy"),
        ["a", "b", "committed", "traced"]
    );
}

/// Returns the `--help` examples for the secure or the plain cluster, in the plan's order.
fn help(secure: bool) -> Vec<Example> {
    let mut examples = extract::help();
    examples.retain(|it| SECURE_COMMANDS.contains(&it.drave_commands()[0][1].as_str()) == secure);
    examples.sort_by_key(plan::position);
    examples
}

#[test]
fn the_help_examples_have_the_documented_results() {
    let shell = Shell::start(false);
    shell.output("echo secret-password > alice.txt; echo orders,0,0 > offsets.csv");
    let invoice = r#"{"type":"record","name":"Invoice","fields":[{"name":"id","type":"int"}]}"#;
    shell.output(&format!("echo '{invoice}' > invoice.avsc"));
    help(false).iter().for_each(|it| plan::run(&shell, it));
    assert!(plan::values(&shell, "copy").contains(&"committed".to_owned()));
}

#[test]
fn the_help_examples_for_acls_buckets_and_mirrors_have_the_documented_results() {
    let source = Cluster::start_with(1, &[]);
    let mut shell = Shell::start(true);
    let address = source.bootstrap();
    shell.replace("kafka-1:9092", &address);
    source.kafka().create("orders", 6, &[]);
    let produce = format!("drave produce orders --bootstrap {address}");
    shell.output(&format!("echo mirrored | env -u DRAVE_PROFILE {produce}"));
    help(true).iter().for_each(|it| plan::run(&shell, it));
    assert_eq!(plan::values(&shell, "orders"), ["mirrored"]);
}

#[test]
fn the_first_deployment_step_uses_the_path_that_make_writes() {
    let page = std::fs::read_to_string(format!("{ROOT}/docs/DEPLOYING.md")).unwrap();
    let (_, steps) = page.split_once("\n1. ").unwrap();
    let (step, _) = steps.split_once("\n2. ").unwrap();
    let spans = || step.split('`').skip(1).step_by(2);
    let target = spans().find_map(|it| it.strip_prefix("make "));
    // The destination depends on the user.
    let paths = spans().filter(|it| it.ends_with("/drave"));
    let paths: Vec<&str> = paths.map(|it| it.trim_start_matches('~')).collect();
    let mut make = Command::new("make");
    make.args(["--dry-run", target.expect("a make target")]);
    make.env_remove("DESTDIR").env_remove("MAKEFLAGS");
    let output = make.current_dir(ROOT).output().unwrap();
    let recipe = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && paths.iter().any(|it| recipe.contains(*it)),
        "make writes none of {paths:?}: {output:?}"
    );
}
