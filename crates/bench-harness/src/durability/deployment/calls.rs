//! Runs the commands that inject faults, and remembers the repair that each one needs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::sync::RwLock;
use tokio::time::{sleep, timeout};

use crate::poison::Unpoisoned;

const REPAIR_ATTEMPTS: u32 = 3;
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Only this much of the end of a command's output is read.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const ERRORS_BYTES_MAX: u64 = 2 << 10;

/// Quotes a word for a POSIX shell, if necessary.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

/// A command with its environment variables. It is displayed as a shell command.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Call {
    pub(super) variables: Vec<(&'static str, String)>,
    pub(super) words: Vec<String>,
    /// Whether the command can prompt. It then also receives a Ctrl-C.
    pub(super) has_terminal: bool,
    pub(super) timeout: Duration,
}

impl std::fmt::Display for Call {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (name, value) in &self.variables {
            write!(formatter, "{name}={} ", shell_word(value))?;
        }
        formatter.write_str(&Vec::from_iter(self.words.iter().map(|it| shell_word(it))).join(" "))
    }
}

impl Call {
    /// Returns the standard output.
    pub(super) async fn run(&self) -> anyhow::Result<String> {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).envs(self.variables.clone());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        // A broker that the command starts would keep a pipe open.
        let (output, errors) = (tempfile::tempfile()?, tempfile::tempfile()?);
        if !self.has_terminal {
            command.stdout(output.try_clone()?).process_group(0);
            command.stderr(errors.try_clone()?);
        }
        let spawned = command.spawn();
        let mut child = spawned.with_context(|| format!("cannot run {}", self.words[0]))?;
        let Ok(status) = timeout(self.timeout, child.wait()).await else {
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
                kill_process_group(group, Signal::KILL).ok();
            }
            child.kill().await.ok();
            bail!(
                "no result after {} s; is it waiting for a password?",
                self.timeout.as_secs()
            );
        };
        let status = status?;
        ensure!(
            status.success(),
            format!("{} ({status})", end_of(errors, ERRORS_BYTES_MAX)?)
                .trim()
                .to_owned()
        );
        end_of(output, OUTPUT_BYTES_MAX)
    }
}

fn end_of(mut file: File, bytes_max: u64) -> anyhow::Result<String> {
    let from = file.metadata()?.len().saturating_sub(bytes_max);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// The faults from which the cluster is not known to have recovered.
#[derive(Clone, Default)]
pub(in crate::durability) struct OpenFaults {
    /// The repair of each fault with its failures in [`OpenFaults::repair_all`]; `None` once it has
    /// succeeded.
    repairs: Arc<Mutex<BTreeMap<Call, Option<u32>>>>,
    /// Each running command holds a read lock.
    running: Arc<RwLock<()>>,
}

impl OpenFaults {
    /// The repair becomes due first, because a command can fail after it has had its effect.
    pub(super) async fn inject(&self, [fault, repair]: [Call; 2]) -> anyhow::Result<()> {
        self.repairs.lock().unpoisoned().insert(repair, Some(0));
        self.run(fault).await
    }

    /// The command continues if its caller is cancelled: its remote part could not be stopped, and
    /// could take effect after the repair.
    pub(super) async fn run(&self, call: Call) -> anyhow::Result<()> {
        let (running, repairs) = (
            self.running.clone().read_owned().await,
            self.repairs.clone(),
        );
        let task = tokio::spawn(async move {
            let result = call.run().await;
            if let Some(failures) = repairs.lock().unpoisoned().get_mut(&call) {
                *failures = result.is_err().then(|| failures.unwrap_or(0));
            }
            drop(running);
            result.map(drop)
        });
        task.await?
    }

    /// Waits for the running commands, and then runs the repairs that are due.
    pub(in crate::durability) async fn repair_all(&self) {
        drop(self.running.write().await);
        let repairs = self.repairs.lock().unpoisoned().clone();
        join_all(repairs.into_iter().map(async |(call, failures)| {
            for attempt in failures.unwrap_or(REPAIR_ATTEMPTS)..REPAIR_ATTEMPTS {
                sleep(RETRY_PAUSE * attempt).await;
                if self.run(call.clone()).await.is_ok() {
                    break;
                }
                let mut repairs = self.repairs.lock().unpoisoned();
                repairs.insert(call.clone(), Some(attempt + 1));
            }
        }))
        .await;
    }

    /// Forgets the repaired faults, once the cluster is healthy.
    pub(super) fn recovered(&self) {
        let mut repairs = self.repairs.lock().unpoisoned();
        repairs.retain(|_, failures| failures.is_some());
    }

    /// The repair of each fault, and whether it has reported success.
    pub(super) fn repairs(&self) -> Vec<(String, bool)> {
        let repairs = self.repairs.lock().unpoisoned();
        Vec::from_iter(
            repairs
                .iter()
                .map(|(call, failures)| (call.to_string(), failures.is_none())),
        )
    }
}
