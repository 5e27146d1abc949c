//! Consumer group members with the classic protocol. They join, get ledger partitions from the
//! group leader, and commit offsets. They also leave, crash, or pause and then continue as zombies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use tokio::time::sleep;
use tracing::info;

use super::client::{Client, To};
use super::cluster::{Cluster, LEDGER, LEDGER_PARTITIONS};
use super::consumer::{self, committed_offset};
use super::group_history::GroupHistory;
use super::trace::now_ms;
use super::transactional_producer::Offsets;

/// Group whose members commit offsets without transactions.
pub(crate) const READERS: &str = "readers";
/// The shortest session timeout that a broker allows.
const SESSION_MS: i32 = 6_000;
/// A member that does not join again within this time is removed.
const REBALANCE_MS: i32 = 1_000;
/// Maximum pause of a member.
const SILENT_MS: u64 = 4_000;
/// A member pauses before 1 in N commits.
const SILENT: u64 = 15;
/// A member stops after 1 in N rounds.
pub(crate) const LEAVING: u64 = 10;
const PROTOCOL: &str = "shares";

/// Whether a member has to join again after this error.
pub(crate) fn requires_rejoin(error: ResponseError) -> bool {
    matches!(
        error,
        ResponseError::RebalanceInProgress
            | ResponseError::IllegalGeneration
            | ResponseError::UnknownMemberId
    )
}

pub(crate) struct Member {
    pub(crate) client: Client,
    group: &'static str,
    pub(crate) id: StrBytes,
    pub(crate) instance_id: Option<StrBytes>,
    pub(crate) generation: i32,
}

/// Commits offsets of the group [`READERS`] while clients write. `driver` is the client number.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize) {
    let mut member = Member::new(&cluster, READERS);
    while cluster.is_writing() {
        let ended = read(&mut member, driver).await;
        if !member.rest(ended).await {
            return;
        }
    }
}

/// Commits offsets for one generation of the group.
async fn read(member: &mut Member, driver: usize) -> Result<(), ResponseError> {
    let cluster = member.client.cluster.clone();
    let mut offsets = member.join().await?;
    while cluster.is_writing() && !cluster.fails(LEAVING) {
        sleep(cluster.random_ms(20, 600)).await;
        let begun_ms = now_ms();
        member.heartbeat().await?;
        for (partition, offset) in &mut offsets {
            member.maybe_pause().await;
            *offset += 1 + cluster.random(0..100) as i64;
            member.commit(*partition, *offset).await?;
        }
        let any = cluster.random(0..LEDGER_PARTITIONS);
        member.check_offset(any as i32).await;
        cluster.oracle().progressed(driver, begun_ms);
    }
    Ok(())
}

impl Member {
    pub(crate) fn new(cluster: &Arc<Cluster>, group: &'static str) -> Member {
        Member {
            client: Client::new(cluster),
            group,
            id: StrBytes::default(),
            instance_id: None,
            generation: -1,
        }
    }

    fn group_id(&self) -> GroupId {
        GroupId(StrBytes::from_static_str(self.group))
    }

    fn coordinator(&self) -> To {
        To::GroupCoordinator(self.group.to_owned())
    }

