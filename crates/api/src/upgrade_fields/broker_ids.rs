//! A list of broker ids within a field: their number as u16, then each id as u32.

use bytes::{Buf, BufMut};

pub(super) fn put_brokers(bytes: &mut Vec<u8>, brokers: &[u32]) {
    let count = u16::try_from(brokers.len()).unwrap_or(u16::MAX);
    bytes.put_u16(count);
    for broker in &brokers[..usize::from(count)] {
        bytes.put_u32(*broker);
    }
}

pub(super) fn get_brokers(bytes: &mut &[u8]) -> Option<Vec<u32>> {
    let count = bytes.try_get_u16().ok()?;
    (0..count).map(|_| bytes.try_get_u32().ok()).collect()
}
