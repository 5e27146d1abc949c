//! The account of a restore or a mirror: the records that are lost or repeated, by topic and group.
//!
//! The cluster stores the counts before the irreversible step, and clients only print them. In
//! JSON, an account is an array of rows. Persisted from feature level 14 on: never reorder fields
//! or variants.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum number of rows with names. Further counts go to one unnamed row for each cause.
const ROWS_MAX: usize = 1_000;
/// Longer group ids are truncated.
const GROUP_CHARS_MAX: usize = 249;

/// Rows in the order of topic, group and cause. An empty account has no losses and no repeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Account(Vec<Row>);

/// The records of one topic that one cause affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// `None` if the row applies to several topics.
    pub topic: Option<String>,
    /// `None` if the row applies to all consumers of the topic.
    pub group: Option<String>,
    /// The records that the topic lacks, or that the group skips.
    pub lost: u64,
    /// The records that the group reads again.
    pub repeated: u64,
    /// Whether further records can be affected, which could not be counted.
    pub unknown: bool,
    /// Why the records are affected.
    pub cause: Cause,
}

/// The cause of a [`Row`]. Tables show the name of the variant, and the manual explains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Only the source of a mirror has the records.
    RecordsNotCopied,
    /// A group resumes at other offsets than it has committed in the source of a mirror.
    OffsetsNotCopied,
    /// The records belong to a transaction without a marker, which is aborted.
    OpenTransaction,
    /// The records were committed after the consistent point of a backup.
    AfterPoint,
    /// A group resumes at its offset from the consistent point.
    Rewound,
    /// A share group may have acknowledged the records, but only its start offset is kept.
    ShareAcknowledgements,
    /// A group's offset is before the start of the restored log.
    InputDeleted,
    /// The records were written after the consistent point, and deleted before their backup.
    DeletedAfterPoint,
    /// A group's offset is after the end of the restored log.
    OffsetBeyondEnd,
    /// The backup was behind or off.
    NotUploaded,
    /// The backup has a gap.
    MissingRecords,
    /// Transactions can be restored in part.
    PartialTransactions,
    /// The topic has only its backup from before an adoption.
    BeforeAdoption,
    /// A compacted topic can have a source connector's positions for records that are lost.
    PositionsAhead,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// For messages, which cannot contain a table.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topic = self.topic.as_deref().unwrap_or("any topic");
        write!(f, "{} in {topic}", self.cause)?;
        if let Some(group) = &self.group {
            write!(f, " for group {group}")?;
        }
        if self.unknown {
            return Ok(());
        }
        write!(f, " ({} lost, {} repeated)", self.lost, self.repeated)
    }
}

impl Row {
    /// Returns a row without counts.
    pub fn new(topic: Option<&str>, group: Option<&str>, cause: Cause) -> Row {
        Row {
            topic: topic.map(str::to_owned),
            group: group.map(|it| it.chars().take(GROUP_CHARS_MAX).collect()),
            lost: 0,
            repeated: 0,
            unknown: false,
            cause,
        }
    }

    /// Sets the number of lost records.
    #[must_use]
    pub fn lost(self, lost: u64) -> Row {
        Row { lost, ..self }
    }

    /// Sets the number of repeated records.
    #[must_use]
    pub fn repeated(self, repeated: u64) -> Row {
        Row { repeated, ..self }
    }

    /// Sets whether the counts are incomplete.
    #[must_use]
    pub fn unknown(self, unknown: bool) -> Row {
        Row { unknown, ..self }
    }

    fn key(&self) -> (Option<&str>, Option<&str>, Cause) {
        (self.topic.as_deref(), self.group.as_deref(), self.cause)
    }
}

impl Account {
    /// Adds the counts to the row with the same topic, group and cause. Ignores an empty row.
    pub fn add(&mut self, mut row: Row) {
        if (row.lost, row.repeated, row.unknown) == (0, 0, false) {
            return;
        }
        if self.0.len() >= ROWS_MAX && self.position(&row).is_err() {
            (row.topic, row.group) = (None, None);
        }
        match self.position(&row) {
            Ok(index) => {
                let known = &mut self.0[index];
                known.lost = known.lost.saturating_add(row.lost);
                known.repeated = known.repeated.saturating_add(row.repeated);
                known.unknown |= row.unknown;
            }
            Err(index) => self.0.insert(index, row),
        }
    }

    fn position(&self, row: &Row) -> Result<usize, usize> {
        self.0.binary_search_by(|it| it.key().cmp(&row.key()))
    }

    /// All rows.
    pub fn rows(&self) -> &[Row] {
        &self.0
    }

    /// Whether nothing is lost, repeated or unknown.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any count is incomplete.
    pub fn has_unknown(&self) -> bool {
        self.0.iter().any(|it| it.unknown)
    }
}

impl Extend<Row> for Account {
    fn extend<I: IntoIterator<Item = Row>>(&mut self, rows: I) {
        rows.into_iter().for_each(|row| self.add(row));
    }
}

impl FromIterator<Row> for Account {
    fn from_iter<I: IntoIterator<Item = Row>>(rows: I) -> Account {
        let mut account = Account::default();
        account.extend(rows);
        account
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(topic: &str) -> Row {
        Row::new(Some(topic), None, Cause::RecordsNotCopied)
    }

    #[test]
    fn rows_with_the_same_subject_are_summed_and_empty_rows_are_omitted() {
        let rows = [row("b").lost(1), row("a"), row("b").lost(2).unknown(true)];
        let account = Account::from_iter(rows);
        assert_eq!(account.rows(), [row("b").lost(3).unknown(true)]);
    }

    #[test]
    fn a_full_account_keeps_its_totals() {
        let rows = (0..3_000).map(|it| row(&it.to_string()).lost(2).unknown(it == 2_000));
        let account = Account::from_iter(rows);
        assert_eq!(account.rows().len(), ROWS_MAX + 1);
        assert_eq!(account.rows().iter().map(|it| it.lost).sum::<u64>(), 6_000);
        assert!(account.has_unknown());
    }
}
