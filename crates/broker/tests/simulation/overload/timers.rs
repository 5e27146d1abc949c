//! Scenarios that wait for a broker's timers, which takes no real time here.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use drave_config::Config;

use super::lab::{Lab, NODES, SETUP_MS_MAX};
use super::load::{self, Topic};
use crate::producer::PRODUCE_VERSION;
use crate::trace::now_ms;

const RETENTION_MS: u64 = 10_000;
/// Time for a retention check to start, and for every replica to apply its deletion.
const DELETED_MS_MAX: u64 = 7_000;

/// Writes one record to partition 0, whose leader is node 0. Returns its offset.
fn write(lab: &mut Lab, topic: Topic, timestamp: u64) -> Result<i64> {
    let request = load::request((topic.name, 0), 1, timestamp);
    let [response] = lab.call(0, PRODUCE_VERSION, request)?;
    let response = response.context("no response")?;
    let response = &response.responses[0].partition_responses[0];
    ensure!(response.error_code == 0, "{response:?}");
    Ok(response.base_offset)
}

fn all_start_at(lab: &Lab, topic: Topic, offset: i64) -> bool {
    let start = |node| lab.cluster.broker(node)?.log_start_offset(topic.name, 0);
    NODES.into_iter().all(|node| start(node) == Some(offset))
}

/// Runs until `end_ms`, and fails if the log start offset of any replica differs from `offset`.
fn keeps(lab: &mut Lab, topic: Topic, offset: i64, end_ms: u64) -> Result<()> {
    lab.during(end_ms - now_ms(), |lab| {
        let is_kept = all_start_at(lab, topic, offset);
        ensure!(is_kept, "offset {offset} is deleted too early");
        Ok(())
    })
}

fn create_expiring(lab: &mut Lab) -> Result<Topic> {
    let retention_ms = RETENTION_MS.to_string();
    let topic = lab.create("aged", &[&NODES], &[("retention.ms", &retention_ms)])?;
    lab.wait_for("all replicas", SETUP_MS_MAX, |lab| {
        all_start_at(lab, topic, 0)
    })?;
    Ok(topic)
}

/// Each record is kept for the retention time, and is deleted soon after it.
pub(super) fn retention_time(lab: &mut Lab) -> Result<()> {
    let topic = create_expiring(lab)?;
    for offset in 0..2 {
        let written_ms = now_ms();
        ensure!(write(lab, topic, written_ms)? == offset);
        keeps(lab, topic, offset, written_ms + RETENTION_MS - 100)?;
        lab.wait_for("the deletion", DELETED_MS_MAX, |lab| {
            all_start_at(lab, topic, offset + 1)
        })?;
    }
    Ok(())
}

/// Under steady writes, each record stays for the retention time and at most a step longer.
pub(super) fn retention_steps(lab: &mut Lab) -> Result<()> {
    const STEP_MS: u64 = RETENTION_MS / 4;
    (lab.cluster.retention_check_ms).store(200, Ordering::Relaxed);
    let topic = create_expiring(lab)?;
    let (mut times, mut starts, end_ms) = (Vec::new(), vec![0], now_ms() + 3 * RETENTION_MS);
    while now_ms() < end_ms {
        times.push(now_ms());
        write(lab, topic, now_ms())?;
        lab.run_for(lab.cluster.random(10..300))?;
        let leader = lab.cluster.broker(0).context("no broker")?;
        let start = leader
            .log_start_offset(topic.name, 0)
            .context("no replica")? as usize;
        let is_expired = |time: &u64| now_ms() >= time + RETENTION_MS;
        ensure!(
            times[..start].iter().all(is_expired),
            "offset {} is deleted too early",
            start - 1
        );
        ensure!(
            !is_expired(&(times[start] + STEP_MS + 1_000)),
            "offset {start} is deleted too late"
        );
        starts.push(start);
    }
    starts.dedup();
    ensure!(
        starts.len() as u64 <= 1 + 2 * RETENTION_MS / STEP_MS,
        "too many steps: {starts:?}"
    );
    Ok(())
}

/// A backfill writes records with old timestamps. They stay until the next retention check, so that
/// consumers have time to read them.
pub(super) fn backfill(lab: &mut Lab) -> Result<()> {
    let interval_ms = Config::default().log_retention_check_interval_ms;
    (lab.cluster.retention_check_ms).store(interval_ms, Ordering::Relaxed);
    let topic = create_expiring(lab)?;
    lab.run_for(RETENTION_MS)?;
    ensure!(write(lab, topic, 1)? == 0);
    keeps(lab, topic, 0, now_ms() + 15_000)?;
    lab.wait_for("the deletion", interval_ms + DELETED_MS_MAX, |lab| {
        all_start_at(lab, topic, 1)
    })?;
    Ok(())
}
