//! The operator, and the consumers and producers that move to the promoted topics.

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use drave_admin::operate::cutover::promotion::{Mode, Refused};
use drave_api::mirror::{Action, Description, TopicStatus};
use drave_metadata::state::mirrors::{Credentials, Phase, Settings};
use futures_util::future::{try_join, try_join_all};
use kafka_protocol::ResponseError;
use tokio::time::sleep;

use super::account;
use super::application::{INVOICES, ORDERS};
use super::checker::check_committed;
use super::commands::Command;
use super::model::{GROUP, PLACES, Scenario, TOPICS, places};
use super::requests::{POLL, act, wait_for};
use super::source::BOOTSTRAP;
use crate::client::{Client, To, metadata_request};
use crate::cluster::{EXPIRING, TRIMMED, TopicPartition};
use crate::consumer;
use crate::producer::{Outgoing, Producer};

const NEW_RECORDS: u64 = 6;

/// Returns one producer for each promotion. Their producer ids collide with ids in the source.
pub(super) async fn prepare(scenario: Arc<Scenario>) -> Result<[Producer; 2]> {
    let client = &mut Client::new(&scenario.cluster);
    let producers = [
        Producer::init(client, None).await?,
        Producer::init(client, None).await?,
    ];
    while !scenario
        .cluster
        .brokers()
        .iter()
        .all(|it| it.reports_in_sync())
    {
        sleep(POLL).await;
    }
    scenario.fill(producers.each_ref().map(|it| it.id));
    Ok(producers)
}

/// Creates the mirror, and waits until it has copied the source's current records. In one
/// partition, the source deletes records before the mirror has copied them.
pub(super) async fn create(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let withheld = scenario.withhold();
    let ends: Vec<_> = scenario
        .model()
        .logs
        .iter()
        .map(|(place, log)| (*place, log.end))
        .collect();
    let settings = Settings {
        bootstrap: BOOTSTRAP.to_owned(),
        ..Settings::default()
    };
    act(
        client,
        &Action::Create {
            settings,
            credentials: Credentials::default(),
            url: None,
        },
    )
    .await?;
    wait_until_copied(client, TRIMMED, withheld).await?;
    scenario.overtake();
    wait_for(client, |mirror| {
        let copied = &scenario.model().copied;
        let has_all = ends
            .iter()
            .all(|(place, end)| copied.get(place) >= Some(end));
        (has_all && mirror.topics.len() == TOPICS.len() + [ORDERS, INVOICES].len()).then_some(())
    })
    .await
}

/// Checks that a caught-up mirror stops if the source deletes records that are not copied yet. Then
/// resyncs that partition and one other.
pub(super) async fn resync(scenario: Arc<Scenario>) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let copy = |mirror| {
        topic_of(mirror, TRIMMED)?
            .state
            .copies
            .get(&TRIMMED.1)
            .cloned()
    };
    let before = wait_for(client, |it| copy(it).filter(|it| !it.is_first)).await?;
    ensure!(
        before.restarts > 0,
        "the restart of the first copy is not reported"
    );
    wait_until_copied(client, TRIMMED, scenario.withhold()).await?;
    scenario.overtake();
    let after = wait_for(client, |it| {
        copy(it).filter(|it| it.stop.is_some() || it.restarts > before.restarts)
    })
    .await?;
    ensure!(
        after.stop.is_some(),
        "a copy that had caught up was discarded"
    );
    for place in [
        TRIMMED,
        PLACES[scenario.cluster.random(0..PLACES.len() as u64) as usize],
    ] {
        resync_partition(client, place).await;
        let end = scenario.model().logs[&place].end;
        wait_until_copied(client, place, end + 1).await?;
    }
    Ok(())
}

pub(super) async fn resync_partition(client: &mut Client, place: TopicPartition) {
    let action = Action::Resync {
        topic: place.0.to_owned(),
        partitions: vec![place.1],
    };
    // The resync is rejected while the source is down.
    while act(client, &action).await.is_err() {
        sleep(POLL).await;
    }
}

fn topic_of(mirror: Description, place: TopicPartition) -> Option<TopicStatus> {
    mirror.topics.into_iter().find(|it| it.name == place.0)
}

async fn wait_until_copied(client: &mut Client, place: TopicPartition, end: i64) -> Result<()> {
    wait_for(client, |it| {
        (topic_of(it, place)?.partitions[place.1 as usize]
            .as_ref()?
            .end_offset
            >= end)
            .then_some(())
    })
    .await
}

/// Checks that a planned promotion is refused while the source is being written to.
pub(super) async fn promote_early(scenario: Arc<Scenario>) -> Result<()> {
    let command = Command::new(&scenario, &scenario.planned);
    loop {
        match command.promote(Mode::Planned).await {
            Ok(_) => bail!("topics with active producers were promoted"),
            Err(error) if error.is::<Refused>() => return Ok(()),
            Err(_) => sleep(POLL).await,
        }
    }
}

