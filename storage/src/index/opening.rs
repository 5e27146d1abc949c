//! Opens the store's database, and distinguishes corruption from transient errors.
//!
//! Besides a complete database, startup handles two cases:
//!
//! - There is no database, or it has no write-ahead log, table or blob file. If there is no
//!   watermark either, the first startup was interrupted, and the database is created now. The
//!   watermark is written last, and no request is served before that.
//! - The database has write-ahead logs that an earlier version recycled ([`recycled_logs`]).

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use rocksdb::{DB, Error, Options};

use crate::engine::watermark::Synced;
use crate::error::{ReadFailure, StorageError};
use crate::index::keys;
use crate::index::options::{self, EngineOptions, Families};
use crate::index::reader::io_error;
use crate::legacy::recycled_logs;
use crate::space::sizes::Sizes;

const OPERATION: &str = "opening the database";
/// The file that holds the name of the newest manifest. RocksDB creates it with the database.
const CURRENT: &str = "CURRENT";

/// Whether there is a database at `path`.
pub(crate) fn exists(path: &Path) -> io::Result<bool> {
    path.join(CURRENT).try_exists()
}

/// Opens the database at `path`. Creates the database only if `synced` shows no earlier sync.
pub(crate) fn open(
    path: &Path,
    synced: Option<Synced>,
    engine_options: &EngineOptions,
    sizes: &Sizes,
    compacts: bool,
) -> Result<(DB, Families), StorageError> {
    let io = |source| StorageError::Io {
        operation: OPERATION,
        source,
    };
    let mut options = options::database(engine_options, sizes);
    let was_synced = synced.is_some();
    if !matches!(synced, Some(Synced::Journal(_))) {
        options::verify_write_ahead_logs(&mut options);
    }
    // If data was ever synced, there must be a database: creating one would hide its loss.
    options.create_if_missing(!was_synced);
    let mut exists = exists(path).map_err(io)?;
    if exists && !was_synced && holds_nothing(path).map_err(io)? {
        fs::remove_file(path.join(CURRENT)).map_err(io)?;
        exists = false;
    }
    let has_runs = exists
        && DB::list_cf(&options, path)
            .map_err(|error| failed(path, error))?
            .iter()
            .any(|name| name == keys::RUNS);
    let families = options::families(engine_options, sizes, compacts);
    let open = |options: &Options| {
        let families = families.descriptors(has_runs);
        DB::open_cf_descriptors(options, path, families)
    };
    let mut opened = open(&options);
    if matches!(&opened, Err(error) if error.as_ref().contains("Column family inconsistency"))
        && recycled_logs::cut_old_records(path).map_err(io)?
    {
        opened = open(&options);
    }
    let db = opened.map_err(|error| failed(path, error))?;
    Ok((db, families))
}

/// Bytes of the tables of a database that is not open.
pub(crate) fn table_bytes(path: &Path) -> u64 {
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let tables = files.filter(|file| file.path().extension() == Some(OsStr::new("sst")));
    tables
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// Whether a database has no file that could hold a record.
fn holds_nothing(path: &Path) -> io::Result<bool> {
    for file in fs::read_dir(path)? {
        let name = file?.file_name();
        let kind = Path::new(&name).extension().and_then(OsStr::to_str);
        if matches!(kind, Some("log" | "sst" | "blob")) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Converts an error from opening the database. Every error except proven corruption is retriable.
fn failed(path: &Path, error: Error) -> StorageError {
    if ReadFailure::of_rocksdb(error.as_ref()) != ReadFailure::Corrupt {
        return io_error(path, OPERATION, error);
    }
    StorageError::DatabaseCorrupt {
        path: path.display().to_string(),
        reason: error.into_string(),
    }
}
