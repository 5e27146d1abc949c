//! The text around the records of a server-sent event.

use super::cursor::Cursor;

pub(super) const DATA_START: &str = "data: [";

/// The id comes last, because some clients keep the id of an incomplete event.
pub(super) fn event_end(cursor: &Cursor) -> String {
    format!("]\nid: {}\n\n", cursor.text())
}

/// Replaces the comma between two records, so that the second record starts another event.
pub(super) fn boundary(cursor: &Cursor) -> String {
    event_end(cursor) + DATA_START
}
