//! Schedules of overlapping faults, and their execution.

use std::time::Duration;

use tokio::time::sleep;

use super::disks::SLOWER;
use super::links::{LOSSY, SLOW};
use super::requests;
use crate::durability::failure::Failure;
use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;
use crate::network::Link;
use crate::proxy::RequestFaults;

/// Only [`Fault::Driven`] is possible in a deployed cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A fault that the driver injects into this broker.
    Driven(Verb, u32),
    /// Packets from the first broker to the second are lost.
    Unreachable(u32, u32),
    /// Some of the packets between all brokers are lost.
    Lossy,
    /// All packets between brokers are delayed.
    Slow,
    /// Syncs are delayed.
    SlowSync(u32),
    /// A broker's wall clock runs ahead by the given number of seconds.
    Clock(u32, i64),
    /// Client requests are delayed or duplicated, or their responses are dropped.
    Requests,
}

/// A fault with its start and end, in milliseconds since the schedule began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    pub(super) fault: Fault,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

#[derive(Clone, Copy)]
enum Step {
    Begin,
    End,
}

impl Fault {
    pub(super) fn failure(self) -> Failure {
        match self {
            Fault::Driven(Verb::Kill, _) => Failure::Crash,
            Fault::Driven(Verb::Stop, _) => Failure::Restart,
            Fault::Driven(Verb::Pause, _) => Failure::Pause,
            Fault::Driven(Verb::Isolate, _) => Failure::Isolation,
            Fault::Driven(Verb::Cut { .. }, _) => Failure::PartialPartition,
            Fault::Driven(Verb::Mute, _) | Fault::Unreachable(..) => Failure::OneWayPartition,
            Fault::Driven(Verb::Reset, _) => Failure::PowerLoss,
            Fault::Lossy | Fault::Slow => Failure::DegradedNetwork,
            Fault::SlowSync(_) => Failure::SlowDisk,
            Fault::Clock(..) => Failure::ClockJump,
            Fault::Requests => Failure::RepeatedRequests,
        }
    }

    fn describe(self) -> String {
        match self {
            Fault::Driven(Verb::Kill, id) => format!("broker {id} is killed"),
            Fault::Driven(Verb::Stop, id) => format!("broker {id} is stopped"),
            Fault::Driven(Verb::Pause, id) => format!("broker {id} is paused"),
            Fault::Driven(Verb::Isolate, id) => format!("broker {id} is isolated"),
            Fault::Driven(Verb::Cut { peer }, id) => {
                format!("brokers {id} and {peer} can't reach each other")
            }
            Fault::Driven(Verb::Mute, id) => {
                format!("packets from broker {id} to its peers are lost")
            }
            Fault::Driven(Verb::Reset, id) => format!("broker {id} has no power"),
            Fault::Unreachable(from, to) => format!("packets from broker {from} to {to} are lost"),
            Fault::Lossy => "10% packet loss".to_owned(),
            Fault::Slow => "packets are delayed by 30 to 70 ms".to_owned(),
            Fault::SlowSync(id) => format!("syncs of broker {id} are slow"),
            Fault::Clock(id, ahead) => {
                let direction = if ahead < 0 { "behind" } else { "ahead" };
                format!("the clock of broker {id} is {} s {direction}", ahead.abs())
            }
            Fault::Requests => "faults are injected into client requests".to_owned(),
        }
    }
}

/// Lists the faults with their times.
pub(super) fn describe(schedule: &[Planned]) -> String {
    let names = schedule.iter().map(|planned| {
        let from = planned.from_ms as f64 / 1e3;
        let until = planned.until_ms as f64 / 1e3;
        format!("{} ({from:.1} to {until:.1} s)", planned.fault.describe())
    });
    Vec::from_iter(names).join(", ")
}

/// Injects and repairs the faults, without waiting for a recovery. The time that a driver takes
/// delays the later steps, so that it shortens no fault.
pub(super) async fn execute(testbed: &mut Testbed<'_>, schedule: &[Planned]) -> anyhow::Result<()> {
    let mut steps = Vec::new();
    for planned in schedule {
        steps.push((planned.from_ms, Step::Begin, planned.fault));
        steps.push((planned.until_ms, Step::End, planned.fault));
    }
    steps.sort_by_key(|(at_ms, ..)| *at_ms);
    let mut now_ms = 0;
    for (at_ms, step, fault) in steps {
        sleep(Duration::from_millis(at_ms - now_ms)).await;
        now_ms = at_ms;
        match step {
            Step::Begin => begin(testbed, fault).await?,
            Step::End => end(testbed, fault).await?,
        }
    }
    Ok(())
}

async fn begin(testbed: &mut Testbed<'_>, fault: Fault) -> anyhow::Result<()> {
    match fault {
        Fault::Driven(verb, id) => {
            testbed.ensure_no_bystander()?;
            testbed.hit(verb, &[id]).await?;
        }
        Fault::Unreachable(from, to) => testbed.local()?.network()?.set(from, to, Link::CUT),
        Fault::Lossy => testbed.local()?.network()?.set_all(LOSSY),
        Fault::Slow => testbed.local()?.network()?.set_all(SLOW),
        Fault::SlowSync(id) => testbed.local()?.disk(id)?.set_sync_delay(SLOWER),
        Fault::Clock(id, ahead_seconds) => testbed.local()?.set_clock(id, ahead_seconds)?,
        Fault::Requests => testbed.local()?.set_requests(requests::ALL),
    }
    Ok(())
}

async fn end(testbed: &mut Testbed<'_>, fault: Fault) -> anyhow::Result<()> {
    match fault {
        Fault::Driven(verb, id) => {
            // The other faults can be too short to have an observable effect.
            if testbed.deployment().is_some() && matches!(verb, Verb::Kill | Verb::Stop) {
                testbed.confirm(verb, &[id]).await?;
            }
            testbed.driver.repair(verb, &[id], testbed.patience).await?;
        }
        Fault::Unreachable(from, to) => testbed.local()?.network()?.set(from, to, Link::default()),
        Fault::Lossy | Fault::Slow => testbed.local()?.network()?.set_all(Link::default()),
        Fault::SlowSync(id) => testbed.local()?.disk(id)?.set_sync_delay(Duration::ZERO),
        Fault::Clock(id, _) => testbed.local()?.set_clock(id, 0)?,
        Fault::Requests => testbed.local()?.set_requests(RequestFaults::default()),
    }
    Ok(())
}