    /// Offsets by ledger partition, for a transaction that commits them for this member.
    pub(crate) fn offsets(&self, offsets: Vec<(i32, i64)>) -> Offsets<'static> {
        Offsets {
            group: self.group,
            generation: self.generation,
            member_id: self.id.clone(),
            instance_id: self.instance_id.clone(),
            topic: LEDGER,
            offsets,
        }
    }

    /// Updates the oracle's history of the group.
    pub(crate) fn record<T>(&self, what: impl FnOnce(&mut GroupHistory) -> T) -> T {
        let mut oracle = self.client.cluster.oracle();
        what(oracle.groups.entry(self.group).or_default())
    }

    pub(crate) fn hold(&self, check: Result<(), String>) {
        if let Err(what) = check {
            let what = format!("{}: {what}", self.group);
            self.client.cluster.oracle().violated(what);
        }
    }

    /// Runs between two generations. Returns `false` if the member got an unexpected error.
    pub(crate) async fn rest(&mut self, ended: Result<(), ResponseError>) -> bool {
        let cluster = self.client.cluster.clone();
        let (group, id, generation) = (self.group, self.id.as_str(), self.generation);
        info!(target: "simulation", group, id, generation, ?ended, "generation");
        match ended {
            Ok(()) => {
                match cluster.random(0..3) {
                    0 => self.leave().await,
                    // Simulate a crash: the coordinator is not notified.
                    1 => self.id = StrBytes::default(),
                    _ => {}
                }
                if !cluster.faults_ended.load(Ordering::Relaxed) {
                    sleep(cluster.random_ms(0, SILENT_MS)).await;
                }
            }
            Err(ResponseError::UnknownMemberId) => self.id = StrBytes::default(),
            Err(error) if requires_rejoin(error) => {}
            Err(error) => {
                let what = format!("a member of {group} was refused: {error}");
                cluster.oracle().violated(what);
                return false;
            }
        }
        true
    }

    /// Pauses occasionally, possibly until another generation has begun.
    pub(crate) async fn maybe_pause(&mut self) {
        let cluster = &self.client.cluster;
        if cluster.fails(SILENT) {
            sleep(cluster.random_ms(0, SILENT_MS)).await;
        }
    }

    /// Reads the committed offset of a partition that may have another owner.
    async fn check_offset(&mut self, partition: i32) {
        let before = self.record(|group| group.before(partition));
        let offset = committed_offset(&mut self.client, self.group, partition).await;
        self.hold(before.check_since(partition, offset));
    }

    /// Joins the group. Returns the assigned partitions with their starting offsets.
    pub(crate) async fn join(&mut self) -> Result<Vec<(i32, i64)>, ResponseError> {
        let joined = loop {
            match self.send_join().await {
                Err(ResponseError::MemberIdRequired) => {}
                joined => break joined?,
            }
        };
        let partitions = self.sync(&joined).await?;
        let (generation, id) = (self.generation, self.id.to_string());
        info!(target: "simulation", group = self.group, id, generation, ?partitions, "assigned");
        self.hold(self.record(|group| group.assigned(generation, &id, &partitions)));
        let mut offsets = Vec::new();
        for partition in partitions {
            let offset = committed_offset(&mut self.client, self.group, partition).await;
            self.hold(self.record(|group| group.read(generation, partition, offset)));
            offsets.push((partition, offset.max(0)));
        }
        Ok(offsets)
    }

    pub(crate) async fn send_join(&mut self) -> Result<JoinGroupResponse, ResponseError> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(StrBytes::from_static_str(PROTOCOL))
            .with_metadata(Bytes::from_static(b"any"));
        let request = JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(REBALANCE_MS)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_protocol_type(StrBytes::from_static_str("simulated"))
            .with_protocols(vec![protocol]);
        let reply = (self.client).request(self.coordinator(), 5, &request, |it| it.error_code);
        let reply = reply.await;
        if reply.error == Some(ResponseError::MemberIdRequired) {
            self.id = reply.response.member_id.clone();
        }
        let joined = reply.into_result()?;
        self.id = joined.member_id.clone();
        self.generation = joined.generation_id;
        Ok(joined)
    }

    /// Returns this member's partitions. The group leader computes the assignment.
    pub(crate) async fn sync(
        &mut self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<i32>, ResponseError> {
        // Only the group leader gets the member list.
        let count = joined.members.len();
        let assignments = joined.members.iter().enumerate().map(|(at, member)| {
            let of_member = (0..LEDGER_PARTITIONS as u8).skip(at).step_by(count);
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(of_member.collect::<Vec<u8>>().into())
        });
        let request = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance_id.clone())
            .with_assignments(assignments.collect());
        let reply = (self.client).request(self.coordinator(), 3, &request, |it| it.error_code);
        let synced = reply.await.into_result()?;
        Ok(synced.assignment.iter().map(|it| i32::from(*it)).collect())
    }

    pub(crate) async fn heartbeat(&mut self) -> Result<(), ResponseError> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let reply = (self.client).request(self.coordinator(), 3, &request, |it| it.error_code);
        reply.await.into_result().map(drop)
    }

    async fn leave(&mut self) {
        let request = LeaveGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(std::mem::take(&mut self.id));
        let reply = (self.client).request(self.coordinator(), 2, &request, |it| it.error_code);
        let reply = reply.await;
        let error = reply.error.filter(|error| !requires_rejoin(*error));
        self.hold(error.map_or(Ok(()), |error| Err(format!("no member may leave: {error}"))));
    }

    async fn commit(&mut self, partition: i32, offset: i64) -> Result<(), ResponseError> {
        let generation = self.generation;
        let commit = self.record(|group| group.begin_commit(generation, partition, offset));
        let request = consumer::commit_request(self.group, &[(LEDGER, partition)], offset)
            .with_generation_id_or_member_epoch(generation)
            .with_member_id(self.id.clone());
        let reply = consumer::commit(&mut self.client, &request).await;
        let (is_committed, is_certain) = (reply.error.is_none(), !reply.is_repeated);
        info!(target: "simulation", group = self.group, ?commit, error = ?reply.error, is_certain, "committed");
        self.hold(self.record(|group| group.end_commit(commit, is_committed, is_certain)));
        reply.into_result().map(drop)
    }
}
