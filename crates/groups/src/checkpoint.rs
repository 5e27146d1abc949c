//! Encodes a coordinator's checkpoint as a single value.
//!
//! Version 1 contains only plain groups, and every release can read it. Version 2 is a list of the
//! key-value pairs that a checkpoint in parts would contain.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_raft::{FormatError, codec};

use super::open_transactions::{self, OpenTransactions};
use super::stored_group::{self, GroupState};
use super::tracked_map::TrackedMap;
use super::transactions::record::TransactionRecord;
use super::transactions::stored::{self as stored_transactions, StoredTransactions};

/// Version of a checkpoint that has plain groups only.
const GROUPS: u8 = 1;
/// Version of a checkpoint that lists its parts as key-value pairs.
const PARTS: u8 = 2;

pub(crate) struct Restored {
    pub groups: TrackedMap<GroupState>,
    pub transactions: BTreeMap<String, TransactionRecord>,
    pub open_transactions: OpenTransactions,
}

pub(crate) fn encode(
    groups: &TrackedMap<GroupState>,
    transactions: &StoredTransactions,
    open: &OpenTransactions,
) -> Bytes {
    let are_plain = groups.values().all(GroupState::is_plain);
    if transactions.is_empty() && open.is_empty() && are_plain {
        return codec::encode(GROUPS, groups);
    }
    let groups = groups.iter();
    let groups = groups.map(|(id, group)| stored_group::encode_part(id, Some(group)));
    let transactions = transactions.iter();
    let transactions =
        transactions.map(|(id, record)| stored_transactions::encode_part(id, Some(record)));
    let parts = groups
        .chain(transactions)
        .chain(open.keys().map(|key| open.encode_part(key)));
    let parts: Vec<(Bytes, Bytes)> = parts
        .filter_map(|(key, value)| Some((key, value?)))
        .collect();
    codec::encode(PARTS, &parts)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Restored, FormatError> {
    match codec::version_of(bytes)? {
        PARTS => decode_parts(&codec::decode::<Vec<(Bytes, Bytes)>>(PARTS, bytes)?),
        _ => Ok(Restored {
            groups: codec::decode(GROUPS, bytes)?,
            transactions: BTreeMap::new(),
            open_transactions: OpenTransactions::default(),
        }),
    }
}

pub(crate) fn decode_parts(parts: &[(Bytes, Bytes)]) -> Result<Restored, FormatError> {
    let (mut groups, mut transactions) = (BTreeMap::new(), BTreeMap::new());
    let mut open = BTreeMap::new();
    for (key, value) in parts {
        if key.first() == Some(&stored_transactions::PART_TAG) {
            let (id, record) = stored_transactions::decode_part(key, value)?;
            transactions.insert(id, record);
        } else if key.first() == Some(&open_transactions::PART_TAG) {
            open.extend([open_transactions::decode_part(key, value)?]);
        } else {
            let (id, group) = stored_group::decode_part(key, value)?;
            groups.insert(id, group);
        }
    }
    Ok(Restored {
        groups: TrackedMap::of(groups),
        transactions,
        open_transactions: TrackedMap::of(open),
    })
}
