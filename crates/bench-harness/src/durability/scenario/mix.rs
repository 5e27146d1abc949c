//! Executes a random schedule of faults.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep_until};

use super::disks::{SLOWER, restart_exited_brokers};
use super::links::{LOSSY, SLOW};
use super::plan::{self, Fault, Planned};
use super::requests;
use crate::durability::brokers::BROKERS;
use crate::durability::testbed::Testbed;
use crate::network::Link;
use crate::proxy::RequestFaults;

/// Executes one schedule, and waits until the cluster has recovered from it.
pub(super) async fn mix(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    // Each round uses the next theme.
    let planned = plan::random(&mut testbed.rng, testbed.faults.len());
    let names: Vec<String> = planned.iter().map(describe).collect();
    testbed.begin_fault(names.join(", "));
    let mut events: Vec<(u64, bool, Fault)> = (planned.iter())
        .flat_map(|it| [(it.from_ms, true, it.fault), (it.until_ms, false, it.fault)])
        .collect();
    events.sort_by_key(|(at_ms, ..)| *at_ms);
    let began = Instant::now();
    for (at_ms, begins, fault) in events {
        sleep_until(began + Duration::from_millis(at_ms)).await;
        if begins {
            begin(testbed, fault)?
        } else {
            end(testbed, fault)?
        }
    }
    let all: Vec<u32> = (1..=BROKERS).collect();
    restart_exited_brokers(testbed, &all)?;
    testbed.recover().await?;
    requests::note(testbed)
}

fn begin(testbed: &mut Testbed<'_>, fault: Fault) -> anyhow::Result<()> {
    let brokers = testbed.local()?;
    match fault {
        Fault::Killed(id) => brokers.kill(id),
        // The broker may have exited on its own, which is reported at the end.
        Fault::Paused(id) => drop(brokers.signal(id, Signal::STOP)),
        Fault::WithoutPower(id) => {
            brokers.kill(id);
            brokers.disk(id)?.power_cut()?;
        }
        Fault::Cut(from, to) => brokers.network()?.set(from, to, Link::CUT),
        Fault::Lossy => brokers.network()?.set_all(LOSSY),
        Fault::Slow => brokers.network()?.set_all(SLOW),
        Fault::SlowSync(id) => brokers.disk(id)?.set_sync_delay(SLOWER),
        Fault::Clock(id, ahead_seconds) => brokers.set_clock(id, ahead_seconds)?,
        Fault::Requests => brokers.set_requests(requests::ALL),
    }
    Ok(())
}

fn end(testbed: &mut Testbed<'_>, fault: Fault) -> anyhow::Result<()> {
    let brokers = testbed.local()?;
    match fault {
        Fault::Killed(id) => brokers.start_process(id)?,
        Fault::Paused(id) => drop(brokers.signal(id, Signal::CONT)),
        Fault::WithoutPower(id) => {
            brokers.disk(id)?.power_on()?;
            brokers.start_process(id)?;
        }
        Fault::Cut(from, to) => brokers.network()?.set(from, to, Link::default()),
        Fault::Lossy | Fault::Slow => brokers.network()?.set_all(Link::default()),
        Fault::SlowSync(id) => brokers.disk(id)?.set_sync_delay(Duration::ZERO),
        Fault::Clock(id, _) => brokers.set_clock(id, 0)?,
        Fault::Requests => brokers.set_requests(RequestFaults::default()),
    }
    Ok(())
}

fn describe(planned: &Planned) -> String {
    let what = match planned.fault {
        Fault::Killed(id) => format!("broker {id} is killed"),
        Fault::Paused(id) => format!("broker {id} is paused"),
        Fault::WithoutPower(id) => format!("broker {id} has no power"),
        Fault::Cut(from, to) => format!("packets from broker {from} to {to} are lost"),
        Fault::Lossy => "10% packet loss".to_owned(),
        Fault::Slow => "packets are delayed by 30 to 70 ms".to_owned(),
        Fault::SlowSync(id) => format!("syncs of broker {id} are slow"),
        Fault::Clock(id, ahead) => format!("the clock of broker {id} is {ahead} s ahead"),
        Fault::Requests => "faults are injected into client requests".to_owned(),
    };
    let seconds = |ms: u64| ms as f64 / 1e3;
    let (from, until) = (seconds(planned.from_ms), seconds(planned.until_ms));
    format!("{what} ({from:.1} to {until:.1} s)")
}
