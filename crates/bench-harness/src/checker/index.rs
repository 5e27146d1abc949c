//! Finds a record in the history by its id.

use std::collections::HashMap;

use super::kinds::FindingKind;
use super::verdict::Findings;
use crate::history::{History, ProducerKind, Write};
use crate::record::RecordId;

/// Finds the writes of a history by record id, and their producers.
pub(super) struct Index<'a> {
    writes: &'a [Write],
    /// Position in `producers` by producer number.
    slots: HashMap<u32, usize>,
    producers: Vec<Producer>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SentRecord {
    /// Position in the history's `writes`.
    pub(super) position: usize,
    /// Position of the record's producer in the index.
    pub(super) slot: usize,
}

struct Producer {
    kind: ProducerKind,
    /// Positions in the history's `writes`, by ascending sequence.
    by_sequence: Vec<usize>,
}

impl<'a> Index<'a> {
    /// Indexes a history. Reports contradictions in it.
    pub(super) fn new(history: &'a History, findings: &mut Findings) -> Self {
        let mut index = Self {
            writes: &history.writes,
            slots: HashMap::new(),
            producers: Vec::new(),
        };
        for kind in &history.producers {
            if index.slots.contains_key(&kind.producer) {
                findings.violation(FindingKind::BrokenHistory, || {
                    format!("producer {} is listed twice", kind.producer)
                });
            } else {
                index.insert(*kind);
            }
        }
        for (position, write) in history.writes.iter().enumerate() {
            let producer = write.id.producer;
            let slot = index.slots.get(&producer).copied().unwrap_or_else(|| {
                findings.violation(FindingKind::BrokenHistory, || {
                    format!("producer {producer} wrote, but is not listed")
                });
                // Assume the strictest guarantees for an unlisted producer.
                index.insert(ProducerKind {
                    producer,
                    acks: -1,
                    idempotent: true,
                })
            });
            index.producers[slot].by_sequence.push(position);
        }
        for producer in &mut index.producers {
            let sequence = |position: &usize| history.writes[*position].id.sequence;
            producer.by_sequence.sort_by_key(sequence);
            producer.by_sequence.dedup_by(|later, earlier| {
                let twice = sequence(later) == sequence(earlier);
                if twice {
                    findings.violation(FindingKind::BrokenHistory, || {
                        format!(
                            "{} was sent twice",
                            describe_record(history.writes[*later].id)
                        )
                    });
                }
                twice
            });
        }
        index
    }

    fn insert(&mut self, kind: ProducerKind) -> usize {
        let slot = self.producers.len();
        self.slots.insert(kind.producer, slot);
        self.producers.push(Producer {
            kind,
            by_sequence: Vec::new(),
        });
        slot
    }

    /// Finds a record. Returns `None` if no producer sent it.
    ///
    /// Sequences usually have no gaps, so the position is guessed before searching.
    pub(super) fn find(&self, id: RecordId) -> Option<SentRecord> {
        let slot = self.slot(id.producer)?;
        let positions = &self.producers[slot].by_sequence;
        let sequence = |position: &usize| self.writes[*position].id.sequence;
        let guess = id.sequence.checked_sub(sequence(positions.first()?))?;
        let guessed = usize::try_from(guess).ok().and_then(|it| positions.get(it));
        if let Some(position) = guessed.filter(|position| sequence(position) == id.sequence) {
            return Some(SentRecord {
                position: *position,
                slot,
            });
        }
        let found = positions
            .binary_search_by_key(&id.sequence, sequence)
            .ok()?;
        let position = positions[found];
        Some(SentRecord { position, slot })
    }

    /// Position of a producer in the index.
    fn slot(&self, producer: u32) -> Option<usize> {
        self.slots.get(&producer).copied()
    }

    pub(super) fn producers(&self) -> usize {
        self.producers.len()
    }

    /// Settings of the producer at this position.
    pub(super) fn kind(&self, slot: usize) -> ProducerKind {
        self.producers[slot].kind
    }
}

pub(super) fn describe_record(id: RecordId) -> String {
    format!("producer {} sequence {}", id.producer, id.sequence)
}
