//! Authorization of requests that need one permission on the cluster, or no permission.

use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use drave_primitives::CollectTree;
use kafka_protocol::messages::alter_client_quotas_response as alter_quotas;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::DeleteAclsFilterResult;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

use super::super::context::Context;
use super::{Authorize, CLUSTER_DENIED, Refusable, Verdict, message};

/// Authorizes requests that need a permission on the cluster. Each entry builds its error response
/// from a code and a message.
macro_rules! on_cluster {
    ($($operation:ident: { $($request:ident => $refused:expr,)+ })+) => {
        $($(impl Authorize for $request {
            fn guard(&mut self, context: &Context) -> Verdict<Self::Response> {
                let is_allowed =
                    context.permissions.authorize(Operation::$operation, Resource::Cluster);
                Verdict::of(is_allowed, || self.refused(CLUSTER_DENIED, message(CLUSTER_DENIED)))
            }
        }

        impl Refusable for $request {
            fn refused(&self, code: i16, message: Option<StrBytes>) -> Self::Response {
                let refused: fn(&$request, i16, Option<StrBytes>) -> Self::Response = $refused;
                refused(self, code, message)
            }
        })+)+
    };
}

on_cluster! {
    Describe: {
        DescribeAclsRequest => |_, code, message| DescribeAclsResponse::default()
            .with_error_code(code).with_error_message(message),
        DescribeLogDirsRequest => |_, code, _| DescribeLogDirsResponse::default().with_error_code(code),
        ListPartitionReassignmentsRequest => |_, code, message| ListPartitionReassignmentsResponse::default()
            .with_error_code(code).with_error_message(message),
        DescribeUserScramCredentialsRequest => |_, code, message| DescribeUserScramCredentialsResponse::default()
            .with_error_code(code).with_error_message(message),
        DescribeQuorumRequest => |_, code, message| DescribeQuorumResponse::default()
            .with_error_code(code).with_error_message(message),
    }
    DescribeConfigs: {
        DescribeClientQuotasRequest => |_, code, message| DescribeClientQuotasResponse::default()
            .with_error_code(code).with_error_message(message).with_entries(None),
    }
    AlterConfigs: {
        AlterClientQuotasRequest => refused_quotas,
    }
    Alter: {
        CreateAclsRequest => |request, code, message| {
            let denied = AclCreationResult::default()
                .with_error_code(code).with_error_message(message);
            CreateAclsResponse::default().with_results(vec![denied; request.creations.len()])
        },
        DeleteAclsRequest => |request, code, message| {
            let denied = DeleteAclsFilterResult::default()
                .with_error_code(code).with_error_message(message);
            DeleteAclsResponse::default().with_filter_results(vec![denied; request.filters.len()])
        },
        AlterReplicaLogDirsRequest => refused_log_dirs,
        ElectLeadersRequest => refused_elections,
        AlterPartitionReassignmentsRequest => refused_reassignments,
        AlterUserScramCredentialsRequest => refused_credentials,
        UpdateFeaturesRequest => |_, code, message| UpdateFeaturesResponse::default()
            .with_error_code(code).with_error_message(message),
        UnregisterBrokerRequest => |_, code, message| UnregisterBrokerResponse::default()
            .with_error_code(code).with_error_message(message),
        AddRaftVoterRequest => |_, code, message| AddRaftVoterResponse::default()
            .with_error_code(code).with_error_message(message),
        RemoveRaftVoterRequest => |_, code, message| RemoveRaftVoterResponse::default()
            .with_error_code(code).with_error_message(message),
    }
}

