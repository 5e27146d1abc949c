//! Mirrors with many partitions, a slow link to the source, or calls that exceed their timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Error, Result, ensure};
use bytes::Bytes;
use drave_api::mirror::{Action, Description, FindingKind};
use drave_client::Dial;
use drave_metadata::peer_calls::Service;
use drave_metadata::state::mirrors::{Credentials, Phase, Settings};
use drave_mirror::Mirroring;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::calls::{self, Fault};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::model::{GROUP, Scenario};
use super::requests::{POLL, act, wait_for};
use super::source::{self, BOOTSTRAP};
use super::source_log::SourceLog;
use crate::client::Client;
use crate::cluster::{LEDGER, TRIMMED, read_frame, write_frame};
use crate::nodes::Shape;
use crate::run::Run;
use crate::seeds::assert_range_passes;
use crate::trace::{self, now_ms};

pub(crate) const SEED_BASE: u64 = 16_000_000;
const SPAN: u64 = 1_000;
const SHAPE: Shape = Shape {
    nodes: 3,
    sync_ms: 3,
    think_ms: 0,
    latency_ms: 1,
    fault_pause_ms: 0,
};
const RUN_MS_MAX: u64 = 180_000;
/// The log start offset of each source partition, and the committed offset of the group.
const START: i64 = 1_000;
/// The responses that a connection can have in flight.
const IN_FLIGHT_MAX: usize = 64;

/// The properties of each connection to the source.
#[derive(Clone, Copy)]
struct Link {
    round_trip_ms: u64,
    bytes_per_second: u64,
}

const FAST: Link = Link {
    round_trip_ms: 0,
    bytes_per_second: u64::MAX,
};

#[test]
fn a_leader_previews_many_partitions_in_several_calls() {
    assert_range_passes(SEED_BASE, SPAN, 1);
}

#[test]
fn lookups_in_a_distant_source_share_round_trips() {
    assert_range_passes(SEED_BASE + SPAN, SPAN, 1);
}

#[test]
fn a_mirror_catches_up_on_a_link_too_slow_for_a_full_response() {
    assert_range_passes(SEED_BASE + 2 * SPAN, SPAN, 1);
}

#[test]
fn a_failed_preview_call_does_not_skip_the_later_partitions() {
    assert_range_passes(SEED_BASE + 3 * SPAN, SPAN, 1);
}

#[test]
fn a_failover_does_not_wait_for_an_unavailable_coordinator() {
    assert_range_passes(SEED_BASE + 4 * SPAN, SPAN, 1);
}

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let mut run = Run::with_shape(seed, SHAPE, &mut StdRng::seed_from_u64(seed));
    run.cluster.faults_ended.store(true, Ordering::Relaxed);
    let scenario = Scenario::new(run.cluster.clone(), 0);
    let result = match (seed - SEED_BASE) / SPAN {
        0 => drive(&mut run, slow_previews(scenario.clone())),
        1 => drive(&mut run, distant_lookups(scenario.clone())),
        2 => drive(&mut run, slow_link(scenario.clone())),
        3 => drive(&mut run, failed_previews(scenario.clone())),
        _ => drive(&mut run, silent_coordinators(scenario.clone())),
    };
    let (hash, ended_ms) = (trace::hash(), now_ms());
    let summary = format!("seed {seed} trace {hash:016x} ended_ms {ended_ms}");
    (summary, result.err().map(|error| format!("{error:#}")))
}

fn drive(run: &mut Run<'_>, work: impl Future<Output = Result<()>> + 'static) -> Result<()> {
    let finished = run.spawn("operator", work);
    loop {
        run.run_for(100).map_err(Error::msg)?;
        if let Some(result) = finished.take() {
            return result;
        }
        ensure!(
            now_ms() < RUN_MS_MAX,
            "the mirror is not ready after {RUN_MS_MAX} ms"
        );
    }
}

