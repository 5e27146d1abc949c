//! Scenarios in which one replica is slower than its producers. It must harm only itself.

use anyhow::{Result, ensure};

use super::lab::{Bottleneck, Lab, NODES, SETUP_MS_MAX, SLOW_BYTES_PER_SECOND};
use super::load::{Load, Profile, SATURATING, Topic};
use crate::trace::now_ms;

const LEADERS: [usize; 2] = [0, 1];
const SLOW: usize = 2;
/// The orders of replicas in which the slow broker leads nothing.
const ORDERS: &[&[usize]] = &[&[0, 1, SLOW], &[1, 0, SLOW]];

/// Checks that the slow replica has left the ISR, and that it returns after the load has ended.
fn check_isr(lab: &mut Lab, topic: Topic, loads: &[Load]) -> Result<()> {
    ensure!(!lab.is_isr_full(topic)?, "the slow follower is in the ISR");
    for load in loads {
        load.responses().is_stopped = true;
    }
    let start_ms = now_ms();
    while !lab.is_isr_full(topic)? {
        ensure!(
            now_ms() < start_ms + 3 * SETUP_MS_MAX,
            "the slow follower does not return to the ISR"
        );
        lab.run_for(500)?;
    }
    Ok(())
}

/// Producers keep their rate when one follower slows down. With more than 80% of that rate, it
/// would count as equally fast.
pub(super) fn saturating_load(lab: &mut Lab, bottleneck: Bottleneck) -> Result<()> {
    let copies = lab.cluster.random(1..7) as usize;
    let topic = lab.create("orders", &ORDERS.repeat(copies), &[])?;
    lab.limit(bottleneck, &NODES, SLOW_BYTES_PER_SECOND);
    let load = lab.produce(topic, SATURATING);
    lab.run_for(3_000)?;
    let control = lab.measure_rate(&load, 8_000)?;
    let slow_percent = lab.cluster.random(30..70);
    lab.limit(
        bottleneck,
        &[SLOW],
        SLOW_BYTES_PER_SECOND * slow_percent / 100,
    );
    let percent = lab.measure_rate(&load, 20_000)? * 100 / control;
    lab.record("slow_percent", slow_percent);
    lab.record("rate_percent", percent);
    ensure!(percent >= 90, "producers get {percent}% of their rate");
    let report = match bottleneck {
        Bottleneck::Disk => "never catch up at this load: the limit is its disk",
        Bottleneck::Link | Bottleneck::Interface => {
            "never catch up at this load: the limit is the link"
        }
    };
    lab.wait_for(report, 15_000, |lab| {
        LEADERS
            .iter()
            .any(|leader| lab.health_mentions(*leader, report))
    })?;
    check_isr(lab, topic, &[load])
}

/// The load rises in small steps to eight times the rate of one follower.
pub(super) fn rising_load(lab: &mut Lab, bottleneck: Bottleneck) -> Result<()> {
    const FOLLOWER_BYTES_PER_SECOND: u64 = SLOW_BYTES_PER_SECOND / 8;
    let topic = lab.create("orders", &ORDERS[..1], &[])?;
    lab.limit(bottleneck, &[SLOW], FOLLOWER_BYTES_PER_SECOND);
    let mut loads = Vec::new();
    for _ in 0..32 {
        loads.push(lab.produce(topic, Profile::limited_to(FOLLOWER_BYTES_PER_SECOND / 4)));
        lab.run_for(lab.cluster.random(300..700))?;
    }
    lab.run_for(2_000)?;
    for load in &loads {
        let ms = load.take_latency_ms(100);
        lab.record("latency_ms", ms);
        ensure!(ms <= 100, "a write took {ms} ms");
    }
    check_isr(lab, topic, &loads)
}

/// A reassignment adds a replica that has between 40% and 130% of the producers' rate.
pub(super) fn new_replica(lab: &mut Lab, bottleneck: Bottleneck) -> Result<()> {
    let topic = lab.create("orders", &[&[0, 1], &[0, 1]], &[])?;
    lab.fill(topic, 2_000_000, SATURATING.record_bytes)?;
    let load = lab.produce(topic, Profile::limited_to(SLOW_BYTES_PER_SECOND));
    let control = lab.measure_rate(&load, 5_000)?;
    let control_ms = load.take_latency_ms(90);
    let slow_percent = lab.cluster.random(40..130);
    lab.limit(bottleneck, &[SLOW], control * slow_percent / 100);
    lab.reassign(topic, &NODES)?;
    let percent = lab.measure_rate(&load, 20_000)? * 100 / control;
    let ms = load.take_latency_ms(90);
    let copied_percent = lab.log_bytes(SLOW, topic) * 100 / (20 * control);
    lab.record("rate_percent", percent);
    lab.record("latency_ms", ms);
    lab.record("slow_percent", slow_percent);
    lab.record("copied_percent", copied_percent);
    ensure!(percent >= 95, "producers get {percent}% of their rate");
    ensure!(
        ms <= 2 * control_ms,
        "the p90 rose from {control_ms} to {ms} ms"
    );
    ensure!(
        copied_percent >= slow_percent * 7 / 10,
        "the new replica gets {copied_percent}% of the producers' rate, but could store {slow_percent}%"
    );
    Ok(())
}
