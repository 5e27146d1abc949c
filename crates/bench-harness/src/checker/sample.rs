//! [`Sample`]: one occurrence of an anomaly, with the parts of the history that prove it.

use crate::operation::Operation;
use crate::record::RecordId;

/// A part of a history.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    /// A record: its write and its reads.
    Record(RecordId),
    /// The records that were acknowledged or found at an offset.
    Offset {
        partition: u32,
        offset: i64,
    },
    /// The reads with which a consumer reached or passed an offset.
    Position {
        consumer: u32,
        partition: u32,
        /// Index of the later read in [`crate::history::LiveRead::seen`].
        read: usize,
    },
    /// A transaction: its polls and its end.
    Transaction(u32),
    /// The assignments of a generation of the consumer group.
    Generation(i32),
    /// The moment at which a producer was fenced.
    Fencing(u32),
    Operation(Operation),
    /// A time in which a partition acknowledged no record.
    Gap {
        partition: u32,
        from_us: u64,
        until_us: u64,
    },
}

#[derive(Debug)]
pub(crate) struct Sample {
    pub(super) text: String,
    pub(super) subjects: Vec<Subject>,
}

impl Sample {
    pub(super) fn about(subjects: impl IntoIterator<Item = Subject>, text: String) -> Sample {
        let subjects = subjects.into_iter().collect();
        Sample { text, subjects }
    }

    pub(super) fn of_record(id: RecordId, text: String) -> Sample {
        Sample::about([Subject::Record(id)], text)
    }

    pub(super) fn of_offset(partition: u32, offset: i64, text: String) -> Sample {
        Sample::about([Subject::Offset { partition, offset }], text)
    }
}

impl From<String> for Sample {
    fn from(text: String) -> Sample {
        Sample::about([], text)
    }
}
