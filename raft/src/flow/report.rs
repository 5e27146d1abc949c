//! [`Report`]: the flow control state that a heartbeat carries as its payload.
//!
//! ```text
//! sent u64 | echo u64 | window bytes u64 | waiting u64 | sync u64 | latency u64 | unloaded u64
//! flags u8 (1: the disk is stalled; 2: producers are writing; 4: only the disk's rate is low;
//!           8: the broker is stopping; 16: it leaves the receiver headroom; 32: it gets some)
//! produce rate u64 | disk rate u64 | count u8 | that many ids u32 of other brokers with stalled disks
//! ```
//!
//! Integers are big-endian, and times are in µs. Further bytes are ignored.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

use super::disk::DiskTimes;

/// The size of a report without its stalled peers.
const REPORT_BYTES_MIN: usize = 74;
const FLAG_STALLED: u8 = 1;
const FLAG_PRODUCERS: u8 = 2;
const FLAG_ONLY_LOW_RATE: u8 = 4;
const FLAG_STOPPING: u8 = 8;
const FLAG_LEAVES_HEADROOM: u8 = 16;
const FLAG_GETS_HEADROOM: u8 = 32;

/// The report that one broker sends to another broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The sender's clock: the time since it started.
    pub(crate) sent: Duration,
    /// `sent` of the receiver's last report plus that report's age, or zero before any report.
    pub(crate) echo: Duration,
    /// The bytes that the sender grants to each of the receiver's windows.
    pub(crate) window_bytes: usize,
    pub(crate) disk: DiskTimes,
    pub(crate) is_stalled: bool,
    /// Whether the stalled disk still completes small writes in time.
    pub(crate) has_only_low_rate: bool,
    /// Whether the sender has recently proposed records.
    pub(crate) has_producers: bool,
    /// Whether the sender has begun to transfer its leaderships before it exits.
    pub(crate) is_stopping: bool,
    /// Whether the sender pauses its producers, so that the receiver catches up with it.
    pub(crate) leaves_headroom: bool,
    /// Whether any leader has reported `leaves_headroom` to the sender.
    pub(crate) gets_headroom: bool,
    /// The bytes per second that the sender has recently proposed.
    pub(crate) produce_rate: u64,
    /// The sender's live peers whose disks are stalled. The receiver may not reach them.
    pub(crate) stalled_peers: Arc<[u32]>,
}

impl Report {
    pub(crate) fn encode(&self) -> Bytes {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let mut out = Vec::with_capacity(REPORT_BYTES_MIN + size_of_val(&*self.stalled_peers));
        out.put_u64(micros(self.sent));
        out.put_u64(micros(self.echo));
        out.put_u64(self.window_bytes as u64);
        let disk = &self.disk;
        for time in [disk.waiting, disk.sync, disk.latency, disk.unloaded] {
            out.put_u64(micros(time));
        }
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        out.put_u8(
            flag(self.is_stalled, FLAG_STALLED)
                | flag(self.is_stopping, FLAG_STOPPING)
                | flag(self.leaves_headroom, FLAG_LEAVES_HEADROOM)
                | flag(self.gets_headroom, FLAG_GETS_HEADROOM)
                | flag(self.has_producers, FLAG_PRODUCERS)
                | flag(self.has_only_low_rate, FLAG_ONLY_LOW_RATE),
        );
        out.put_u64(self.produce_rate);
        out.put_u64(disk.bytes_per_second);
        let count = u8::try_from(self.stalled_peers.len()).unwrap_or(u8::MAX);
        out.put_u8(count);
        (self.stalled_peers.iter().take(count.into())).for_each(|broker| out.put_u32(*broker));
        out.into()
    }

    /// Returns `None` if the payload is too short.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Report> {
        if bytes.len() < REPORT_BYTES_MIN {
            return None;
        }
        let sent = Duration::from_micros(bytes.get_u64());
        let echo = Duration::from_micros(bytes.get_u64());
        let window_bytes = usize::try_from(bytes.get_u64()).unwrap_or(usize::MAX);
        let [waiting, sync, latency, unloaded] =
            [(); 4].map(|()| Duration::from_micros(bytes.get_u64()));
        let flags = bytes.get_u8();
        let produce_rate = bytes.get_u64();
        let bytes_per_second = bytes.get_u64();
        let count = bytes.get_u8();
        let stalled_peers = (0..count)
            .map(|_| bytes.try_get_u32().ok())
            .collect::<Option<_>>()?;
        Some(Report {
            sent,
            echo,
            window_bytes,
            disk: DiskTimes {
                waiting,
                sync,
                latency,
                unloaded,
                bytes_per_second,
            },
            is_stalled: flags & FLAG_STALLED != 0,
            has_only_low_rate: flags & FLAG_ONLY_LOW_RATE != 0,
            has_producers: flags & FLAG_PRODUCERS != 0,
            is_stopping: flags & FLAG_STOPPING != 0,
            leaves_headroom: flags & FLAG_LEAVES_HEADROOM != 0,
            gets_headroom: flags & FLAG_GETS_HEADROOM != 0,
            produce_rate,
            stalled_peers,
        })
    }
}
