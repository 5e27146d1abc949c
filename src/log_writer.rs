//! The writer of the broker's log.

use std::io::{self, Write};

use drave_base::log_tail::Log;
use drave_storage::with_configured_paths;

/// Names the data directory by its configured path, also in the errors of RocksDB. Each write is
/// one complete event.
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        Log.write_all(with_configured_paths(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Log.flush()
    }
}
