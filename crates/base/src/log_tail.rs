//! Keeps the last lines of the log in memory, for `drave doctor --bundle`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Mutex;

use drave_primitives::Unpoisoned;

use crate::limits::REPORT_FILE_BYTES_MAX;

static TAIL: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// A writer to standard error that also keeps the last lines in memory.
pub struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let written = io::stderr().write(line)?;
        let mut tail = TAIL.lock().unpoisoned();
        tail.extend(&line[..written]);
        let over = tail.len().saturating_sub(REPORT_FILE_BYTES_MAX);
        tail.drain(..over);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// The last lines, without colours.
pub fn text() -> String {
    let mut tail = TAIL.lock().unpoisoned();
    plain(&String::from_utf8_lossy(tail.make_contiguous()))
}

/// Removes ANSI colour sequences: ESC, `[`, and everything up to a letter.
fn plain(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| {
        let end = part.find(|it: char| it.is_ascii_alphabetic());
        end.map_or("", |end| &part[end + 1..])
    });
    std::iter::once(first).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colour_sequences_are_removed() {
        let line = "\x1b[2m12:00\x1b[0m \x1b[32m INFO\x1b[0m broker\x1b[2m=\x1b[0m1\n";
        assert_eq!(plain(line), "12:00  INFO broker=1\n");
        assert_eq!(plain("as it is"), "as it is");
    }
}
