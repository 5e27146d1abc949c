//! Maps each API key to its handler.

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;

use drave_auth::authorizer::Permissions;
use drave_auth::sasl::is_before_login;
use drave_groups::Groups;
use drave_kafka_server::{
    CloseConnection, CompletedRequest, Connection, Dispatch, Dispatched, Pending,
};
use drave_protocol::api_key::ApiKey;
use drave_protocol::control::api;
use drave_protocol::header::Request;
use drave_protocol::header::UnsupportedVersion;
use drave_protocol::produce::ProduceResponse;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use super::admin::metadata::wait_caught_up;
use super::admin::{
    api_versions, cluster, elect_leaders, features, metadata, quorum, reassignments, topics,
};
use super::changes::Operator;
use super::configs::{alter_configs, config_resources, describe_configs};
use super::context::Context;
use super::control_calls::Call;
use super::disabled_protocols;
use super::groups::{
    consumer_groups, group_admin, group_members, group_offsets, offset_commit, streams_groups,
};
use super::queries;
use super::records::{delete_records, fetch, offset_lookup, produce, record_calls};
use super::round_trips::started;
use super::security::authentication::Session;
use super::security::{acls, authentication, client_quotas, delegation_tokens, scram_credentials};
use super::share::{share_acknowledge, share_fetch, share_groups, share_offsets};
use super::transactions::{describe_producers, producer_ids, producer_requests, transaction_admin};
use crate::broker::Broker;
use crate::shutdown;

/// The audit log's mechanism name for clients that authenticate with only a certificate.
const CERTIFICATE: &str = "certificate";

/// Handles the requests of a broker's clients.
pub struct Handlers(pub Arc<Broker>);

impl Dispatch for Handlers {
    fn dispatch(&self, connection: &Arc<Connection>, request: Request) -> Dispatched {
        let Handlers(broker) = self;
        let basis = connection.login.basis();
        let refused = connection.login.refuses(request.header.api_key);
        let close = if refused.is_some() {
            refused
        } else if basis.is_some_and(|it| {
            !broker
                .accounts
                .credential_exists(&broker.metadata.image(), &it)
        }) {
            Some("the client's user was deleted, or its delegation token has expired")
        } else {
            None
        };
        if let Some(reason) = close {
            let close = CloseConnection::because(reason);
            return Dispatched::Running(Box::pin(ready(Err(close))));
        }
        let context = broker.context(connection, &request);
        // Until a starting broker has caught up, its ACLs, share group delivery limits and disabled
        // protocols may be stale.
        if ((!context.permissions.is_unrestricted() && broker.needs_current_acls())
            || is_of_share_member(&request)
            || disabled_protocols::include(broker, api(&request.header).key))
            && !broker.metadata.has_caught_up()
            && !is_before_login(request.header.api_key)
        {
            return wait_for_metadata(broker.clone(), connection.clone(), request);
        }
        match api(&request.header).key {
            ApiKey::Produce => {
                let (metrics, api_key) = (broker.request_metrics.clone(), request.header.api_key);
                let seen =
                    move |response: &ProduceResponse| metrics.errors.count(api_key, response);
                record_calls::produce(request, seen, |body| {
                    produce::produce(
                        &broker.partitions,
                        &broker.transactions,
                        &broker.schema_validator,
                        &context,
                        body,
                        connection.take_charge(),
                    )
                })
            }
            _ => Dispatched::Running(dispatch(broker, connection, context, request)),
        }
    }

    fn completed(&self, request: &CompletedRequest) {
        self.0.request_metrics.count(request);
    }

    fn unsupported(&self, connection: &Connection, request: &UnsupportedVersion) {
        let refused = &self.0.request_metrics.refused_clients;
        refused.add(request.clone(), connection.peer.ip());
    }

    fn closed(&self, connection: &Connection) {
        let partitions = &self.0.partitions;
        for (member, held) in partitions.share_sessions.disconnect(connection.id) {
            partitions.abandon_shared(&member, &held);
        }
    }

    fn certified(&self, connection: &Connection) {
        let (principal, client) = (connection.login.principal(), connection.peer.ip());
        (self.0.audit).login(Some(&principal), client, CERTIFICATE, None);
    }

    fn uncertified(&self, address: IpAddr, reason: &str) {
        self.0.audit.login(None, address, CERTIFICATE, Some(reason));
    }
}

impl Broker {
    /// Whether this broker must delay client requests until it has caught up with the metadata.
    /// Withheld metadata may have ACLs.
    pub fn needs_current_acls(&self) -> bool {
        self.authorizer.needs_current_acls() || self.metadata.is_withheld()
    }

    fn context(&self, connection: &Connection, request: &Request) -> Context {
        let permissions = if (self.authorizer).allows_everything(|| self.metadata.has_caught_up()) {
            Permissions::unrestricted()
        } else {
            let (principal, roles) = connection.login.principal_and_roles();
            (self.authorizer).permissions_with_roles(principal, connection.peer.ip(), roles)
        };
        Context::of(connection, &request.header, permissions)
    }
}

