//! Tracks the RocksDB tables for which the device has returned an I/O error.
//!
//! One such error does not prove data loss: network storage returns it during a short outage. The
//! owner of the store therefore retries these tables periodically, and acts on a persistent
//! failure. A table is forgotten once it is completely readable, or deleted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;

use drave_primitives::Unpoisoned;

use crate::error::{ReadFailure, StorageError, unreadable_table};

const READ_BYTES: usize = 256 << 10;

/// Maps each table's file number to the position up to which the table has been read again.
#[derive(Default)]
pub(crate) struct UnreadableTables(Mutex<BTreeMap<u64, u64>>);

impl UnreadableTables {
    /// Records the table mentioned in a RocksDB error message, if the device could not read that
    /// table.
    pub(crate) fn note(&self, message: &str) {
        if let Some(table) = unreadable_table(message) {
            self.0.lock().unpoisoned().entry(table).or_default();
        }
    }

    /// See [`crate::LogStore::unreadable_tables`].
    pub(crate) fn check(&self, database: &Path) -> Vec<StorageError> {
        let tables = self.0.lock().unpoisoned().clone();
        let mut failures = Vec::new();
        for (table, mut position) in tables {
            let name = format!("{table:06}.sst");
            match read_from(&database.join(&name), &mut position) {
                Err(error) if ReadFailure::of(&error) == ReadFailure::Unreadable => {
                    self.0.lock().unpoisoned().insert(table, position);
                    failures.push(StorageError::DatabaseCorrupt {
                        path: database.display().to_string(),
                        reason: format!("table {name} is unreadable: {error}"),
                    });
                }
                Err(error) if ReadFailure::of(&error) == ReadFailure::Transient => {}
                _ => drop(self.0.lock().unpoisoned().remove(&table)),
            }
        }
        failures
    }
}

/// Reads the rest of a file. After an error, `position` is the start of the failed read.
fn read_from(path: &Path, position: &mut u64) -> io::Result<()> {
    let (file, mut buffer) = (File::open(path)?, vec![0; READ_BYTES]);
    loop {
        match file.read_at(&mut buffer, *position)? {
            0 => return Ok(()),
            bytes => *position += bytes as u64,
        }
    }
}