/// The previews of one leader may take longer than the timeout of one call. Simulated reads take
/// no time, so each call is delayed instead, and the duration of a check shows the number of calls.
async fn slow_previews(scenario: Arc<Scenario>) -> Result<()> {
    /// One call fits in the timeout of 8 s, and two calls exceed it.
    const CALL_MS: u64 = 5_000;
    // At least one of the three brokers leads more than 64 partitions.
    let topics = [LEDGER, TRIMMED.0];
    fill(&scenario, &topics, 100, 1);
    let client = &mut mirror_until_ready(&scenario, &topics, FAST).await?;
    calls::inject(|service| {
        let delay = Fault::DelayResponse(Duration::from_millis(CALL_MS));
        (service == Service::MirrorPreview as u8).then_some(delay)
    });
    let ms = time_next_check(client).await?;
    ensure!(
        ms >= 2 * CALL_MS,
        "the check took only {ms} ms, so each leader previewed all its partitions in one call"
    );
    Ok(())
}

/// Every call exceeds its timeout of 8 s, so the duration of a check shows the number of calls.
async fn failed_previews(scenario: Arc<Scenario>) -> Result<()> {
    let topics = [LEDGER, TRIMMED.0];
    fill(&scenario, &topics, 100, 1);
    let client = &mut mirror_until_ready(&scenario, &topics, FAST).await?;
    calls::inject(|service| {
        let delay = Fault::DelayResponse(Duration::from_secs(9));
        (service == Service::MirrorPreview as u8).then_some(delay)
    });
    let (ms, mirror) = next_check(client).await?;
    ensure!(!is_ready(&mirror), "ready without previews");
    ensure!(
        ms >= 16_000,
        "the check ended after {ms} ms, at the first failed call"
    );
    Ok(())
}

/// The promotion completes during the outage, and the offsets are raised after it.
async fn silent_coordinators(scenario: Arc<Scenario>) -> Result<()> {
    const OUTAGE_MS: u64 = 30_000;
    fill(&scenario, &[LEDGER], 3, 1);
    let client = &mut mirror_until_ready(&scenario, &[LEDGER], FAST).await?;
    let (returns_ms, last_call_ms) = (now_ms() + OUTAGE_MS, Arc::new(AtomicU64::new(0)));
    let called = Arc::clone(&last_call_ms);
    calls::inject(move |service| {
        if service != Service::MirrorRaiseOffsets as u8 {
            return None;
        }
        called.store(now_ms(), Ordering::Relaxed);
        (now_ms() < returns_ms).then_some(Fault::Delay(Duration::from_secs(600)))
    });
    let topics = vec![LEDGER.to_owned()];
    act(client, &Action::PromoteNow { topics }).await?;
    let is_promoted = |it: Description| (it.topics[0].phase == Phase::Promoted).then_some(());
    wait_for(client, is_promoted).await?;
    ensure!(now_ms() < returns_ms, "the promotion has waited");

    sleep(Duration::from_millis(returns_ms + 30_000 - now_ms())).await;
    let late_ms = last_call_ms.load(Ordering::Relaxed).checked_sub(returns_ms);
    ensure!(
        late_ms.is_some_and(|it| it < 15_000),
        "the last raise was {late_ms:?} ms after the outage"
    );
    Ok(())
}

/// A check looks up each partition whose log starts earlier in the source than in the copy.
async fn distant_lookups(scenario: Arc<Scenario>) -> Result<()> {
    const PARTITIONS: i32 = 96;
    let link = Link {
        round_trip_ms: 200,
        ..FAST
    };
    fill(&scenario, &[LEDGER], PARTITIONS, 1);
    let client = &mut mirror_until_ready(&scenario, &[LEDGER], link).await?;
    let broker = &scenario.cluster.brokers()[0];
    for index in 0..PARTITIONS {
        let start = broker.log_start_offset(LEDGER, index);
        ensure!(start == Some(START), "copy {index} starts at {start:?}");
        scenario
            .model()
            .logs
            .get_mut(&(LEDGER, index))
            .unwrap()
            .start = 0;
    }
    let ms = time_next_check(client).await?;
    let round_trips = ms / link.round_trip_ms;
    ensure!(
        round_trips < PARTITIONS as u64 / 2,
        "the check of {PARTITIONS} partitions took {round_trips} round trips"
    );
    Ok(())
}

