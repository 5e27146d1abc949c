//! A file with the history of one scenario, which can be checked again later.

use std::io::{Read, Write};

use serde::{Deserialize, Serialize};

use crate::file::{self, ReadError};
use crate::history::History;

/// Version of the file format; other versions are refused.
pub const FORMAT_VERSION: u32 = 1;

/// Larger files are refused.
pub const HISTORY_BYTES_MAX: u64 = 4 << 30;

/// The history of one scenario, with the names of the scenario and the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Saved {
    /// [`FORMAT_VERSION`] of the binary that wrote the file.
    pub version: u32,
    /// Name of the tested cluster, as in the report.
    pub target: String,
    /// Name of the scenario.
    pub scenario: String,
    /// Input of the checker.
    pub history: History,
}

impl Saved {
    /// Writes the file as JSON.
    pub fn to_writer(&self, writer: &mut dyn Write) -> std::io::Result<()> {
        file::write(writer, self, false)
    }

    /// Reads a file that [`Saved::to_writer`] wrote.
    pub fn from_reader(reader: &mut dyn Read) -> Result<Saved, ReadError> {
        file::read(reader, HISTORY_BYTES_MAX, FORMAT_VERSION)
    }
}
