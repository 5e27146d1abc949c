//! The options of drave's tools in a reassignment request: a broker to drain, or the state that a
//! plan was made from.
//!
//! Sent as a tagged field of an AlterPartitionReassignments request. The first byte selects the
//! format:
//!
//! 1. The id of the broker to drain, as u32.
//! 2. One byte for the [`Author`]. Then for each partition: the topic id as u128, the index as i32,
//!    the number of replicas as u16, and their broker ids as u32.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
pub use drave_metadata::state::expected::Author;

use super::broker_ids::{get_brokers, put_brokers};

/// The tag of this field.
pub const TAG: i32 = super::REASSIGNMENT_OPTIONS;
const DRAIN: u8 = 1;
const PLANNED: u8 = 2;

/// The authors in the order of their numbers in the field.
const AUTHORS: [Author; 4] = [
    Author::Operator,
    Author::Controller,
    Author::Rebalance,
    Author::Balancer,
];

/// The replicas that a plan expects, by topic id and partition. For a partition that is being
/// reassigned, these are the target replicas.
pub type ExpectedReplicas = BTreeMap<(u128, i32), Vec<u32>>;

/// Content of the field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReassignmentOptions {
    /// Reassigns all replicas of this broker to other brokers.
    Drain(u32),
    /// Changes each partition of the request only if it still has the expected replicas.
    Planned(Author, ExpectedReplicas),
}

impl ReassignmentOptions {
    /// Encodes the field's content.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        match self {
            ReassignmentOptions::Drain(broker) => {
                bytes.put_u8(DRAIN);
                bytes.put_u32(*broker);
            }
            ReassignmentOptions::Planned(author, expected) => {
                bytes.put_slice(&[PLANNED, *author as u8]);
                for ((topic, index), brokers) in expected {
                    bytes.put_u128(*topic);
                    bytes.put_i32(*index);
                    put_brokers(&mut bytes, brokers);
                }
            }
        }
        bytes.into()
    }

    /// Decodes the field's content; `None` if it is malformed or has an unknown format.
    pub fn decode(mut bytes: &[u8]) -> Option<ReassignmentOptions> {
        match bytes.try_get_u8().ok()? {
            DRAIN => {
                let broker = u32::from_be_bytes(bytes.try_into().ok()?);
                Some(ReassignmentOptions::Drain(broker))
            }
            PLANNED => {
                let author = *AUTHORS.get(usize::from(bytes.try_get_u8().ok()?))?;
                let mut expected = ExpectedReplicas::new();
                while !bytes.is_empty() {
                    let partition = (bytes.try_get_u128().ok()?, bytes.try_get_i32().ok()?);
                    expected.insert(partition, get_brokers(&mut bytes)?);
                }
                Some(ReassignmentOptions::Planned(author, expected))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let expected = ExpectedReplicas::from([((5, 6), vec![7, 258])]);
        let planned = [
            &[2, 3][..],
            &5_u128.to_be_bytes(),
            &[0, 0, 0, 6, 0, 2, 0, 0, 0, 7, 0, 0, 1, 2],
        ];
        for (options, golden) in [
            (ReassignmentOptions::Drain(258), vec![1, 0, 0, 1, 2]),
            (
                ReassignmentOptions::Planned(Author::Balancer, expected),
                planned.concat(),
            ),
        ] {
            assert_eq!(options.encode(), golden);
            assert_eq!(ReassignmentOptions::decode(&golden), Some(options));
            for cut in 3..golden.len() {
                assert_eq!(ReassignmentOptions::decode(&golden[..cut]), None, "{cut}");
            }
        }
        for unknown in [&[][..], &[3, 0, 0, 1, 2], &[2, 4]] {
            assert_eq!(ReassignmentOptions::decode(unknown), None);
        }
    }
}
