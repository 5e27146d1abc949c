//! Faults that the user injects into a deployed cluster, with a command or by hand.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;

use crate::durability::attempt::TIME_WITHOUT_FAULTS;
use crate::durability::deployment::Faults;
use crate::durability::driver::Driver;
use crate::durability::testbed::{Testbed, holds_within};
use crate::history::{Doubt, Explains};

/// The duration of a command's fault, and the time in each round for a fault by hand.
const ROUND: Duration = Duration::from_secs(10);

pub(super) async fn inject(testbed: &mut Testbed<'_>, rounds: u32) -> anyhow::Result<()> {
    let Driver::Deployed(deployment) = testbed.driver else {
        bail!("this scenario runs only on a deployed cluster");
    };
    let replicas = BTreeSet::from_iter(testbed.replicas().await?.into_keys());
    let Faults::Command(command) = &deployment.faults else {
        return by_hand(testbed, rounds, &replicas).await;
    };
    for round in 1..=rounds as usize {
        testbed.wait_until_safe().await?;
        testbed.ensure_no_bystander()?;
        testbed.begin_fault(format!("fault {round}"));
        let meanwhile = async {
            testbed.observer.mark_injected();
            sleep(ROUND).await;
        };
        let fault = deployment.run_command(command, round, testbed.topic, meanwhile);
        fault.await?;
        testbed.recover().await?;
        // The command does not name its victim, so a second one cannot be told from a crash.
        if let Some(failure) = testbed.observer.second_failure() {
            bail!("{failure} in fault {round}, but --on-fault may stop only one broker, once");
        }
        if testbed.observer.victims().is_disjoint(&replicas) {
            let reason = format!("fault {round} had no observed effect on the topic's brokers");
            testbed.doubts.push(Doubt::new(&reason, Explains::Nothing));
        }
        testbed.observer.reset();
        sleep(TIME_WITHOUT_FAULTS).await;
    }
    Ok(())
}

/// The start of such a fault is unknown, so it is dated to the start of its round. The first
/// round includes the time since the load began.
async fn by_hand(
    testbed: &mut Testbed<'_>,
    rounds: u32,
    replicas: &BTreeSet<u32>,
) -> anyhow::Result<()> {
    let mut from_us = 0;
    for round in 1..=rounds {
        let prompt = format!("round {round} of {rounds}: inject a fault now");
        testbed.patience.progress.fault(&prompt);
        let began_us = testbed.clock.now_us();
        if holds_within(ROUND, || !testbed.observer.victims().is_disjoint(replicas)).await {
            testbed.record_fault(format!("fault {}", testbed.faults.len() + 1), from_us);
            testbed.recover().await?;
            testbed.observer.reset();
            from_us = testbed.clock.now_us();
        } else {
            // A silent broker is noticed late, perhaps in the next round.
            from_us = began_us;
        }
    }
    // The user may still hit any broker.
    testbed.targets.hit = testbed.shuffled();
    if testbed.faults.is_empty() {
        let reason = "no fault was observed; inject one, or pass --driver or `--scenario calm`";
        testbed.doubts.push(Doubt::new(reason, Explains::Nothing));
    }
    Ok(())
}
