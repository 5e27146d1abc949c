//! Encodes a coordinator's checkpoint: in parts, one for each stored object, or as a single value.
//!
//! Version 1 of the single value contains only classic groups, and is no longer written.
//! Version 2 is a list of the key-value pairs that a checkpoint in parts would contain.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_raft::{FormatError, Parts, codec};
use serde::Serialize;

use super::open_transactions::Name;
use super::part_key;
use super::stored_group::{self, GroupState};
use super::transactions::record::TransactionRecord;

/// Version of a checkpoint that has classic groups only.
const GROUPS: u8 = 1;
/// Version of a checkpoint that lists its parts as key-value pairs.
const PARTS: u8 = 2;
/// Key tags of the parts that hold transactional ids and open transactions. Persisted.
const TRANSACTION_TAG: u8 = 2;
const OPEN_TRANSACTION_TAG: u8 = 8;
/// Version of the values of those parts.
const PART_VERSION: u8 = 1;

#[derive(Default)]
pub(crate) struct Restored {
    pub groups: BTreeMap<String, GroupState>,
    pub transactions: BTreeMap<String, TransactionRecord>,
    pub open_transactions: BTreeMap<String, Name>,
}

/// The state that a checkpoint stores.
pub(crate) struct Contents<'a> {
    pub groups: &'a BTreeMap<String, GroupState>,
    pub transactions: &'a BTreeMap<String, TransactionRecord>,
    pub open_transactions: &'a BTreeMap<String, Name>,
}

impl Contents<'_> {
    pub(crate) fn encode(&self) -> Bytes {
        let parts = self.all_parts().into_iter();
        let parts = parts.filter_map(|(key, value)| Some((key, value?)));
        codec::encode(PARTS, &Vec::from_iter(parts))
    }

    pub(crate) fn all_parts(&self) -> Parts {
        self.parts([
            self.groups.keys().collect(),
            self.transactions.keys().collect(),
            self.open_transactions.keys().collect(),
        ])
    }

    /// Encodes the parts with these ids. The part of a deleted object has no value.
    pub(crate) fn parts(&self, [groups, transactions, open]: [Vec<&String>; 3]) -> Parts {
        let group = |id: &String| stored_group::encode_part(id, self.groups.get(id));
        let mut parts = Vec::from_iter(groups.into_iter().map(group));
        parts.extend((transactions.iter()).map(|id| part(TRANSACTION_TAG, id, self.transactions)));
        parts
            .extend((open.iter()).map(|id| part(OPEN_TRANSACTION_TAG, id, self.open_transactions)));
        parts
    }
}

fn part<T: Serialize>(tag: u8, id: &str, all: &BTreeMap<String, T>) -> (Bytes, Option<Bytes>) {
    let value = all.get(id).map(|it| codec::encode(PART_VERSION, it));
    (part_key::encode(tag, id), value)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Restored, FormatError> {
    match codec::version_of(bytes)? {
        PARTS => decode_parts(&codec::decode::<Vec<(Bytes, Bytes)>>(PARTS, bytes)?),
        _ => Ok(Restored {
            groups: codec::decode(GROUPS, bytes)?,
            ..Restored::default()
        }),
    }
}

pub(crate) fn decode_parts(parts: &[(Bytes, Bytes)]) -> Result<Restored, FormatError> {
    let mut all = Restored::default();
    for (key, value) in parts {
        match key.first() {
            Some(&TRANSACTION_TAG) => {
                let id = part_key::decode(TRANSACTION_TAG, key)?;
                (all.transactions).insert(id, codec::decode(PART_VERSION, value)?);
            }
            Some(&OPEN_TRANSACTION_TAG) => {
                let id = part_key::decode(OPEN_TRANSACTION_TAG, key)?;
                (all.open_transactions).insert(id, codec::decode(PART_VERSION, value)?);
            }
            _ => all.groups.extend([stored_group::decode_part(key, value)?]),
        }
    }
    Ok(all)
}
