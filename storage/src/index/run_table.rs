//! [`RunTable`]: writes many records of a run as a separate table file, which RocksDB ingests
//! unchanged.
//!
//! These records are therefore written only once. On the normal write path they would go to the
//! journal, where they would delay producers, and then be rewritten by flushes and compactions.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, IngestExternalFileOptions, Options, SstFileWriter};

use crate::error::StorageError;
use crate::group_id::GroupId;
use crate::index::keys;
use crate::index::reader::io_error;
use crate::limits::RUN_TABLE_SYNC_BYTES;
use crate::log::RunRecord;
use crate::space::sizes::Sizes;

const OPERATION: &str = "writing a table of a run";

/// An SST file that is not ingested into the database yet. The file is deleted on drop.
pub(crate) struct RunTable(PathBuf);

impl RunTable {
    /// Whether the records are large enough for a separate table.
    pub(crate) fn is_large_enough(records: &[RunRecord], sizes: &Sizes) -> bool {
        let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
        bytes >= sizes.run_table_bytes_min
    }

    /// Writes a table, durably, for the database at `database`.
    pub(crate) fn write(
        database: &Path,
        options: &Options,
        (group, run): (GroupId, u64),
        records: &[RunRecord],
    ) -> Result<RunTable, StorageError> {
        let io = |source: io::Error| StorageError::Io {
            operation: OPERATION,
            source,
        };
        let failed = |error| io_error(database, OPERATION, error);
        let folder = folder(database);
        fs::create_dir_all(&folder).map_err(io)?;
        let first = records.first().map_or(0, |record| record.position);
        let table = RunTable(folder.join(format!("{}-{run}-{first}.sst", group.0)));
        let mut writer = SstFileWriter::create(options);
        writer.open(&table.0).map_err(failed)?;
        let file = File::open(&table.0).map_err(io)?;
        let mut unsynced = 0;
        for record in records {
            let key = keys::run_record(group, run, record.position);
            writer.put(key, &record.bytes).map_err(failed)?;
            unsynced += record.bytes.len();
            // Syncs incrementally, or a concurrent journal sync would wait for the whole table.
            if unsynced >= RUN_TABLE_SYNC_BYTES {
                file.sync_data().map_err(io)?;
                unsynced = 0;
            }
        }
        writer.finish().map_err(failed)?;
        Ok(table)
    }

    /// Moves the table into the database.
    pub(crate) fn add_to(&self, db: &DB) -> Result<(), rocksdb::Error> {
        let runs = db
            .cf_handle(keys::RUNS)
            .expect("the column family is created before its tables");
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        db.ingest_external_file_cf_opts(&runs, &options, vec![&self.0])
    }
}

impl Drop for RunTable {
    fn drop(&mut self) {
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(path = %self.0.display(), %error, "can't delete a table");
            }
            _ => {}
        }
    }
}

/// The directory for new tables: on the database's file system, but outside its directory.
fn folder(database: &Path) -> PathBuf {
    database.with_file_name("new-tables")
}

/// Deletes the tables that a killed process has left behind.
pub(crate) fn delete_leftovers(database: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder(database)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
