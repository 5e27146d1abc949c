//! Scenarios in which heartbeats arrive although replication fails. They check one rule while the
//! fault lasts: a group commits within [`COMMIT_MS`] if a majority of its replicas have sound disks
//! and reach each other.

use anyhow::{Context, Result, ensure};
use rand::seq::SliceRandom;
use tracing::info;

use super::lab::{EVERY_ORDER, Lab};
use super::load::{LIGHT, Load, Profile};
use crate::links::LinkFault;

const COMMIT_MS: u64 = 10_000;
/// Longer than two rounds of transfers to preferred leaders.
const STABLE_MS: u64 = 11_000;
/// Records that need a large packet.
const LARGE: Profile = Profile {
    record_bytes: 3_000,
    pause_ms: 400,
    ..LIGHT
};
/// Each of five nodes is the preferred leader of one partition.
const FIVE_ORDERS: &[&[usize]] = &[
    &[0, 1, 2, 3, 4],
    &[1, 3, 0, 4, 2],
    &[2, 4, 3, 1, 0],
    &[3, 0, 4, 2, 1],
    &[4, 2, 1, 0, 3],
];

fn start(lab: &mut Lab, replicas: &[&[usize]]) -> Result<Load> {
    let topic = lab.create("orders", replicas, &[])?;
    let orders = lab.produce(topic, LARGE);
    lab.run_for(500 + lab.cluster.random(0..1_000))?;
    Ok(orders)
}

/// Checks the rule, and that leadership does not return to a broker that cannot commit.
fn check_rule(lab: &mut Lab, orders: &Load) -> Result<()> {
    lab.check_commits(orders, COMMIT_MS + 500, COMMIT_MS)?;
    lab.check_commits(orders, STABLE_MS, 3_000)
}

/// Which links of a broker have a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Outbound,
    Inbound,
}

/// All links of one broker have a fault in one direction.
pub(super) fn one_way(lab: &mut Lab, fault: LinkFault, direction: Direction) -> Result<()> {
    let orders = start(lab, EVERY_ORDER)?;
    let node = lab.random_node();
    let others = || (0..3).filter(move |other| *other != node);
    for other in others() {
        match direction {
            Direction::Outbound => lab.links.set_fault(node, other, fault),
            Direction::Inbound => lab.links.set_fault(other, node, fault),
        }
    }
    check_rule(lab, &orders)?;
    let id = node + 1;
    let cause = match (fault, direction) {
        (LinkFault::NoDials, Direction::Outbound) => format!("broker {id} cannot connect to"),
        (LinkFault::NoDials, Direction::Inbound) => format!("cannot connect to broker {id}"),
        (LinkFault::NoLargePackets, _) => format!("link to broker {id} loses large packets"),
    };
    ensure!(
        others().all(|other| lab.health_mentions(other, &cause)),
        "health does not report that {cause}"
    );
    ensure!(
        lab.health_mentions(node, "no controller"),
        "the isolated broker reports a controller"
    );
    lab.links.clear_faults();
    lab.wait_for_preferred_leaders(orders.topic, EVERY_ORDER)?;
    lab.wait_for("sound links", 3_000, |lab| {
        !others().any(|other| lab.health_mentions(other, &cause))
    })?;
    Ok(())
}

/// One of five brokers is down, and the controller reaches only one of the other three.
pub(super) fn leader_without_quorum(lab: &mut Lab) -> Result<()> {
    let orders = start(lab, FIVE_ORDERS)?;
    let leader = lab.controller()?;
    let mut others = Vec::from_iter((0..5).filter(|node| *node != leader));
    others.shuffle(&mut *lab.cluster.rng());
    lab.kill(others[0]);
    others[2..].iter().for_each(|it| lab.links.cut(leader, *it));
    check_rule(lab, &orders)?;
    ensure!(lab.controller()? != leader, "the controller is cut off");
    let cause = format!("the link to broker {} is down", leader + 1);
    ensure!(
        lab.health_mentions(others[2], &cause),
        "health does not report that {cause}"
    );
    Ok(())
}

/// Three of five brokers are sound and reach each other. All other links and disks are arbitrary.
pub(super) fn arbitrary(lab: &mut Lab) -> Result<()> {
    use LinkFault::{NoDials, NoLargePackets};
    let orders = start(lab, FIVE_ORDERS)?;
    for _ in 0..2 {
        let mut nodes = [0, 1, 2, 3, 4];
        nodes.shuffle(&mut *lab.cluster.rng());
        let faulty = &nodes[..2];
        for (at, &a) in faulty.iter().enumerate() {
            for &b in &nodes[at + 1..] {
                match lab.cluster.random(0..10) {
                    0 | 1 => lab.links.cut(a, b),
                    2 => lab.links.set_fault(a, b, NoDials),
                    3 => lab.links.set_fault(b, a, NoDials),
                    4 => lab.links.set_fault(a, b, NoLargePackets),
                    5 => lab.links.set_fault(b, a, NoLargePackets),
                    _ => {}
                }
            }
        }
        match lab.cluster.random(0..4) {
            0 => lab.kill(faulty[0]),
            1 => lab.set_hung(faulty[0], true),
            _ => {}
        }
        info!(target: "simulation", ?faulty, "faults");
        check_rule(lab, &orders).with_context(|| format!("faults of nodes {faulty:?}"))?;
        lab.links.clear_faults();
        lab.set_hung(faulty[0], false);
        lab.restart()?;
        lab.run_for(lab.cluster.random(3_000..8_000))?;
    }
    Ok(())
}