/// Delays a restricted client's request until a starting broker has loaded the ACLs.
#[expect(
    clippy::async_yields_async,
    reason = "the connection awaits both futures, and can start other requests in between"
)]
fn wait_for_metadata(
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    request: Request,
) -> Dispatched {
    Dispatched::Preparing(Box::pin(async move {
        if let Err(close) = wait_caught_up(&broker).await {
            return Box::pin(ready(Err(close))) as Pending;
        }
        match Handlers(broker).dispatch(&connection, request) {
            Dispatched::Running(pending) => pending,
            Dispatched::Preparing(preparing) => preparing.await,
        }
    }))
}

fn is_of_share_member(request: &Request) -> bool {
    let keys = [ApiKey::ShareFetch, ApiKey::ShareAcknowledge];
    keys.contains(&api(&request.header).key)
}

/// Dispatches any request other than Produce.
fn dispatch(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    context: Context,
    request: Request,
) -> Pending {
    let key = api(&request.header).key;
    match key {
        ApiKey::ApiVersions => {
            let id = broker.config.node_id;
            return api_versions::api_versions(request, connection, id, &broker.metadata.image());
        }
        ApiKey::SaslAuthenticate if connection.login.uses_raw_tokens() => {
            let session = Session::new(broker, connection);
            return Box::pin(authentication::bare_message(session, context, request.body));
        }
        ApiKey::Fetch => {
            let (broker, api_key) = (broker.clone(), request.header.api_key);
            return record_calls::fetch(request, move |body| async move {
                let stays = fetch::stays_with_followers(context.version, &body);
                let response =
                    fetch::fetch(&broker.partitions, &broker.remote.reader, &context, body).await;
                broker.request_metrics.errors.count(api_key, &response);
                if stays {
                    shutdown::close_instead_of_refusing(&broker, &response)?;
                }
                Ok(response)
            });
        }
        _ => {}
    }
    let partitions = &broker.partitions;
    let call = Call::new(context, request, broker.request_metrics.clone());
    if disabled_protocols::include(broker, key) {
        return disabled_protocols::refuse(broker, key, call);
    }
    let operator = || Operator::new(broker, connection);
    let session = || Session::new(broker, connection);
    match key {
        ApiKey::ListOffsets => call.on(partitions, |partitions, context, request| {
            offset_lookup::list_offsets(partitions, broker.remote.reader.clone(), context, request)
        }),
        ApiKey::OffsetForLeaderEpoch => call.on(partitions, offset_lookup::offset_for_leader_epoch),
        ApiKey::DeleteRecords => {
            call.change(operator(), partitions, delete_records::delete_records)
        }
        ApiKey::DescribeProducers => call.on(partitions, describe_producers::describe_producers),
        ApiKey::ShareFetch => call.on(broker, share_fetch::share_fetch),
        ApiKey::ShareAcknowledge => call.on(partitions, share_acknowledge::share_acknowledge),
        ApiKey::InitProducerId => call.on(broker, producer_ids::init_producer_id),
        ApiKey::TxnOffsetCommit => call.on(broker, offset_commit::txn_offset_commit),

        ApiKey::AddPartitionsToTxn => call.on(broker, producer_requests::add_partitions),
        ApiKey::AddOffsetsToTxn => {
            call.on(&broker.transactions, |transactions, context, request| {
                producer_requests::add_offsets(transactions, connection.clone(), context, request)
            })
        }
        ApiKey::EndTxn => call.on(&broker.transactions, producer_requests::end),
        ApiKey::WriteTxnMarkers => {
            call.change(operator(), broker, transaction_admin::write_markers)
        }
        ApiKey::DescribeTransactions => {
            call.on(&broker.groups, transaction_admin::describe_transactions)
        }
        ApiKey::ListTransactions => call.on(broker, transaction_admin::list_transactions),

        ApiKey::DeleteGroups => call.change(operator(), broker, share_offsets::delete_groups),
        ApiKey::ShareGroupDescribe => call.on(broker, share_groups::describe),
        ApiKey::DescribeShareGroupOffsets => call.on(broker, share_offsets::describe),
        ApiKey::AlterShareGroupOffsets => call.change(operator(), broker, share_offsets::alter),
        ApiKey::DeleteShareGroupOffsets => call.change(operator(), broker, share_offsets::delete),

        ApiKey::StreamsGroupHeartbeat => {
            let operator = operator();
            call.on(broker, |broker, context, request| {
                streams_groups::heartbeat(broker, operator, context, request)
            })
        }

        ApiKey::Metadata => {
            let operator = operator();
            let handler =
                |broker, context, request| metadata::metadata(broker, operator, context, request);
            call.list(broker, handler, |it| it.topics.len())
        }
        ApiKey::DescribeTopicPartitions => call.on(broker, metadata::describe_topic_partitions),
        ApiKey::DescribeCluster => {
            let operator = operator();
            call.on(broker, |broker, context, request| {
                describe_cluster_or_query(broker, operator, context, request)
            })
        }
        ApiKey::DescribeLogDirs => call.on(broker, cluster::describe_log_dirs),
        ApiKey::AlterReplicaLogDirs => call.on(broker, cluster::alter_replica_log_dirs),

        ApiKey::DescribeQuorum => call.on(broker, quorum::describe_quorum),
        ApiKey::AddRaftVoter => call.change(operator(), broker, quorum::add_raft_voter),
        ApiKey::RemoveRaftVoter => call.change(operator(), broker, quorum::remove_raft_voter),
        ApiKey::UnregisterBroker => call.change(operator(), broker, quorum::unregister_broker),
        ApiKey::ElectLeaders => call.change(operator(), broker, elect_leaders::elect_leaders),
        ApiKey::AlterPartitionReassignments => {
            call.change(operator(), broker, reassignments::alter)
        }
        ApiKey::ListPartitionReassignments => call.on(broker, reassignments::list),
        ApiKey::UpdateFeatures => call.change(operator(), broker, features::update_features),

        ApiKey::CreateTopics => call.change(operator(), broker, topics::create_topics),
        ApiKey::DeleteTopics => call.change(operator(), broker, topics::delete_topics),
        ApiKey::CreatePartitions => call.change(operator(), broker, topics::create_partitions),
        ApiKey::DescribeAcls => call.list(broker, acls::describe_acls, |it| {
            it.resources.iter().map(|it| it.acls.len()).sum()
        }),
        ApiKey::CreateAcls => call.change(operator(), broker, acls::create_acls),
        ApiKey::DeleteAcls => call.change(operator(), broker, acls::delete_acls),
        ApiKey::DescribeClientQuotas => call.on(broker, client_quotas::describe_client_quotas),
        ApiKey::AlterClientQuotas => {
            call.change(operator(), broker, client_quotas::alter_client_quotas)
        }
        ApiKey::DescribeUserScramCredentials => call.list(
            broker,
            scram_credentials::describe_user_scram_credentials,
            |it| it.results.len(),
        ),
        ApiKey::AlterUserScramCredentials => call.change(
            operator(),
            broker,
            scram_credentials::alter_user_scram_credentials,
        ),
        ApiKey::SaslHandshake => call.on(&session(), authentication::sasl_handshake),
        ApiKey::SaslAuthenticate => call.on(&session(), authentication::sasl_authenticate),
        ApiKey::CreateDelegationToken => {
            call.change(operator(), &session(), delegation_tokens::create_token)
        }
        ApiKey::RenewDelegationToken => {
            call.change(operator(), &session(), delegation_tokens::renew_token)
        }
        ApiKey::ExpireDelegationToken => {
            call.change(operator(), &session(), delegation_tokens::expire_token)
        }
        ApiKey::DescribeDelegationToken => call.on(&session(), delegation_tokens::describe_tokens),
        ApiKey::DescribeConfigs => call.list(broker, describe_configs::describe_configs, |it| {
            it.results.len()
        }),
        ApiKey::ListConfigResources => call.on(broker, config_resources::list_config_resources),
        ApiKey::AlterConfigs => call.change(operator(), broker, alter_configs::alter_configs),
        ApiKey::IncrementalAlterConfigs => {
            call.change(operator(), broker, alter_configs::incremental_alter_configs)
        }

        ApiKey::OffsetFetch => call.on(broker, group_offsets::offset_fetch),
        ApiKey::OffsetDelete => {
            call.change(operator(), &broker.groups, group_offsets::offset_delete)
        }

        key => dispatch_to_groups(&broker.groups, key, call),
    }
}

