//! Pauses, resets and resumes share groups. A drained group must acquire nothing, and must continue
//! at the target.
//!
//! Each round has a new group, because a timed-out resume could end the group's next pause. In the
//! rounds before the other faults, the pause reaches the partition leader late.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_api::upgrade_fields::group_pause::{self, PauseStatus};
use drave_client::str_bytes;
use drave_metadata::state::group_configs::PAUSED;
use futures_util::future::{join, join3};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, GroupId, ShareGroupDescribeRequest, ShareGroupHeartbeatRequest,
};
use tokio::time::sleep;
use tracing::info;

use crate::admin::{self, GROUP_RESOURCE};
use crate::client::{Client, To, topic_name};
use crate::cluster::{Cluster, TopicPartition};
use crate::nodes::name;
use crate::producer::{Outgoing, Producer};
use crate::run::create_topic;
use crate::share_session::{ACCEPT, RELEASE, ShareSession};

const JOBS: &str = "jobs";
/// One for each broker. A stale leader must be neither the controller nor the coordinator.
const PARTITIONS: i32 = 3;
/// The records of each partition. The last one is never accepted, so a fetch can always acquire.
const RECORDS: u64 = 8;
const STALE_ROUNDS: i32 = 2 * PARTITIONS;
/// Shorter than the peer timeout, so that no leadership moves.
const METADATA_DELAY: Duration = Duration::from_millis(800);
const POLL: Duration = Duration::from_millis(50);

/// Writes the records, and runs the rounds with a stale leader.
pub(super) async fn prepare(cluster: &Arc<Cluster>) {
    create_topic(cluster, (JOBS, PARTITIONS, &[])).await;
    let mut client = Client::new(cluster);
    let mut producer = Producer::init(&mut client, None).await.unwrap();
    for id in 0..PARTITIONS as u64 * RECORDS {
        let (place, records) = (
            (JOBS, id as i32 % PARTITIONS),
            [Outgoing::keyed_by_id(id as _, None)],
        );
        producer
            .send(&mut client, place, &records, None)
            .await
            .unwrap();
    }
    for number in 0..STALE_ROUNDS {
        run_round(cluster, number).await;
    }
}

/// Runs rounds until the faults have ended.
pub(super) async fn operate(cluster: &Arc<Cluster>) {
    for number in (STALE_ROUNDS..).take_while(|_| !cluster.faults_ended.load(Ordering::Relaxed)) {
        run_round(cluster, number).await;
    }
}

async fn run_round(cluster: &Arc<Cluster>, number: i32) {
    let round = Round {
        cluster: cluster.clone(),
        group: format!("share-{number}"),
        place: (JOBS, number % PARTITIONS),
        target: cluster.random(0..RECORDS) as i64,
        has_stale_leader: number < STALE_ROUNDS,
        step: Cell::new(Step::Starting),
    };
    round
        .configure("share.auto.offset.reset", Some("earliest"))
        .await;
    round.join_group().await;
    join(round.consume(), round.operate()).await;
}

#[derive(Clone, Copy, PartialEq)]
enum Step {
    Starting,
    Running,
    Drained,
    Resuming,
    Done,
}

struct Round {
    cluster: Arc<Cluster>,
    group: String,
    place: TopicPartition,
    target: i64,
    has_stale_leader: bool,
    step: Cell<Step>,
}

impl Round {
    fn client(&self) -> Client {
        Client::new(&self.cluster)
    }

    fn id(&self) -> GroupId {
        GroupId(str_bytes(&self.group))
    }

    fn coordinator(&self) -> To {
        To::GroupCoordinator(self.group.clone())
    }

    async fn configure(&self, config: &str, value: Option<&str>) {
        let request = admin::alter_request((GROUP_RESOURCE, &self.group), &[(config, value)]);
        admin::until_accepted(&mut self.client(), 1, &request, admin::alter_code).await;
    }

    async fn join_group(&self) {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(self.id())
            .with_member_id(str_bytes("member"))
            .with_subscribed_topic_names(Some(vec![topic_name(JOBS)]));
        let mut client = self.client();
        let reply = client.request(self.coordinator(), 1, &request, |it| it.error_code);
        assert_eq!(reply.await.error, None);
    }

