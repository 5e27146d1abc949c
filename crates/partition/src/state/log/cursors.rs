//! Remembers where recent reads from disk have ended.
//!
//! The index is sparse, so a read from an index point repeats the end of the previous read. A
//! sequential consumer continues at its cursor instead. The position of a committed record never
//! changes, so a cursor is valid for as long as the record before it is retained.

use std::collections::VecDeque;
use std::sync::Mutex;

use drave_storage::Unpoisoned;

use super::position::{Offset, Position};

/// Maximum number of cursors per partition. Additional concurrent consumers use the index.
const CURSORS_MAX: usize = 8;

/// The newest cursors of one log.
#[derive(Default)]
pub(super) struct Cursors(Mutex<VecDeque<Position>>);

impl Cursors {
    pub(super) fn add(&self, cursor: Position) {
        let mut cursors = self.0.lock().unpoisoned();
        cursors.truncate(CURSORS_MAX - 1);
        cursors.push_front(cursor);
    }

    pub(super) fn at(&self, offset: Offset) -> Option<Position> {
        let cursors = self.0.lock().unpoisoned();
        cursors.iter().find(|it| it.base_offset == offset).copied()
    }
}