/// A full Fetch response of 16 KiB needs 41 s, which exceeds the fetch timeout of 30 s.
async fn slow_link(scenario: Arc<Scenario>) -> Result<()> {
    let link = Link {
        bytes_per_second: 400,
        ..FAST
    };
    fill(&scenario, &[LEDGER], 1, 20_000);
    scenario.model().fills_responses = true;
    mirror_until_ready(&scenario, &[LEDGER], link).await?;
    Ok(())
}

/// Replaces the partitions of `topics`. Each new partition has at least `bytes` of unread records.
fn fill(scenario: &Scenario, topics: &[&'static str], partitions: i32, bytes: usize) {
    let mut model = scenario.model();
    model.logs.retain(|place, _| !topics.contains(&place.0));
    for &topic in topics {
        for index in 0..partitions {
            let mut log = SourceLog::starting_at(START);
            while log.read(START, usize::MAX).len() < bytes {
                log.produce(&scenario.cluster, 0, false, true);
            }
            model.logs.insert((topic, index), log);
        }
    }
}

/// Creates the mirror, and waits until its topics can be promoted. Returns the operator's client.
async fn mirror_until_ready(
    scenario: &Arc<Scenario>,
    topics: &[&str],
    link: Link,
) -> Result<Client> {
    Mirroring::simulate_source(dial(scenario.clone(), link));
    let cluster = &scenario.cluster;
    let is_in_sync = |node| cluster.broker(node).is_some_and(|it| it.reports_in_sync());
    while !(0..SHAPE.nodes).all(is_in_sync) {
        sleep(POLL).await;
    }
    let mut client = Client::new(cluster);
    client.request_timeout = Some(Duration::from_secs(10));
    let create = Action::Create {
        settings: Settings {
            bootstrap: BOOTSTRAP.to_owned(),
            topics: topics.join("|"),
            groups: GROUP.to_owned(),
            ..Settings::default()
        },
        credentials: Credentials::default(),
        url: None,
    };
    act(&mut client, &create).await?;
    wait_for(&mut client, |mirror| {
        (mirror.topics.len() == topics.len() && is_ready(&mirror)).then_some(())
    })
    .await?;
    Ok(client)
}

fn is_ready(mirror: &Description) -> bool {
    let readiness = &mirror.readiness;
    readiness.checked_ms_ago.is_some()
        && readiness
            .findings
            .iter()
            .all(|it| it.kind == FindingKind::Warning)
}

/// Returns the duration of the next readiness check, which must find no obstacle.
async fn time_next_check(client: &mut Client) -> Result<u64> {
    let (ms, mirror) = next_check(client).await?;
    ensure!(is_ready(&mirror), "not ready: {:?}", mirror.readiness);
    Ok(ms)
}

/// Returns the duration and the result of the next readiness check.
async fn next_check(client: &mut Client) -> Result<(u64, Description)> {
    // The margin exceeds the latency of a description.
    let after_ms = now_ms() + 100;
    wait_for(client, |mirror| {
        let ms = mirror.readiness.checked_ms_ago?;
        (now_ms() > after_ms + ms).then_some((ms, mirror))
    })
    .await
}

fn dial(scenario: Arc<Scenario>, link: Link) -> Dial {
    let direct = source::dial(scenario);
    Arc::new(move |address| {
        let (client, near_end) = tokio::io::duplex(1 << 16);
        tokio::spawn(relay(link, near_end, direct(address)?));
        Ok(client)
    })
}

/// Delays the responses of one connection. Pipelined requests share their round trip.
async fn relay(link: Link, client: DuplexStream, server: DuplexStream) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let (sent, mut in_flight) = mpsc::channel::<(u64, Bytes)>(IN_FLIGHT_MAX);
    let send = async {
        while let Ok(frame) = read_frame(&mut from_server).await {
            let due_ms = now_ms() + link.round_trip_ms;
            if sent.send((due_ms, frame)).await.is_err() {
                return;
            }
        }
    };
    let deliver = async {
        while let Some((due_ms, frame)) = in_flight.recv().await {
            let transfer_ms = frame.len() as u64 * 1_000 / link.bytes_per_second;
            let wait_ms = due_ms.saturating_sub(now_ms()) + transfer_ms;
            sleep(Duration::from_millis(wait_ms)).await;
            if write_frame(&mut to_client, &frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        () = send => {}
        () = deliver => {}
    }
}