/// A DescribeCluster request can carry a query of drave's tools instead.
async fn describe_cluster_or_query(
    broker: Arc<Broker>,
    operator: Operator,
    context: Context,
    mut request: DescribeClusterRequest,
) -> Result<DescribeClusterResponse, CloseConnection> {
    match request.unknown_tagged_fields.remove(&drave_api::TAG) {
        Some(field) => queries::handle(broker, operator, context, field).await,
        None => cluster::describe_cluster(broker, context, request).await,
    }
}

/// Dispatches a consumer group request.
pub(crate) fn dispatch_to_groups(groups: &Arc<Groups>, key: ApiKey, call: Call) -> Pending {
    match key {
        ApiKey::FindCoordinator => call.on(groups, group_admin::find_coordinator),
        ApiKey::DescribeGroups => call.on(groups, group_admin::describe_groups),
        ApiKey::ListGroups => call.on(groups, group_admin::list_groups),
        ApiKey::OffsetCommit => started(call.on(groups, offset_commit::offset_commit)),
        ApiKey::JoinGroup => call.on(groups, group_members::join_group),
        ApiKey::SyncGroup => call.on(groups, group_members::sync_group),
        ApiKey::Heartbeat => call.on(groups, group_members::heartbeat),
        ApiKey::LeaveGroup => call.on(groups, group_members::leave_group),
        ApiKey::ConsumerGroupHeartbeat => call.on(groups, consumer_groups::heartbeat),
        ApiKey::ConsumerGroupDescribe => call.on(groups, consumer_groups::describe),
        ApiKey::ShareGroupHeartbeat => call.on(groups, share_groups::heartbeat),
        ApiKey::StreamsGroupDescribe => call.on(groups, streams_groups::describe),
        _ => call.without_handler(),
    }
}
