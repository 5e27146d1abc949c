//! Commands in the log of a partition. Persisted: tags are never reused.

use bytes::Bytes;
use drave_protocol::batches::{Batches, TERMINATOR};
use drave_raft::{COMMAND_TAG_MIN, FormatError, codec};
use drave_storage::Entry;

use super::compaction::permit::Permit;
use super::compaction::permits::Settlement;
use super::compaction::round::Order;
use super::share::stored::ShareUpdate;
use super::tiers::manifest::TierChange;

/// Tag of [`Command::Append`].
pub(crate) const APPEND_TAG: u8 = 16;
const TRIM_PREFIX_TAG: u8 = 17;
const BOUND_PRODUCERS_TAG: u8 = 18;
const CLEAN_TAG: u8 = 19;
const CONFIRM_ROUND_TAG: u8 = 20;
const SHARE_TAG: u8 = 21;
const WITHHOLD_TAG: u8 = 22;
const CLEAN_PARTIALLY_TAG: u8 = 23;
const BEGIN_IMPORT_TAG: u8 = 24;
const IMPORT_TAG: u8 = 25;
const END_IMPORT_TAG: u8 = 26;
const TIERS_TAG: u8 = 27;
const APPEND_CONDITIONALLY_TAG: u8 = 28;
const TRIM_AND_COUNT_TAG: u8 = 29;
const RESTART_ROUND_TAG: u8 = 30;
const PERMIT_TAG: u8 = 31;
const SETTLE_TAG: u8 = 32;

/// Whether the payload of an entry begins with record batches.
pub(crate) fn has_batches(entry: &Entry) -> bool {
    is_batches(entry.tag, &entry.payload)
}

/// Like [`has_batches`], but for the tag and the payload of an entry.
pub(crate) fn is_batches(tag: u8, payload: &[u8]) -> bool {
    matches!(tag, APPEND_TAG | APPEND_CONDITIONALLY_TAG | IMPORT_TAG)
        || (tag == END_IMPORT_TAG && !payload.is_empty())
}

// Only the commit notices of this tag are lazy: see `drave_raft::GroupSpec::commit_notice_wait`.
const _: () = assert!(APPEND_TAG == COMMAND_TAG_MIN);

/// Version of all payloads except plain record batches.
const VERSION: u8 = 1;

/// A command of the partition's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Record batches of magic 2, one after the other, as received from the producers.
    Append(Bytes),
    /// Moves the log start offset up to `offset`.
    TrimPrefix {
        /// The offset, which never exceeds the high watermark.
        offset: i64,
    },
    /// Like [`Command::TrimPrefix`], and counts the deleted records that each share group has not
    /// settled.
    TrimAndCount { offset: i64 },
    /// Sets the maximum number of idempotent producers whose state is kept.
    BoundProducers { producers_max: u32 },
    /// Allows the replicas to compact. Needs feature level 16.
    Permit(Permit),
    /// All members have completed a permit. Needs feature level 16.
    Settle(Settlement),
    /// Begins a compaction round.
    Clean(Order),
    /// Begins the unconfirmed round again, from the current log start offset.
    RestartRound(Order),
    /// Ends a compaction round.
    ConfirmRound {
        round: u64,
        /// Digest of the round's output.
        digest: u64,
    },
    /// Stores the delivery state of records for share groups.
    Share(Vec<ShareUpdate>),
    /// Caps the high watermark at an offset across leader changes, or removes the cap.
    Withhold { from: Option<i64> },
    /// Sets the start offset of a log that has never had records, and rejects produce requests from
    /// then on.
    BeginImport { offset: i64 },
    /// Record batches with their final offsets, followed by the CRC of the preceding batch (0 if
    /// none).
    Import(Bytes),
    /// Makes the log writable, with an abort marker for each open transaction.
    EndImport(Bytes),
    /// Changes the remote storage manifest.
    Tiers(Box<TierChange>),
    /// Like [`Command::Append`], but some batches are appended only at a given offset. The offsets
    /// are stored after the batches, where readers ignore them.
    AppendConditionally {
        batches: Bytes,
        /// The expected base offset of each batch, if the batch is conditional.
        expected_offsets: Vec<Option<i64>>,
    },
}

