//! A process with group members that use Kafka's Java client. Lines on its standard input start and
//! stop them; see `tests/compat/run`.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::clients::compat;

const TIMEOUT: Duration = Duration::from_secs(60);
const STDERR_LINES_MAX: usize = 100;

/// The state that the members of a process have reported.
pub(crate) trait Seen: Clone + Debug + Default + Send + 'static {
    /// Processes a line of output.
    fn take(&mut self, line: &str);

    /// Reported failures.
    fn failures(&self) -> &[String];
}

/// A process with members of one group.
pub(crate) struct Members<S> {
    process: Child,
    input: ChildStdin,
    seen: Arc<(Mutex<S>, Condvar)>,
    /// The last lines of stderr, which are printed if the test fails.
    stderr_tail: Arc<Mutex<VecDeque<String>>>,
}

impl<S: Seen> Members<S> {
    /// Starts the process. `kind` is the argument of `tests/compat/run`.
    pub(crate) fn start_kind(kind: &str, bootstrap: &str, topic: &str, group: &str) -> Members<S> {
        let mut process = Command::new(compat("run"))
            .args([kind, bootstrap, topic, group])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("tests/compat/run runs");
        let input = process.stdin.take().expect("an input");
        let output = BufReader::new(process.stdout.take().expect("an output"));
        let seen: Arc<(Mutex<S>, Condvar)> = Arc::default();
        let shared_seen = seen.clone();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                shared_seen.0.lock().unwrap().take(&line);
                shared_seen.1.notify_all();
            }
        });
        let stderr = BufReader::new(process.stderr.take().expect("stderr is piped"));
        let stderr_tail: Arc<Mutex<VecDeque<String>>> = Arc::default();
        let tail = stderr_tail.clone();
        std::thread::spawn(move || {
            for line in stderr.split(b'\n').map_while(Result::ok) {
                let mut tail = tail.lock().unwrap();
                if tail.len() == STDERR_LINES_MAX {
                    tail.pop_front();
                }
                tail.push_back(String::from_utf8_lossy(&line).into_owned());
            }
        });
        Members {
            process,
            input,
            seen,
            stderr_tail,
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Starts or stops a member.
    pub(crate) fn send_command(&mut self, line: &str) {
        writeln!(self.input, "{line}").expect("the members are there");
    }

    pub(crate) fn seen(&self) -> S {
        self.seen.0.lock().unwrap().clone()
    }

    /// Waits until `holds` returns true.
    pub(crate) fn wait(&self, what: &str, holds: impl Fn(&S) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut seen = self.seen.0.lock().unwrap();
        while !holds(&seen) {
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "waited for {what} in vain: {seen:?}");
            assert!(seen.failures().is_empty(), "{seen:?}");
            seen = self.seen.1.wait_timeout(seen, left).unwrap().0;
        }
        assert!(seen.failures().is_empty(), "{seen:?}");
    }
}

impl<S> Drop for Members<S> {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
        if std::thread::panicking()
            && let Ok(mut tail) = self.stderr_tail.lock()
        {
            let lines = tail.make_contiguous().join("\n");
            eprintln!("last lines of the Java members' stderr:\n{lines}");
        }
    }
}
