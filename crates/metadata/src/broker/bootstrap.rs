//! Opens the metadata group, and bootstraps it in a new cluster.
//!
//! A broker that has any state of the group simply opens it. A broker without state waits until the
//! leader adds it. The exception is the initial voter with the lowest id, which bootstraps the
//! group once every initial voter is connected, is configured with the same initial voters, and has
//! no state. Until then that broker keeps its replica closed, so that an empty disk never votes in
//! place of the disk that it replaced.
//!
//! A majority of the initial voters is not enough. An empty disk may be new or a replacement, and
//! an absent voter may have the state of an existing cluster. An initial voter that has belonged to
//! a cluster prevents a bootstrap, because its directory may be the mount point of a missing disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drave_primitives::CollectTree;
use drave_raft::{FormatError, GroupSpec, ReplicaId, blocking};
use drave_storage::SharedStore;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::controller::change_log::log_changes;
use crate::limits::METADATA_CHECKPOINT_BYTES;
use crate::peer_calls::{self, PeerRequest, Service};
use crate::state::feature_level::BASELINE;
use crate::state::image::{Image, METADATA_GROUP};
use crate::state::machine::MetadataMachine;
use crate::state::names::kafka_uuid;
use crate::{Metadata, PersistClusterId};

const POLL: Duration = Duration::from_millis(50);
const STORE_TASK: &str = "storing the cluster id";
const STORE_PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Queries whether a broker has metadata state, and whether it is configured with the same initial
/// voters.
#[derive(Debug, Serialize, Deserialize)]
struct InitialVoterRequest {
    initial_voters: Vec<u32>,
}

/// Sent between brokers: never reorder the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum InitialVoterStatus {
    Empty,
    NotEmpty,
    OtherInitialVoters,
    /// Empty, but may have belonged to a cluster.
    FormerMember,
}

impl PeerRequest for InitialVoterRequest {
    type Response = InitialVoterStatus;
    const SERVICE: Service = Service::Bootstrap;

    fn refuse(_: Option<FormatError>) -> InitialVoterStatus {
        InitialVoterStatus::OtherInitialVoters
    }

    /// Encodes only the ids, big-endian.
    fn encode(&self) -> Bytes {
        self.initial_voters
            .iter()
            .flat_map(|id| id.to_be_bytes())
            .collect()
    }

    fn decode(bytes: &Bytes) -> Result<InitialVoterRequest, FormatError> {
        let (ids, []) = bytes.as_chunks() else {
            return Err(FormatError::Malformed("truncated broker id".to_owned()));
        };
        let initial_voters = ids.iter().map(|id| u32::from_be_bytes(*id)).collect();
        Ok(InitialVoterRequest { initial_voters })
    }
}

/// Returns the initial voters of the metadata group, lowest ids first: all brokers in a cluster of
/// 1 or 2, 3 voters in a cluster of 3 or 4, and otherwise 5.
pub(crate) fn initial_voter_ids(peers: impl IntoIterator<Item = u32>) -> Vec<u32> {
    let ids: BTreeSet<u32> = peers.into_iter().collect_tree();
    let count = match ids.len() {
        0..=2 => ids.len(),
        3..=4 => 3,
        _ => 5,
    };
    ids.into_iter().take(count).collect()
}

/// Opens the group. If the initial voters must connect first, the returned future waits for them
/// and then opens the group.
pub(crate) async fn open(
    metadata: &Arc<Metadata>,
    store: SharedStore,
    published: watch::Sender<Arc<Image>>,
) -> anyhow::Result<impl Future<Output = ()> + Send + use<>> {
    let log = blocking::run(store.never_blocks(), move || store.log(METADATA_GROUP)).await??;
    let stored = log.state();
    let empty = stored.last.is_none() && stored.vote.is_none() && stored.checkpoints.is_empty();
    serve(metadata, empty);
    let voters = initial_voters(metadata);
    let me = metadata.raft.replica();
    let refusal = metadata.settings.no_bootstrap_reason.as_ref();
    if empty && let Some(reason) = refusal {
        warn!(reason, "looking for an existing cluster");
    }
    let forms = empty && refusal.is_none() && voters.first() == Some(&me.broker);
    let mut sender = Some(published);
    if !forms || voters.len() == 1 {
        let first_voters = if forms { vec![me] } else { Vec::new() };
        if let Some(published) = sender.take() {
            open_with(metadata, first_voters, published).await?;
        }
    }
    let metadata = metadata.clone();
    Ok(async move {
        if let Some(published) = sender {
            let first_voters = wait_for_initial_voters(&metadata, &voters).await;
            if let Err(error) = open_with(&metadata, first_voters, published).await {
                error!(%error, "cannot open the metadata group");
            }
        }
    })
}

/// The initial voters according to this broker's configuration.
pub(crate) fn initial_voters(metadata: &Metadata) -> Vec<u32> {
    initial_voter_ids(metadata.settings.peers.iter().map(|(id, _)| *id))
}