impl Command {
    /// The start offset that this command sets on an unused local log, if any.
    pub(crate) fn first_offset(&self) -> Option<i64> {
        match self {
            Command::BeginImport { offset } => Some(*offset),
            Command::Tiers(change) => match &**change {
                TierChange::Attach { nodes, .. } => nodes.last().map(|it| it.offsets.end),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Encodes a [`Command::Withhold`] without an offset.
const NOTHING: i64 = -1;

impl drave_raft::Command for Command {
    /// A lone survivor must still serve its records, back them up and free its disk.
    fn is_maintenance(tag: u8) -> bool {
        matches!(
            tag,
            TRIM_PREFIX_TAG
                | TRIM_AND_COUNT_TAG
                | BOUND_PRODUCERS_TAG
                | PERMIT_TAG
                | SETTLE_TAG
                | CLEAN_TAG
                | CLEAN_PARTIALLY_TAG
                | RESTART_ROUND_TAG
                | CONFIRM_ROUND_TAG
                | WITHHOLD_TAG
                | TIERS_TAG
        )
    }

    fn encode(self) -> (u8, Bytes) {
        let number = |number: i64| codec::encode(VERSION, &number.to_be_bytes());
        match self {
            Command::Append(batches) => (APPEND_TAG, batches),
            Command::AppendConditionally {
                batches,
                expected_offsets,
            } => {
                let offsets = codec::encode(VERSION, &expected_offsets);
                let payload = [&batches[..], &TERMINATOR[..], &offsets[..]].concat();
                (APPEND_CONDITIONALLY_TAG, Bytes::from(payload))
            }
            Command::BeginImport { offset } => (BEGIN_IMPORT_TAG, number(offset)),
            Command::Import(batches) => (IMPORT_TAG, batches),
            Command::EndImport(markers) => (END_IMPORT_TAG, markers),
            Command::TrimPrefix { offset } => (TRIM_PREFIX_TAG, number(offset)),
            Command::TrimAndCount { offset } => (TRIM_AND_COUNT_TAG, number(offset)),
            Command::BoundProducers { producers_max } => {
                (BOUND_PRODUCERS_TAG, number(producers_max.into()))
            }
            Command::Permit(permit) => (PERMIT_TAG, codec::encode_fixed(VERSION, &permit)),
            Command::Settle(settlement) => (SETTLE_TAG, codec::encode_fixed(VERSION, &settlement)),
            Command::Clean(order) => match order.keys_end {
                None => (CLEAN_TAG, codec::encode_fixed(VERSION, &order)),
                Some(keys_end) => (
                    CLEAN_PARTIALLY_TAG,
                    codec::encode_fixed(VERSION, &(order, keys_end)),
                ),
            },
            Command::RestartRound(order) => (
                RESTART_ROUND_TAG,
                codec::encode_fixed(VERSION, &(order, order.keys_end)),
            ),
            Command::ConfirmRound { round, digest } => (
                CONFIRM_ROUND_TAG,
                codec::encode_fixed(VERSION, &(round, digest)),
            ),
            Command::Tiers(change) => (TIERS_TAG, codec::encode(VERSION, &change)),
            Command::Share(updates) => (SHARE_TAG, codec::encode(VERSION, &updates)),
            Command::Withhold { from } => (WITHHOLD_TAG, number(from.unwrap_or(NOTHING))),
        }
    }

    fn decode(tag: u8, payload: &Bytes) -> Result<Command, FormatError> {
        let number = || codec::decode(VERSION, payload).map(i64::from_be_bytes);
        Ok(match tag {
            APPEND_TAG => Command::Append(payload.clone()),
            APPEND_CONDITIONALLY_TAG => {
                let end: usize = Batches::of(payload).map(|batch| batch.bytes.len()).sum();
                let offsets = payload[end..]
                    .strip_prefix(&TERMINATOR[..])
                    .ok_or_else(|| {
                        FormatError::Malformed("the batches have no terminator".to_owned())
                    })?;
                Command::AppendConditionally {
                    batches: payload.slice(..end),
                    expected_offsets: codec::decode(VERSION, offsets)?,
                }
            }
            BEGIN_IMPORT_TAG => Command::BeginImport { offset: number()? },
            IMPORT_TAG => Command::Import(payload.clone()),
            END_IMPORT_TAG => Command::EndImport(payload.clone()),
            TRIM_PREFIX_TAG => Command::TrimPrefix { offset: number()? },
            TRIM_AND_COUNT_TAG => Command::TrimAndCount { offset: number()? },
            BOUND_PRODUCERS_TAG => Command::BoundProducers {
                producers_max: (number()?.try_into()).map_err(|_| {
                    FormatError::Malformed("the producer limit is not a u32".to_owned())
                })?,
            },
            PERMIT_TAG => Command::Permit(codec::decode_fixed(VERSION, payload)?),
            SETTLE_TAG => Command::Settle(codec::decode_fixed(VERSION, payload)?),
            CLEAN_TAG => Command::Clean(codec::decode_fixed(VERSION, payload)?),
            CLEAN_PARTIALLY_TAG => {
                let (order, keys_end) = codec::decode_fixed(VERSION, payload)?;
                Command::Clean(Order {
                    keys_end: Some(keys_end),
                    ..order
                })
            }
            RESTART_ROUND_TAG => {
                let (order, keys_end) = codec::decode_fixed(VERSION, payload)?;
                Command::RestartRound(Order { keys_end, ..order })
            }
            CONFIRM_ROUND_TAG => {
                let (round, digest) = codec::decode_fixed(VERSION, payload)?;
                Command::ConfirmRound { round, digest }
            }
            TIERS_TAG => Command::Tiers(codec::decode(VERSION, payload)?),
            SHARE_TAG => Command::Share(codec::decode(VERSION, payload)?),
            WITHHOLD_TAG => Command::Withhold {
                from: Some(number()?).filter(|offset| *offset != NOTHING),
            },
            tag => return Err(FormatError::Tag(tag)),
        })
    }
}

#[cfg(test)]
mod tests {
    use drave_raft::Command as _;

    use super::*;
    use crate::state::compaction::permit::Expired;
    use crate::state::compaction::permits::Deadline;
    use crate::state::log::position::Position;
    use crate::state::share::ranges::{Ranges, Span};
    use crate::state::share::stored::{RecordState, ShareChange};

    /// A payload of version 1 with these numbers.
    fn numbers(numbers: &[i64]) -> Vec<u8> {
        let bytes = numbers.iter().flat_map(|it| it.to_be_bytes());
        [1].into_iter().chain(bytes).collect()
    }

    #[test]
    fn command_tags_and_payload_encodings_never_change() {
        let spans = [
            (5, 8, RecordState::Available { deliveries: 1 }),
            (8, 9, RecordState::Settled),
        ];
        let mut records = Ranges::default();
        for (start, end, state) in spans {
            records.set(Span { start, end }, state);
        }
        let expired = Expired {
            end_offset: 5,
            delete_horizon: 6,
        };
        let golden: [(Command, u8, &[u8]); 16] = [
            (
                Command::Permit(Permit {
                    number: 2,
                    end: Position::default(),
                    now_ms: 3,
                    delete_horizon: 4,
                    expired,
                }),
                31,
                &numbers(&[2, 0, 0, 3, 4, 5, 6]),
            ),
            (
                Command::Settle(Settlement {
                    term: 2,
                    number: 3,
                    deadline: Deadline {
                        at_ms: 4,
                        expires: expired,
                    },
                }),
                32,
                &numbers(&[2, 3, 4, 5, 6]),
            ),
            (
                Command::RestartRound(Order {
                    round: 2,
                    keys_end: Some(Position::default()),
                    ..Order::default()
                }),
                30,
                &[&[1, 0, 0, 0, 0, 0, 0, 0, 2][..], &[0; 32], &[1], &[0; 16]].concat(),
            ),
            (
                Command::BeginImport { offset: 258 },
                24,
                &[1, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::Import(Bytes::from_static(b"batches")),
                25,
                b"batches",
            ),
            (
                Command::EndImport(Bytes::from_static(b"batches")),
                26,
                b"batches",
            ),
            (
                Command::Clean(Order {
                    round: 2,
                    keys_end: Some(Position::default()),
                    ..Order::default()
                }),
                23,
                &[&[1, 0, 0, 0, 0, 0, 0, 0, 2][..], &[0; 48]].concat(),
            ),
            (
                Command::Share(vec![ShareUpdate {
                    group: "g".to_owned(),
                    change: ShareChange::Store {
                        revision: 2,
                        records,
                    },
                }]),
                21,
                &[1, 1, 1, b'g', 1, 2, 2, 10, 16, 0, 1, 16, 18, 1],
            ),
            (
                Command::Append(Bytes::from_static(b"batches")),
                16,
                b"batches",
            ),
            (
                Command::TrimPrefix { offset: 258 },
                17,
                &[1, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::TrimAndCount { offset: 258 },
                29,
                &[1, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::BoundProducers { producers_max: 258 },
                18,
                &[1, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::Clean(Order {
                    round: 2,
                    end: Position::default(),
                    now_ms: 3,
                    delete_horizon: 258,
                    keys_end: None,
                }),
                19,
                &[
                    1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                    0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 1, 2,
                ],
            ),
            (
                Command::ConfirmRound {
                    round: 2,
                    digest: 258,
                },
                20,
                &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::Withhold { from: Some(258) },
                22,
                &[1, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                Command::Withhold { from: None },
                22,
                &[1, 255, 255, 255, 255, 255, 255, 255, 255],
            ),
        ];
        for (command, tag, bytes) in golden {
            let encoded = command.clone().encode();
            assert_eq!((encoded.0, &encoded.1[..]), (tag, bytes));
            assert_eq!(Command::decode(tag, &encoded.1), Ok(command));
            assert!(bytes == b"batches" || Command::decode(tag, &encoded.1.slice(..8)).is_err());
        }
        let batches = Bytes::new();
        assert_eq!(Command::decode(99, &batches), Err(FormatError::Tag(99)));
    }
}
