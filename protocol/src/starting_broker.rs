//! A tagged field of MetadataRequest, with which drave's client declares that it accepts a response
//! without brokers.
//!
//! A broker that is still starting can then report immediately that it has no cluster metadata yet.
//! Other clients would interpret such a response as a cluster without brokers.

/// Tag in MetadataRequest. The field is empty.
pub const TAG: i32 = 7_287;