fn refused_quotas(
    request: &AlterClientQuotasRequest,
    code: i16,
    message: Option<StrBytes>,
) -> AlterClientQuotasResponse {
    let entries = request.entries.iter().map(|entry| {
        let entity = entry.entity.iter().map(|part| {
            alter_quotas::EntityData::default()
                .with_entity_type(part.entity_type.clone())
                .with_entity_name(part.entity_name.clone())
        });
        alter_quotas::EntryData::default()
            .with_error_code(code)
            .with_error_message(message.clone())
            .with_entity(entity.collect())
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn refused_log_dirs(
    request: &AlterReplicaLogDirsRequest,
    code: i16,
    _: Option<StrBytes>,
) -> AlterReplicaLogDirsResponse {
    let topics = request
        .dirs
        .iter()
        .flat_map(|dir| &dir.topics)
        .map(|topic| {
            let partitions = topic.partitions.iter().map(|index| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
            });
            AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
    AlterReplicaLogDirsResponse::default().with_results(topics.collect())
}

fn refused_elections(
    request: &ElectLeadersRequest,
    code: i16,
    message: Option<StrBytes>,
) -> ElectLeadersResponse {
    let topics = request.topic_partitions.iter().flatten().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            PartitionResult::default()
                .with_partition_id(*index)
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        ReplicaElectionResult::default()
            .with_topic(topic.topic.clone())
            .with_partition_result(partitions.collect())
    });
    ElectLeadersResponse::default()
        .with_error_code(code)
        .with_replica_election_results(topics.collect())
}

fn refused_reassignments(
    request: &AlterPartitionReassignmentsRequest,
    code: i16,
    message: Option<StrBytes>,
) -> AlterPartitionReassignmentsResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_error_message(message.clone())
        });
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message.clone())
        .with_responses(topics.collect())
}

fn refused_credentials(
    request: &AlterUserScramCredentialsRequest,
    code: i16,
    message: Option<StrBytes>,
) -> AlterUserScramCredentialsResponse {
    let deleted = request.deletions.iter().map(|it| &it.name);
    let set = request.upsertions.iter().map(|it| &it.name);
    let users: std::collections::BTreeSet<_> = deleted.chain(set).collect_tree();
    let results = users.into_iter().map(|user| {
        AlterUserScramCredentialsResult::default()
            .with_user(user.clone())
            .with_error_code(code)
            .with_error_message(message.clone())
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// Authorizes requests that need no permission.
macro_rules! open {
    ($($request:ident,)+) => {
        $(impl Authorize for $request {
            fn guard(&mut self, _context: &Context) -> Verdict<Self::Response> {
                Verdict::Allowed
            }
        })+
    };
}

open! {
    SaslHandshakeRequest,
    SaslAuthenticateRequest,
    // The handlers authorize these requests, because a token's owner and renewers also have access.
    CreateDelegationTokenRequest,
    RenewDelegationTokenRequest,
    ExpireDelegationTokenRequest,
    DescribeDelegationTokenRequest,
}

impl Authorize for DescribeClusterRequest {
    /// Every client may list the brokers. [`super::queries`] authorizes a query.
    fn guard(&mut self, context: &Context) -> Verdict<DescribeClusterResponse> {
        if self.unknown_tagged_fields.contains_key(&drave_api::TAG) {
            return Verdict::Allowed;
        }
        let permissions = context.permissions.clone();
        Verdict::partly(move |response: &mut DescribeClusterResponse| {
            if !permissions.allows(Operation::Describe, Resource::Cluster) {
                // The broker's health can contain topic names.
                response.unknown_tagged_fields.clear();
            }
            response.cluster_authorized_operations =
                cluster_operations(&permissions, response.cluster_authorized_operations);
        })
    }
}

/// The principal's authorized operations on the cluster; empty without the Describe permission.
pub(super) fn cluster_operations(
    permissions: &drave_auth::authorizer::Permissions,
    all: i32,
) -> i32 {
    match all {
        i32::MIN => all,
        _ if permissions.allows(Operation::Describe, Resource::Cluster) => {
            permissions.authorized_operations(all, Resource::Cluster)
        }
        _ => 0,
    }
}

impl Authorize for WriteTxnMarkersRequest {
    fn guard(&mut self, context: &Context) -> Verdict<WriteTxnMarkersResponse> {
        let is_allowed = context
            .permissions
            .allows(Operation::ClusterAction, Resource::Cluster)
            || context
                .permissions
                .authorize(Operation::Alter, Resource::Cluster);
        Verdict::of(is_allowed, || self.refused(CLUSTER_DENIED, None))
    }
}

impl Refusable for WriteTxnMarkersRequest {
    fn refused(&self, code: i16, _: Option<StrBytes>) -> WriteTxnMarkersResponse {
        let markers = self.markers.iter().map(|marker| {
            let topics = marker.topics.iter().map(|topic| {
                let partitions = topic.partition_indexes.iter().map(|index| {
                    WritableTxnMarkerPartitionResult::default()
                        .with_partition_index(*index)
                        .with_error_code(code)
                });
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions.collect())
            });
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics.collect())
        });
        WriteTxnMarkersResponse::default().with_markers(markers.collect())
    }
}
