//! The faults of the `ageing` scenario. No fault destroys a disk, so each replica accumulates the
//! effects of all earlier faults.

use rand::RngExt;
use rustix::process::Signal;

use super::disks::power_cut;
use super::processes::{kill, restart};
use crate::durability::testbed::Testbed;

/// Injects and repairs one random fault.
pub(super) async fn random_fault(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let all = testbed.shuffled();
    let id = all[0];
    match testbed.rng.random_range(0..10) {
        0 | 1 => kill(testbed, &[id], "at random").await,
        2 => kill(testbed, &all, "all").await,
        3 => power_cut(testbed, &[id], "at random").await,
        4 => power_cut(testbed, &all, "all").await,
        5 => {
            testbed.begin_fault(format!("graceful restart of broker {id}"));
            testbed.local()?.stop(id).await?;
            restart(testbed, &[id]).await
        }
        6 => {
            // The outage is long enough for leaders to delete records that this broker has not
            // received.
            testbed.begin_fault(format!("broker {id} is down for 15 to 25 s"));
            testbed.local()?.kill(id);
            testbed.pause(15_000, 25_000).await;
            restart(testbed, &[id]).await
        }
        _ => {
            testbed.begin_fault(format!("SIGSTOP of broker {id} for 1 to 10 s"));
            testbed.local()?.signal(id, Signal::STOP)?;
            testbed.pause(1_000, 10_000).await;
            testbed.local()?.signal(id, Signal::CONT)?;
            restart(testbed, &[]).await
        }
    }
}
