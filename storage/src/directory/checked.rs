//! The format of a small file with a checksum: `{"state":…,"checksum":…}`.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Checked<T> {
    state: T,
    /// CRC-32C of the state's JSON.
    checksum: u32,
}

pub(super) fn encode(state: &impl Serialize) -> Vec<u8> {
    let checksum = checksum(state);
    to_json(&Checked { state, checksum })
}

/// Returns `None` if the bytes are corrupt.
pub(super) fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let checked: Checked<T> = serde_json::from_slice(bytes).ok()?;
    (checksum(&checked.state) == checked.checksum).then_some(checked.state)
}

fn checksum(state: &impl Serialize) -> u32 {
    crc_fast::crc32_iscsi(&to_json(state))
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of these types are strings or numbers")
}
