//! Queries the replicas of the running brokers, so that `drave recover` neither forks a group that
//! still has a quorum nor overlooks a better copy.
//!
//! The command connects as a [`Guest`] to the peer addresses that its broker knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drave_auth::peers::PeerTls;
use drave_broker::broker::Broker;
use drave_config::{Config, HostPort};
use drave_metadata::peer_calls::{self, PeerRequest, Service};
use drave_metadata::state::feature_level;
use drave_raft::{FormatError, GroupId, Guest, GuestError, ReplicaId, Security};
use drave_storage::DataDirectory;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::report::{self, ReplicaReport};

/// The number of groups in one request. The broker reads the end of each log that has no leader.
const GROUPS_MAX: usize = 64;

/// The responses of a running broker.
#[derive(Clone, Debug, Default)]
pub(super) struct Running {
    /// The broker and its data directory; `None` if it has not responded.
    pub(super) node: Option<ReplicaId>,
    /// The groups that the broker has described.
    pub(super) described: BTreeSet<u64>,
    /// Those of them for which it knows a live leader.
    pub(super) with_leader: BTreeSet<u64>,
    /// Its copies of the others, by group id.
    pub(super) copies: BTreeMap<u64, ReplicaReport>,
}

/// The ids of the groups to describe. Sent between brokers.
#[derive(Serialize, Deserialize)]
struct Describe(Vec<u64>);

/// Sent between brokers: never reorder the fields.
#[derive(Serialize, Deserialize)]
struct Described {
    node: ReplicaId,
    with_leader: Vec<u64>,
    copies: Vec<ReplicaReport>,
}

impl PeerRequest for Describe {
    /// `None` if the broker is stopping, or cannot read a log.
    type Response = Option<Described>;
    const SERVICE: Service = Service::RunningReplicas;

    fn refuse(_: Option<FormatError>) -> Option<Described> {
        None
    }
}

/// Registers the service that `drave recover` calls.
pub(crate) fn serve(broker: &Arc<Broker>) {
    let describe = |broker: Arc<Broker>, _, Describe(groups)| async move {
        // A leader keeps its role when it loses its quorum.
        let has_leader = |group: &u64| match broker.raft.leadership(GroupId(*group)) {
            Some(known) if known.leader.broker != broker.config.node_id => true,
            _ => broker.metadata.leads_with_quorum(GroupId(*group)),
        };
        let (with_leader, others): (Vec<u64>, Vec<u64>) = groups.into_iter().partition(has_leader);
        let store = broker.store.clone();
        let copies = tokio::task::spawn_blocking(move || {
            let copies = others
                .iter()
                .map(|it| report::replica(&store, GroupId(*it), ""));
            copies
                .filter_map(Result::transpose)
                .collect::<Result<_, _>>()
        });
        Some(Described {
            node: broker.raft.replica(),
            with_leader,
            copies: copies.await.ok()?.ok()?,
        })
    };
    peer_calls::serve(&broker.raft, broker, describe);
}

/// The other brokers of a stopped broker's cluster.
pub(super) struct Peers {
    guest: Guest,
    addresses: BTreeSet<(u32, String)>,
}

impl Peers {
    pub(super) fn of(config: &Config, directory: &DataDirectory) -> anyhow::Result<Peers> {
        let configured = config.peers.0.iter();
        let configured = configured.map(|(broker, address)| (*broker, address.to_string()));
        let addresses = configured.chain(directory.peer_addresses());
        Ok(Peers {
            guest: Guest {
                broker: config.node_id,
                cluster_id: directory.cluster_id(),
                levels: feature_level::KNOWN,
                security: PeerTls::of(config)?.map(|tls| tls as Arc<dyn Security>),
            },
            addresses: addresses.filter(|it| it.0 != config.node_id).collect(),
        })
    }

    /// Returns the running brokers, each with its description of `groups`. Blocks.
    pub(super) fn query(&self, groups: &[u64]) -> anyhow::Result<BTreeMap<u32, Running>> {
        drave_cli::client(async {
            let mut calls = JoinSet::new();
            for (broker, address) in &self.addresses {
                if let Ok(address) = address.parse() {
                    calls.spawn(query(
                        self.guest.clone(),
                        (*broker, address),
                        groups.to_vec(),
                    ));
                }
            }
            Ok(calls.join_all().await.into_iter().flatten().collect())
        })
    }
}

/// Returns `None` if the broker is not running at this address. After a failure, the remaining
/// groups count as undescribed.
async fn query(guest: Guest, peer: (u32, HostPort), groups: Vec<u64>) -> Option<(u32, Running)> {
    let mut running = Running::default();
    for some in std::iter::once(&[][..]).chain(groups.chunks(GROUPS_MAX)) {
        let request = Describe(some.to_vec()).encode();
        let described = match guest.call(&peer, Describe::SERVICE as u8, request).await {
            Err(GuestError::NotConnected(_)) if running.node.is_none() => return None,
            Err(_) => None,
            Ok(response) => Describe::decode_response(&response).ok().flatten(),
        };
        let Some(described) = described else {
            break;
        };
        running.node = Some(described.node);
        running.described.extend(some);
        running.with_leader.extend(described.with_leader);
        for copy in described
            .copies
            .iter()
            .filter(|it| it.awaits_other_voters())
        {
            running.described.remove(&copy.group);
        }
        let copies = described
            .copies
            .into_iter()
            .filter(|it| !it.awaits_other_voters());
        running.copies.extend(copies.map(|copy| (copy.group, copy)));
    }
    Some((peer.0, running))
}