async fn open_with(
    metadata: &Metadata,
    voters: Vec<ReplicaId>,
    published: watch::Sender<Arc<Image>>,
) -> anyhow::Result<()> {
    let spec = GroupSpec {
        group: METADATA_GROUP,
        // The metadata group is never reassigned, so its members never lose their logs.
        replica: metadata.raft.replica(),
        voters,
        first_term: 0,
        checkpoint_bytes: METADATA_CHECKPOINT_BYTES,
        purge_behind_checkpoints: Some(1),
        // Followers serve reads from their own image, so they must learn of each commit at once.
        commit_notice_wait: Duration::ZERO,
    };
    let raft = Arc::downgrade(&metadata.raft);
    let own = metadata.settings.peer_address.clone();
    let mut machine = MetadataMachine::new(published);
    machine.published_from = BASELINE;
    machine.deleted = metadata.deleted.clone();
    machine.answered = metadata.answered.clone();
    machine.is_left_behind = Box::new(move |address| {
        let raft = raft.upgrade();
        // This broker's own address never belongs to the original cluster. Another broker's address
        // is assumed to belong to the original cluster until that broker connects.
        *address != own && raft.is_some_and(|raft| raft.is_left_behind(address))
    });
    let raft = Arc::downgrade(&metadata.raft);
    machine.observer = Box::new(move |before, now| {
        if let Some(raft) = raft.upgrade() {
            log_changes(&raft, before, now);
        }
    });
    metadata.raft.open_group(spec, machine).await?;
    Ok(())
}

/// Registers the service that reports whether this broker has metadata state.
fn serve(metadata: &Arc<Metadata>, empty_at_start: bool) {
    let handler = move |metadata: Arc<Metadata>, _, request: InitialVoterRequest| async move {
        let status = metadata.quorum();
        let is_untouched = status.last_index.is_none() && status.leadership.is_none();
        if !(empty_at_start && is_untouched) {
            InitialVoterStatus::NotEmpty
        } else if metadata.settings.no_bootstrap_reason.is_some() {
            InitialVoterStatus::FormerMember
        } else if initial_voters(&metadata) == request.initial_voters {
            InitialVoterStatus::Empty
        } else {
            InitialVoterStatus::OtherInitialVoters
        }
    };
    metadata.serve(handler);
}

/// Returns the initial voters once all are connected, have no state and are configured alike.
/// Returns an empty list as soon as any broker has state, because the cluster then exists.
async fn wait_for_initial_voters(metadata: &Metadata, initial_voters: &[u32]) -> Vec<ReplicaId> {
    let me = metadata.raft.replica();
    let request = InitialVoterRequest {
        initial_voters: initial_voters.to_vec(),
    };
    let (mut warned, mut former_members) = (Vec::new(), BTreeSet::new());
    loop {
        let mut replicas = vec![me];
        let mut disagreeing = Vec::new();
        let peers = metadata.raft.peers().into_iter();
        for peer in peers.filter(|peer| peer.alive && peer.broker != me.broker) {
            let broker = peer.broker;
            match peer_calls::call(&metadata.raft, broker, &request, CALL_TIMEOUT).await {
                Ok(InitialVoterStatus::NotEmpty) => {
                    info!(
                        broker,
                        "the cluster already exists; waiting for the controller to add this broker"
                    );
                    return Vec::new();
                }
                Ok(InitialVoterStatus::Empty) if initial_voters.contains(&broker) => {
                    replicas.extend(peer.replica)
                }
                Ok(InitialVoterStatus::OtherInitialVoters) if initial_voters.contains(&broker) => {
                    disagreeing.push(broker)
                }
                Ok(InitialVoterStatus::FormerMember) if former_members.insert(broker) => warn!(
                    broker,
                    "this peer may have had a cluster, and does not form a new one; see its log"
                ),
                _ => {}
            }
        }
        if replicas.len() == initial_voters.len() {
            info!(
                ?initial_voters,
                "all initial voters are connected; bootstrapping the cluster"
            );
            return replicas;
        }
        if !disagreeing.is_empty() && disagreeing != warned {
            warn!(
                brokers = ?disagreeing,
                ?initial_voters,
                "these brokers have different initial voters in their peers setting; the cluster \
                 cannot bootstrap until all agree"
            );
            warned = disagreeing;
        }
        sleep(POLL).await;
    }
}

/// Once the image contains the cluster id, passes the id to the transport and persists it.
pub(crate) async fn announce_cluster(
    metadata: Arc<Metadata>,
    persist: PersistClusterId,
    never_blocks: bool,
) {
    let mut image = metadata.watch();
    let known = image.wait_for(|image| !image.cluster_id.is_nil()).await;
    let Ok(cluster_id) = known.map(|image| image.cluster_id) else {
        return;
    };
    if metadata.raft.cluster_id().is_none() {
        info!(cluster_id = kafka_uuid(cluster_id), "the cluster is formed");
    }
    metadata.raft.set_cluster_id(cluster_id.as_u128());
    let (persist, retries) = (Arc::new(persist), metadata.raft.retries());
    loop {
        let persist = persist.clone();
        let stored = blocking::run(never_blocks, move || persist(cluster_id)).await;
        let Err(error) = stored.unwrap_or_else(|error| Err(error.into())) else {
            return retries.succeeded(STORE_TASK, None);
        };
        let error = format!("{error:#}");
        if !retries.is_failing(STORE_TASK, None) {
            error!(error, "cannot store the cluster id, retrying");
        }
        retries.failed(STORE_TASK, None, &error);
        sleep(STORE_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::initial_voter_ids;

    #[test]
    fn initial_voters_are_three_of_four_brokers_and_at_most_five() {
        assert_eq!(initial_voter_ids([1]), [1]);
        assert_eq!(initial_voter_ids([2, 1]), [1, 2]);
        assert_eq!(initial_voter_ids([3, 1, 2]), [1, 2, 3]);
        assert_eq!(initial_voter_ids([4, 3, 1, 2]), [1, 2, 3]);
        assert_eq!(initial_voter_ids(1..=7), [1, 2, 3, 4, 5]);
    }
}
