//! Scenarios in which a broker or one of its replicas has fallen behind unnoticed.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{ListOffsetsRequest, MetadataRequest, OffsetForLeaderEpochRequest};

use super::lab::{Lab, NODES, SETUP_MS_MAX};
use super::load::{LIGHT, Topic};
use crate::admin::delete_records_request;
use crate::client::{metadata_request, topic_name};

/// Longer than the interval at which a leader repeats an unacknowledged commit notice.
const PARK_AFTER_MS: u64 = 3_000;
const PARKED_MS_MAX: u64 = 16_000;

/// Returns a topic's error codes in two responses, or `None` if the broker closes the connection.
fn topic_errors(lab: &mut Lab, node: usize, topic: &'static str) -> Result<[Option<i16>; 2]> {
    let request = metadata_request(topic).with_allow_auto_topic_creation(false);
    let responses = lab.call(node, 9, request)?;
    Ok(responses.map(|it| Some(it?.topics[0].error_code)))
}

/// Returns the error code of a request for the latest offset of partition 0.
fn list_offsets_error(lab: &mut Lab, node: usize, topic: Topic) -> Result<i16> {
    let latest = ListOffsetsPartition::default().with_timestamp(-1);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(topic.name))
        .with_partitions(vec![latest]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let [response] = lab.call(node, 5, request)?;
    let response = response.context("no response")?;
    Ok(response.topics[0].partitions[0].error_code)
}

