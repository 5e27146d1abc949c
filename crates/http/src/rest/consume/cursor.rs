//! A consumer's positions in a topic, as text that any broker accepts.
//!
//! The text is base64url of a version byte, the topic id, and varints: the selected partition plus
//! 1 (0 for all), the turn, and each position's offset and epoch plus the version. A CRC-32C
//! follows, because a truncated cursor would read its last partitions from the start. The version
//! is 2 while a position is at the [`BEGINNING`], and otherwise 1. Applications store cursors, so
//! later releases must accept both.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use drave_broker::rest_reads::{BEGINNING, Position};
use uuid::Uuid;

/// The position at a log start offset, which follows retention.
pub(super) fn beginning(offset: i64) -> Position {
    Position {
        offset,
        epoch: BEGINNING,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub topic: Uuid,
    /// `None` for all partitions, including those that are added later.
    pub partition: Option<i32>,
    /// The index of the position that is read first. It rotates, so that no partition starves.
    pub turn: usize,
    /// Of consecutive partitions; never empty.
    pub positions: Vec<Position>,
}

impl Cursor {
    /// The index of each position and its partition, in the order of reading.
    pub(super) fn in_turn(&self) -> impl Iterator<Item = (usize, i32)> + use<> {
        let partition = self.partition;
        let indexes = (self.turn..self.positions.len()).chain(0..self.turn);
        indexes.map(move |it| (it, partition.unwrap_or(it as i32)))
    }

    pub(super) fn text(&self) -> String {
        let version = 1 + u8::from(self.positions.iter().any(|it| it.epoch == BEGINNING));
        let mut bytes = [&[version][..], self.topic.as_bytes()].concat();
        let head = [
            i64::from(self.partition.unwrap_or(-1)) + 1,
            self.turn as i64,
        ];
        let positions =
            (self.positions.iter()).map(|it| [it.offset, i64::from(it.epoch) + i64::from(version)]);
        for mut number in head.into_iter().chain(positions.flatten()) {
            while number >= 0x80 {
                bytes.push(number as u8 | 0x80);
                number >>= 7;
            }
            bytes.push(number as u8);
        }
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_be_bytes());
        BASE64_URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn parse(text: &str) -> Option<Cursor> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (content, _checksum) = bytes.split_last_chunk::<4>()?;
        let (version, content) = content.split_first().filter(|it| matches!(it.0, 1 | 2))?;
        let (topic, varints) = content.split_first_chunk()?;
        let number = |varint: &[u8]| {
            let digits = varint.iter().take(9).rev();
            digits.fold(0, |high, it| (high << 7) | i64::from(it & 0x7f))
        };
        let numbers = Vec::from_iter(varints.split_inclusive(|it| *it < 0x80).map(number));
        let ([partition, turn], positions) = numbers.as_chunks().0.split_first()?;
        let position = |&[offset, epoch]: &[i64; 2]| {
            let epoch = i32::try_from(epoch - i64::from(*version)).ok()?;
            Some(Position { offset, epoch })
        };
        let cursor = Cursor {
            topic: Uuid::from_bytes(*topic),
            partition: Some(i32::try_from(partition - 1).ok()?).filter(|it| *it >= 0),
            turn: usize::try_from(*turn).ok()?,
            positions: positions.iter().map(position).collect::<Option<_>>()?,
        };
        let count = positions.len();
        let is_valid = cursor.turn < count && (cursor.partition.is_none() || count == 1);
        (is_valid && cursor.text() == text).then_some(cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_keeps_its_format_and_a_truncated_or_changed_one_is_refused() {
        let text = "AQAAAAAAAAAAAAAAAAAAAAcAAQAArAID__________9_gICAgAiTduVL";
        let positions = [(0, -1), (300, 2), (i64::MAX, i32::MAX)];
        let mut cursor = Cursor {
            topic: Uuid::from_u128(7),
            partition: None,
            turn: 1,
            positions: Vec::from(positions.map(|(offset, epoch)| Position { offset, epoch })),
        };
        assert_eq!(cursor.text(), text);
        assert_eq!(Cursor::parse(text).as_ref(), Some(&cursor));
        cursor.positions[1].epoch = BEGINNING;
        let second = "AgAAAAAAAAAAAAAAAAAAAAcAAQABrAIA__________9_gYCAgAjIDW-v";
        assert_eq!(cursor.text(), second);
        assert_eq!(Cursor::parse(second), Some(cursor));
        for at in 0..text.len() {
            assert_eq!(Cursor::parse(&text[..at]), None);
            for other in ["A", "_", "é"] {
                let changed = [&text[..at], other, &text[at + 1..]].concat();
                assert!(changed == text || Cursor::parse(&changed).is_none());
            }
        }
    }
}
