//! Progress display of the durability benchmark.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use super::producers::Counters;
use crate::poison::Unpoisoned;

/// Time between updates.
const TICK: Duration = Duration::from_millis(250);
/// Time between two messages about one wait.
const REMINDER: Duration = Duration::from_secs(15);

/// A status line: scenario, current fault, rate, longest gap. If standard error is not a
/// terminal, each step is printed on its own line.
pub struct Progress {
    bar: ProgressBar,
    now: Arc<Mutex<Now>>,
}

#[derive(Default)]
struct Now {
    scenario: String,
    fault: String,
    counters: Option<Arc<Counters>>,
    /// When a wait was last reported.
    reminded_at: Option<Instant>,
}

impl Progress {
    /// Shows progress through this many scenarios.
    pub fn new(scenarios: usize) -> Progress {
        let bar = ProgressBar::new(scenarios as u64);
        Progress::with_bar(bar, "{bar:20} {pos}/{len} {elapsed} {wide_msg}")
    }

    /// Shows the time of a run whose number of scenarios is unknown.
    pub fn timed() -> Progress {
        Progress::with_bar(ProgressBar::no_length(), "{elapsed_precise} {wide_msg}")
    }

    fn with_bar(bar: ProgressBar, template: &str) -> Progress {
        let style = ProgressStyle::with_template(template);
        bar.set_style(style.expect("the progress template is valid"));
        Progress {
            bar,
            now: Arc::default(),
        }
    }

    /// Updates the line until the returned task is aborted.
    pub fn draw(&self) -> tokio::task::JoinHandle<()> {
        let (bar, now) = (self.bar.clone(), self.now.clone());
        tokio::spawn(async move {
            let mut before = 0;
            loop {
                tokio::time::sleep(TICK).await;
                bar.set_message(now.lock().unpoisoned().line(&mut before));
                bar.tick();
            }
        })
    }

    pub(super) fn scenario(&self, name: &str, counters: &Arc<Counters>) {
        *self.now.lock().unpoisoned() = Now {
            scenario: name.to_owned(),
            counters: Some(counters.clone()),
            ..Now::default()
        };
        if self.bar.is_hidden() {
            match self.bar.length() {
                Some(all) => self.print(&format!("[{}/{all}] {name}", self.bar.position() + 1)),
                None => self.print(&format!("[{} s] {name}", self.bar.elapsed().as_secs())),
            }
        }
    }

    /// Shows the current fault; an empty name means no fault.
    pub(super) fn fault(&self, name: &str) {
        self.now.lock().unpoisoned().fault = name.to_owned();
        if self.bar.is_hidden() && !name.is_empty() {
            self.print(&format!("  {name}"));
        }
    }

    /// Prints the reason for a wait at intervals, once the wait is long.
    pub(super) fn waiting(&self, reason: &str, waited: Duration) {
        let reminded_at = &mut self.now.lock().unpoisoned().reminded_at;
        if waited > REMINDER && reminded_at.is_none_or(|it| it.elapsed() > REMINDER) {
            *reminded_at = Some(Instant::now());
            self.print(&format!("  waiting for {} s: {reason}", waited.as_secs()));
        }
    }

    /// Prints a line above the status line. A closed terminal must not prevent a repair.
    pub fn print(&self, line: &str) {
        let line = line.replace(char::is_control, " ");
        self.bar
            .suspend(|| writeln!(std::io::stderr(), "{line}").ok());
    }

    /// Ends a scenario and prints its result.
    pub fn done(&self, line: &str) {
        self.bar.inc(1);
        self.print(line);
    }

    /// Removes the line.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Now {
    fn line(&self, before: &mut u64) -> String {
        let Some(counters) = &self.counters else {
            return String::new();
        };
        let acknowledged = counters.acknowledged.load(Ordering::Relaxed);
        let rate = acknowledged.saturating_sub(*before) * 1_000 / TICK.as_millis() as u64;
        *before = acknowledged;
        let gap = counters.worst_gap_us.load(Ordering::Relaxed) / 1_000;
        let fault = match self.fault.as_str() {
            "" => "no fault",
            fault => fault,
        };
        let scenario = &self.scenario;
        format!("{scenario}: {fault} · {rate} acks/s · worst gap {gap} ms")
    }
}