    async fn consume(&self) {
        let (group, target) = (&self.group, self.target);
        let mut session = ShareSession::new(self.client(), group, "member", self.place).await;
        // A fetch without a response may have acquired the target.
        let mut is_first_known = true;
        while self.step.get() != Step::Done {
            sleep(self.cluster.random_ms(20, 200)).await;
            let before = self.step.get();
            let fetched = session.fetch(1).await;
            is_first_known &= fetched.is_some();
            let acquired = fetched.unwrap_or_default();
            let Some(&(first, last)) = acquired.first() else {
                continue;
            };
            let violated = |what: String| self.cluster.oracle().violated(what);
            match (before, self.step.get()) {
                (Step::Starting, _) => self.step.set(Step::Running),
                // The record can be from before the pause or from after it.
                (Step::Running, Step::Resuming) => {
                    is_first_known = false;
                    continue;
                }
                (Step::Running, _) => {}
                (_, Step::Drained) => {
                    violated(format!("{group} acquired {first} while it was drained"))
                }
                _ if first == target => self.step.set(Step::Done),
                _ if first < target || is_first_known => {
                    violated(format!("{group} continued at {first} instead of {target}"));
                }
                _ => {}
            }
            let kind = if last + 1 < RECORDS as i64 {
                ACCEPT
            } else {
                RELEASE
            };
            session.acknowledge(&acquired, kind).await;
        }
    }

    async fn operate(&self) {
        while self.step.get() == Step::Starting {
            sleep(POLL).await;
        }
        let pause = self.configure(PAUSED, Some("true"));
        join3(self.delay_metadata(), pause, self.wait_drained()).await;
        self.reset().await;
        // A forward reset keeps a settled target. The second reset is never a forward reset.
        self.reset().await;
        info!(target: "simulation", group = %self.group, offset = self.target, "reset");
        if !self.has_stale_leader {
            sleep(self.cluster.random_ms(0, 2_000)).await;
        }
        self.step.set(Step::Resuming);
        // A timed-out pause can take effect late.
        while self.step.get() != Step::Done {
            self.configure(PAUSED, None).await;
            sleep(6 * POLL).await;
        }
    }

    /// Delays the messages between the controller and the partition leader.
    async fn delay_metadata(&self) {
        if !self.has_stale_leader {
            return;
        }
        let brokers = self.cluster.brokers();
        let leader = brokers.iter().position(|it| it.leads(JOBS, self.place.1));
        let controller = brokers[0].controller().map(|id| id as usize - 1);
        if let Some((a, b)) = leader.zip(controller).filter(|(a, b)| a != b) {
            turmoil::hold(name(a), name(b));
            sleep(METADATA_DELAY).await;
            turmoil::release(name(a), name(b));
        }
    }

    async fn wait_drained(&self) {
        let request = ShareGroupDescribeRequest::default()
            .with_group_ids(vec![self.id()])
            .with_unknown_tagged_fields(group_pause::request());
        let mut client = self.client();
        loop {
            let reply = client.request(self.coordinator(), 1, &request, |it| {
                it.groups[0].error_code
            });
            let status = PauseStatus::decode(&reply.await.response.groups[0].unknown_tagged_fields);
            if status.is_some_and(|it| it.is_drained()) {
                self.step.set(Step::Drained);
                return;
            }
            sleep(POLL).await;
        }
    }

    async fn reset(&self) {
        let partition = AlterShareGroupOffsetsRequestPartition::default()
            .with_partition_index(self.place.1)
            .with_start_offset(self.target);
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(JOBS))
            .with_partitions(vec![partition]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(self.id())
            .with_topics(vec![topic]);
        let mut client = self.client();
        loop {
            let reply = client.request(self.coordinator(), 0, &request, |it| {
                (it.responses.first()).map_or(it.error_code, |topic| topic.partitions[0].error_code)
            });
            if reply.await.error.is_none() {
                return;
            }
            sleep(POLL).await;
        }
    }
}
