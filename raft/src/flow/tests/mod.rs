//! Tests of flow control with modelled devices. The simulations test it with real groups.

mod peers;
mod reports;
mod stalls;
mod throttles;
mod windows;

use super::*;

const MIB: usize = APPEND_BYTES_MAX;
const TICK: Duration = ms(100);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The state of a disk after `at_ms` of continuous writes with this sync time.
fn disk(sync_ms: u64, at_ms: u64) -> DiskTimes {
    DiskTimes {
        waiting: ms(at_ms % sync_ms),
        sync: ms(sync_ms.min(at_ms)),
        ..DiskTimes::default()
    }
}

/// Returns a node that has received `report` from peer 2.
fn node_with(report: &[u8]) -> Arc<Flow> {
    let flow = Flow::new(1);
    flow.on_report(2, 7, report);
    flow.on_peer(2, Some(7));
    flow
}
