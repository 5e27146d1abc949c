//! Results of a run: one [`Report`], which can be written as JSON, as an HTML page
//! ([`html`]), and for a terminal as rows ([`table`]) or as a few lines ([`outline`]).
//!
//! The page is one file without external resources; its script only shows the values under the
//! pointer. All text in a report is treated as untrusted and escaped.

mod axis;
mod lanes;
mod mark;
mod outline;
mod page;
mod plot;
mod scenario;
mod summary;
mod table;

use std::io::{Read, Write};

use serde::{Deserialize, Serialize};

use drave_bench::availability::Availability;
use drave_bench::checker::Verdict;
use drave_bench::file::{self, ReadError};
use drave_bench::history::Fault;

pub use outline::outline;
pub use page::html;
pub use summary::{RunResult, ScenarioResult, skipped_line};
pub use table::{TABLE_HEADER, table};

/// Version of the JSON format; other versions are refused.
pub const FORMAT_VERSION: u32 = 3;

/// Larger files are refused.
pub const REPORT_BYTES_MAX: u64 = 1 << 30;

/// Names and values of the conditions that influence the results.
pub type Environment = Vec<(String, String)>;

/// Results of one run of the durability benchmark.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// [`FORMAT_VERSION`] of the binary that wrote the report.
    pub version: u32,
    /// The verdict on the whole run.
    #[serde(default)]
    pub result: RunResult,
    /// Heading of the page.
    pub title: String,
    /// Date and time of the start, in UTC.
    pub started: String,
    /// Seed for the choice and timing of faults.
    pub seed: u64,
    /// Command line that repeats the run.
    pub command: String,
    /// Other conditions that influence the results, such as the machine, its kernel and the load.
    pub circumstances: Environment,
    /// One entry for each tested cluster.
    pub targets: Vec<TargetReport>,
}

/// Results of one cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TargetReport {
    /// Name, version and important settings, such as `Kafka 4.3.1, fsync`.
    pub name: String,
    /// The settings that decide the result, and others that differ from the defaults.
    pub settings: String,
    /// Scenarios in the order in which they ran. The page compares scenarios of the same name.
    pub scenarios: Vec<ScenarioReport>,
}

/// Results of one scenario on one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScenarioReport {
    /// Name of the scenario.
    pub name: String,
    /// A one-sentence description of the scenario.
    pub description: String,
    /// Findings of the checker.
    pub verdict: Verdict,
    /// Gaps, outages and latencies.
    pub availability: Availability,
    /// Injected faults, in order.
    pub faults: Vec<Fault>,
    /// The brokers whose replicas were not read, each with the reason.
    #[serde(default)]
    pub unread_replicas: Vec<String>,
    /// Additional facts for the reader.
    pub notes: Vec<String>,
    /// Why the scenario was not run. If set, the verdict is empty.
    pub skipped: Option<String>,
    /// Why the cluster could not be started. If set, the verdict is empty.
    pub not_started: Option<String>,
    /// Why the scenario ended early, for example because the cluster did not recover. The
    /// verdict covers the time until then.
    pub broken_off: Option<String>,
}

impl Report {
    /// Writes the report as formatted JSON.
    pub fn to_writer(&self, writer: &mut dyn Write) -> std::io::Result<()> {
        file::write(writer, self, true)
    }

    /// Reads a report that [`Report::to_writer`] wrote.
    pub fn from_reader(reader: &mut dyn Read) -> Result<Report, ReadError> {
        file::read(reader, REPORT_BYTES_MAX, FORMAT_VERSION)
    }
}
