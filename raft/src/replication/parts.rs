//! Splits a large append to a learner into parts. While the learner catches up, the appends that
//! producers wait for can be sent, read and written between two parts.

use crate::log::entry::entry_id;
use crate::replication::messages::Append;

/// Makes several appends of a large one, and says which is the last. Each has as many entries as it takes to have so many bytes.
pub(crate) fn split(mut append: Append, bytes: usize) -> Vec<(Append, bool)> {
    let mut parts = Vec::new();
    let mut entries = std::mem::take(&mut append.entries).into_iter().peekable();
    loop {
        let (mut part, mut size) = (Vec::new(), 0);
        while size < bytes
            && let Some(entry) = entries.next()
        {
            size += entry.weight();
            part.push(entry);
        }
        let last = part.last().map(|entry| entry.stored());
        let last = last.map(|entry| entry_id(entry.term, entry.index));
        let previous = append.prev_log_id;
        let part = Append {
            vote: append.vote,
            prev_log_id: previous,
            entries: part,
            leader_commit: append.leader_commit,
        };
        let is_last = entries.peek().is_none();
        parts.push((part, is_last));
        if is_last {
            return parts;
        }
        append.prev_log_id = last;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use drave_storage::Entry;

    use super::*;
    use crate::log::entry::{EntryId, LogEntry};
    use crate::replication::messages::RaftVote;
    use crate::types::ReplicaId;

    #[test]
    fn the_parts_are_the_whole() {
        let entry = |index| Entry {
            index,
            term: 1,
            stamp: 0,
            tag: 16,
            checksum: 0,
            payload: Bytes::from_static(&[7; 1_000]),
        };
        let append = |count: u64| Append {
            vote: RaftVote::new_committed(1, ReplicaId::default()),
            prev_log_id: Some(entry_id(1, 9)),
            entries: (10..10 + count)
                .map(|index| LogEntry::from(entry(index)))
                .collect(),
            leader_commit: Some(entry_id(1, 99)),
        };
        let parts = split(append(10), 3_500);
        let mut next = 10;
        for (part, is_last) in &parts {
            let previous = part.prev_log_id.as_ref().map(EntryId::index);
            assert_eq!(previous, Some(next - 1));
            assert_eq!(part.entries[0].stored().index, next);
            next += part.entries.len() as u64;
            assert_eq!(*is_last, next == 20);
        }
        assert!(next == 20 && parts.len() == 3, "{parts:?}");
        assert_eq!(split(append(0), 3_500).len(), 1, "a notice stays one");
    }
}
