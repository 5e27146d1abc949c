//! Network faults between brokers. Clients can always reach all local brokers.

use std::time::Duration;

use crate::network::Link;
use anyhow::ensure;
use tokio::time::sleep;

use super::processes::join_ids;
use crate::durability::testbed::Testbed;
use crate::durability::verb::Verb;

pub(super) const LOSSY: Link = Link {
    lost: 0.1,
    delay: Duration::ZERO,
    jitter: Duration::ZERO,
    bytes_per_second: None,
};
pub(super) const SLOW: Link = Link {
    lost: 0.0,
    delay: Duration::from_millis(50),
    jitter: Duration::from_millis(20),
    bytes_per_second: None,
};

pub(super) async fn isolate_leader(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    isolate(testbed, leader).await?;
    testbed.repair(Verb::Isolate, &[leader]).await
}

async fn isolate(testbed: &mut Testbed<'_>, leader: u32) -> anyhow::Result<()> {
    let name = format!("broker {leader}, the leader, is isolated from its peers");
    testbed.inject(name, Verb::Isolate, &[leader]).await?;
    testbed.pause(8_000, 12_000).await;
    Ok(())
}

/// Isolates a leader. The other two brokers elect a new leader, acknowledge records and crash. They
/// restart one at a time while the old leader, unaware of the election, is reachable. Unless they
/// persisted their votes, they follow it and lose acknowledged records. The isolated broker is not
/// the controller, because losing metadata would break the whole cluster.
pub(super) async fn old_leader_returns(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let old = testbed.last_leader().await?;
    let mut others = testbed.shuffled();
    others.retain(|id| *id != old);
    isolate(testbed, old).await?;
    testbed.confirm(Verb::Isolate, &[old]).await?;
    testbed.next_fault(format!(
        "kill -9 of brokers {}, which then rejoin broker {old} one at a time",
        join_ids(&others)
    ));
    testbed.targets.hit = [&others[..], &[old]].concat();
    let patience = testbed.patience;
    let notes = &mut testbed.notes;
    testbed.driver.inject(Verb::Kill, &others, notes).await?;
    testbed.confirm(Verb::Kill, &others).await?;
    testbed
        .driver
        .repair(Verb::Isolate, &[old], patience)
        .await?;
    for id in others {
        testbed.driver.repair(Verb::Kill, &[id], patience).await?;
        testbed.pause(8_000, 12_000).await;
    }
    testbed.recover().await
}

/// Cuts the link between two brokers, so that each still reaches a majority, but not the same one.
/// Three cases: the controller and a partition leader, the controller and another broker, and two
/// brokers other than the controller. In a deployed cluster, only a cut between a leader and its
/// follower has an observable effect.
pub(super) async fn bridge(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    if testbed.deployment().is_some() {
        let peer = testbed.follower().await?;
        let leader = testbed.leader().await?;
        ensure!(leader != peer, "the leader changed without a fault");
        let name =
            format!("brokers {leader} (leader) and {peer} (follower) can't reach each other");
        return partition(testbed, name, Verb::Cut { peer }, leader).await;
    }
    let controller = testbed.controller().await?;
    let mut others = testbed.shuffled();
    others.retain(|id| *id != controller);
    let leaders = testbed.leaders().await?;
    // Sort partition leaders first. With one partition, only the controller may be a leader.
    others.sort_by_key(|id| !leaders.contains(id));
    let cuts = [
        (controller, others[0]),
        (controller, others[1]),
        (others[0], others[1]),
    ];
    for (one, other) in cuts {
        let role = |id: u32| match (id == controller, leaders.contains(&id)) {
            (true, true) => "controller and leader",
            (true, false) => "controller",
            (false, true) => "leader",
            (false, false) => "follower",
        };
        let (first, second) = (role(one), role(other));
        let name = format!("brokers {one} ({first}) and {other} ({second}) can't reach each other");
        partition(testbed, name, Verb::Cut { peer: other }, one).await?;
    }
    Ok(())
}

pub(super) async fn one_way_loss(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    let name = format!("packets from broker {leader}, the leader, to its peers are dropped");
    partition(testbed, name, Verb::Mute, leader).await
}

/// Drops 10% of the packets between all brokers.
pub(super) async fn lossy(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let name = "10% packet loss between brokers";
    degrade(testbed, name.to_owned(), LOSSY).await
}

/// Delays packets between all brokers as between continents.
pub(super) async fn slow(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let name = "packets between brokers are delayed by 30 to 70 ms";
    degrade(testbed, name.to_owned(), SLOW).await
}

/// Degrades all links for 10 s, and adds a note with the packet counts.
async fn degrade(testbed: &mut Testbed<'_>, name: String, link: Link) -> anyhow::Result<()> {
    testbed.begin_fault(name);
    let before = testbed.local()?.network()?.all_traffic();
    testbed.local()?.network()?.set_all(link);
    sleep(Duration::from_secs(10)).await;
    let after = testbed.local()?.network()?.all_traffic();
    testbed.local()?.network()?.set_all(Link::default());
    testbed.notes.push(format!(
        "packets between brokers: {} delivered, {} lost, {} dropped by full queues",
        after.passed - before.passed,
        after.lost - before.lost,
        after.dropped - before.dropped,
    ));
    testbed.end_fault().await
}

/// Holds a network fault of a broker for a few seconds, or until it has had an effect.
async fn partition(
    testbed: &mut Testbed<'_>,
    name: String,
    verb: Verb,
    id: u32,
) -> anyhow::Result<()> {
    testbed.inject(name, verb, &[id]).await?;
    testbed.pause(8_000, 12_000).await;
    testbed.repair(verb, &[id]).await
}