/// Stops the source's clients, and repeats a planned promotion until it is accepted.
pub(super) async fn promote(scenario: Arc<Scenario>, producer: Producer) -> Result<()> {
    scenario.model().is_drained = true;
    let promotion = async {
        let command = Command::new(&scenario, &scenario.planned);
        while let Err(error) = command.promote(Mode::Planned).await {
            if error.to_string().contains("unread records") {
                let mut model = scenario.model();
                let log = model.logs.get_mut(&EXPIRING).unwrap();
                log.group_offset = log.stable();
            }
        }
        Ok(())
    };
    try_join(
        promotion,
        move_clients(&scenario, &scenario.planned, &producer),
    )
    .await
    .map(drop)
}

/// Promotes the remaining topics, while the source is lost or still being written to.
pub(super) async fn promote_now(scenario: Arc<Scenario>, producer: Producer) -> Result<()> {
    let cluster = &scenario.cluster;
    sleep(cluster.random_ms(0, 1_000)).await;
    if cluster.random(0..2) == 0 {
        scenario.model().down_until_ms = u64::MAX;
    }
    let promotion = async {
        let command = Command::new(&scenario, &scenario.forced);
        loop {
            if let Ok(Some(printed)) = command.promote(Mode::Now).await {
                return account::check_forced(&scenario, &printed);
            }
        }
    };
    try_join(
        promotion,
        move_clients(&scenario, &scenario.forced, &producer),
    )
    .await
    .map(drop)
}

/// Moves producers to the promoted topics during the promotion, and consumers after it.
async fn move_clients(scenario: &Scenario, topics: &[&str], producer: &Producer) -> Result<()> {
    let producers = places(topics)
        .into_iter()
        .map(|place| produce(scenario, place, producer.clone()));
    let consumers = async {
        wait_for(&mut Client::new(&scenario.cluster), |mirror| {
            let topic = mirror.topics.iter().find(|it| it.name == topics[0])?;
            (topic.phase == Phase::Promoted).then_some(())
        })
        .await?;
        try_join_all(
            places(topics)
                .into_iter()
                .map(|place| resume(scenario, place)),
        )
        .await
    };
    try_join(try_join_all(producers), consumers).await.map(drop)
}

async fn produce(scenario: &Scenario, place: TopicPartition, mut producer: Producer) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    for id in 0..NEW_RECORDS {
        let records = [Outgoing {
            id,
            key: format!("new{id}").into(),
            value: Some(vec![b'n'; 700]),
        }];
        let offset = loop {
            sleep(scenario.cluster.random_ms(0, 200)).await;
            producer.sequences.insert(place, id as i32);
            match producer.send(client, place, &records, None).await {
                Ok(Some(offset)) => break offset,
                // The topic is still a mirror.
                Err(ResponseError::PolicyViolation) if id == 0 => {}
                other => bail!("a new producer got {other:?} for record {id} of {place:?}"),
            }
        };
        scenario
            .model()
            .produced
            .entry(place)
            .or_default()
            .push((offset, id));
    }
    Ok(())
}

/// Reads the imported records from the group's offset on.
async fn resume(scenario: &Scenario, place: TopicPartition) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let from = committed_offset(client, GROUP, place).await?;
    let end = scenario.model().import_ends[&place];
    let in_source = scenario.model().logs[&place].group_offset;
    // After a forced promotion, the offset can be older, missing, or raised to the log start.
    let is_forced = scenario.forced.contains(&place.0);
    let highest = in_source.max(scenario.model().logs[&place].start);
    ensure!(
        from <= end && (from == in_source || (is_forced && from <= highest)),
        "the group resumes {place:?} at {from} instead of {in_source}, and the copy ends at {end}"
    );
    let (mut offset, mut records) = (from, Vec::new());
    while offset < end {
        let fetched = consumer::fetch(client, place, offset).await;
        let is_raised = is_forced && from >= 0;
        let may_be_deleted =
            place == EXPIRING || (!is_raised && offset < scenario.model().logs[&place].start);
        let fetched = match fetched {
            Ok(fetched) => fetched,
            Err(ResponseError::OffsetOutOfRange) if may_be_deleted => return Ok(()),
            Err(error) => bail!("a consumer of {place:?} got {error} at offset {offset}"),
        };
        records.extend(fetched.records);
        offset = fetched.next_offset;
    }
    check_committed(
        &scenario.model().logs[&place],
        place,
        &records,
        from..end,
        end..end,
        end,
    )
    .map_err(|error| error.context(format!("a consumer of {place:?}")))
}

/// Fetches a stable offset. A leader epoch above the partition's would hang a Java consumer.
pub(super) async fn committed_offset(
    client: &mut Client,
    group: &str,
    place: TopicPartition,
) -> Result<i64> {
    let committed = consumer::fetch_offset(client, group, place).await?;
    let request = metadata_request(place.0).with_allow_auto_topic_creation(false);
    let metadata = client.request(To::Any, 9, &request, |it| it.topics[0].error_code);
    let epoch = metadata.await.into_result()?.topics[0].partitions[place.1 as usize].leader_epoch;
    ensure!(
        (-1..=epoch).contains(&committed.committed_leader_epoch),
        "the committed leader epoch of {place:?} is {}, and the partition's is {epoch}",
        committed.committed_leader_epoch
    );
    Ok(committed.committed_offset)
}