/// Returns the error code of a request for the end of the first epoch of partition 0.
fn epoch_end_error(lab: &mut Lab, node: usize, topic: Topic) -> Result<i16> {
    let topic = OffsetForLeaderTopic::default()
        .with_topic(topic_name(topic.name))
        .with_partitions(vec![OffsetForLeaderPartition::default()]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let [response] = lab.call(node, 3, request)?;
    let response = response.context("no response")?;
    Ok(response.topics[0].partitions[0].error_code)
}

/// Returns the error code of a request to delete the records of partition 0 before `offset`.
fn deletion_error(lab: &mut Lab, node: usize, topic: Topic, offset: i64) -> Result<i16> {
    let [response] = lab.call(node, 2, delete_records_request((topic.name, 0), offset))?;
    let response = response.context("no response")?;
    Ok(response.topics[0].partitions[0].error_code)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    HungDisk,
    NoLinkToController,
}

/// A broker that receives no metadata changes sends clients to another broker.
pub(super) fn frozen_metadata(lab: &mut Lab, cause: Cause) -> Result<()> {
    let topic = lab.create("old", &[&NODES], &[])?;
    let controller = lab.controller()?;
    let [stale, other] = [1, 2].map(|it| (controller + it) % NODES.len());
    lab.produce(topic, LIGHT);
    match cause {
        Cause::HungDisk => lab.set_hung(stale, true),
        Cause::NoLinkToController => lab.links.cut(stale, controller),
    }
    lab.run_for(10_000)?;
    lab.create("new", &[&[controller, other]], &[])?;
    let errors = topic_errors(lab, stale, "new")?;
    let expected = [Some(ResponseError::LeaderNotAvailable.code()), None];
    ensure!(
        errors == expected,
        "the stale broker responds with {errors:?}"
    );
    let by_id = MetadataRequestTopic::default()
        .with_name(None)
        .with_topic_id(uuid::Uuid::from_u128(7));
    let request = MetadataRequest::default().with_topics(Some(vec![by_id]));
    let [response] = lab.call(stale, 12, request)?;
    ensure!(response.map(|it| it.topics[0].error_code) == expected[0]);
    ensure!(topic_errors(lab, other, "new")? == [Some(0); 2]);
    lab.set_hung(stale, false);
    lab.links.clear_faults();
    lab.run_for(match cause {
        Cause::HungDisk => 12_000,
        // A handshake that began during the fault must not delay the next one.
        Cause::NoLinkToController => 4_000,
    })?;
    ensure!(topic_errors(lab, stale, "new")? == [Some(0); 2]);
    Ok(())
}

/// A leader that has just lost its links cannot know whether it has been replaced.
pub(super) fn unconfirmed_leader(lab: &mut Lab) -> Result<()> {
    let topic = lab.create("orders", &[&NODES], &[])?;
    ensure!(list_offsets_error(lab, 0, topic)? == 0);
    lab.links.cut(0, 1);
    ensure!(list_offsets_error(lab, 0, topic)? == 0);
    let delete_all: fn(&mut Lab, usize, Topic) -> Result<i16> =
        |lab, node, topic| deletion_error(lab, node, topic, -1);
    let delete_beyond_end = |lab: &mut Lab, node, topic| deletion_error(lab, node, topic, 1);
    for (error_of, confirmed_error) in [
        (delete_all, 0),
        (delete_beyond_end, ResponseError::OffsetOutOfRange.code()),
        (list_offsets_error, 0),
        (epoch_end_error, 0),
    ] {
        lab.links.cut(0, 1);
        lab.links.cut(0, 2);
        let error = error_of(lab, 0, topic)?;
        ensure!(
            error == ResponseError::NotLeaderOrFollower.code(),
            "a leader without a majority responds with {error}"
        );
        lab.links.clear_faults();
        lab.wait_for("the leader", SETUP_MS_MAX, |lab| {
            error_of(lab, 0, topic).is_ok_and(|it| it == confirmed_error)
        })?;
    }
    Ok(())
}

/// Neither a hung follower nor a lag monitor keeps the other replicas from being parked. The
/// follower catches up as soon as its disk works again.
pub(super) fn parking_beside_a_hung_follower(lab: &mut Lab) -> Result<()> {
    (lab.cluster.park_after_ms).store(PARK_AFTER_MS, Ordering::Relaxed);
    let idle = lab.create("idle", &[&NODES], &[])?;
    let busy = lab.create("busy", &[&NODES], &[])?;
    let wait_until_parked = |lab: &mut Lab| {
        for _ in 0..PARKED_MS_MAX / 2_000 {
            lab.run_for(2_000)?;
            ensure!(list_offsets_error(lab, 0, idle)? == 0);
            let mut brokers = [0, 1].into_iter().filter_map(|it| lab.cluster.broker(it));
            if brokers.all(|broker| broker.is_parked(idle.name, 0)) {
                return Ok(());
            }
        }
        anyhow::bail!("an idle replica is not parked")
    };
    wait_until_parked(lab)?;
    lab.set_hung(2, true);
    lab.fill(busy, 1, 1)?;
    lab.run_for(9_000)?;
    lab.fill(idle, 200_000, 14_000)?;
    wait_until_parked(lab)?;
    lab.set_hung(2, false);
    lab.wait_for("the follower to catch up", 5_000, |lab| {
        let end = |node| {
            Some(
                lab.cluster
                    .broker(node)?
                    .replica(idle.name, 0)
                    .ok()?
                    .high_watermark,
            )
        };
        end(2) == end(0)
    })?;
    Ok(())
}

/// After a failure, a partition holds its election ahead of hundreds of parked ones as soon as a
/// client waits for it, also at a broker without a replica.
pub(super) fn wanted_election(lab: &mut Lab) -> Result<()> {
    const IDLE: usize = 160;
    lab.cluster.park_after_ms.store(500, Ordering::Relaxed);
    let idle = ["idle", "unused"].map(|name| lab.create(name, &[&NODES[..]; IDLE], &[]));
    let idle: Vec<Topic> = idle.into_iter().collect::<Result<_>>()?;
    let wanted = lab.create("wanted", &[&NODES], &[])?;
    lab.wait_for("parked replicas", PARKED_MS_MAX, |lab| {
        let mut brokers = NODES.iter().filter_map(|it| lab.cluster.broker(*it));
        brokers.all(|broker| broker.is_parked(wanted.name, 0))
    })?;
    lab.set_sync_ms(&NODES, 400, 400);
    lab.kill(0);
    let has_moved = |lab: &Lab, place| lab.leader(place) != Some(0);
    for _ in 0..100 {
        if has_moved(lab, (wanted.name, 0)) {
            let places = idle.iter().flat_map(|topic| topic.places());
            let ahead = places.filter(|place| has_moved(lab, *place)).count();
            lab.record("elections_ahead", ahead as u64);
            ensure!(ahead < IDLE, "{ahead} idle partitions were elected first");
            return Ok(());
        }
        topic_errors(lab, 3, wanted.name)?;
        lab.run_for(100)?;
    }
    anyhow::bail!("the partition has no leader")
}
