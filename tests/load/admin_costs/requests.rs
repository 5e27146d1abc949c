//! Admin requests for numbered topics, ACLs, users and tenants. Each must succeed.

use std::ops::Range;

use drave_api::Query;
use drave_api::role::AlterRole;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};

use crate::cluster::kafka::{code, text, topic_name};
use crate::cluster::wire::Wire;

pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
/// Kafka's codes in ACLs.
const ANY: i8 = 1;
const LITERAL: i8 = 3;
const READ: i8 = 3;
const ALLOW: i8 = 3;
const TIMEOUT_MS: i32 = 60_000;

pub(super) struct Admin(pub Wire);

pub(super) fn topic(number: usize) -> TopicName {
    topic_name(&format!("topic-{number}"))
}

fn user(number: usize) -> StrBytes {
    text(&format!("user-{number}"))
}

fn principal(number: usize) -> StrBytes {
    text(&format!("User:user-{number}"))
}

#[track_caller]
fn succeeded(codes: impl IntoIterator<Item = i16>) {
    assert_eq!(codes.into_iter().find(|it| *it != code::NONE), None);
}

impl Admin {
    fn call<R: Request>(&mut self, version: i16, request: R) -> R::Response {
        self.0.call(version, &request).expect("a response")
    }

    /// Creates topics with one partition on broker 1.
    pub(super) fn create_topics(&mut self, numbers: Range<usize>, validate_only: bool) {
        let replicas = create_topics_request::CreatableReplicaAssignment::default()
            .with_broker_ids(vec![1.into()]);
        let topics = numbers.map(|number| {
            create_topics_request::CreatableTopic::default()
                .with_name(topic(number))
                .with_num_partitions(-1)
                .with_replication_factor(-1)
                .with_assignments(vec![replicas.clone()])
        });
        let request = CreateTopicsRequest::default()
            .with_topics(topics.collect())
            .with_validate_only(validate_only)
            .with_timeout_ms(TIMEOUT_MS);
        succeeded(self.call(4, request).topics.iter().map(|it| it.error_code));
    }

    pub(super) fn add_partition(&mut self, number: usize) {
        let replicas = create_partitions_request::CreatePartitionsAssignment::default()
            .with_broker_ids(vec![1.into()]);
        let grown = create_partitions_request::CreatePartitionsTopic::default()
            .with_name(topic(number))
            .with_count(2)
            .with_assignments(Some(vec![replicas]));
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![grown])
            .with_timeout_ms(TIMEOUT_MS);
        succeeded([self.call(3, request).results[0].error_code]);
    }

    pub(super) fn delete_topic(&mut self, number: usize) {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![topic(number)])
            .with_timeout_ms(TIMEOUT_MS);
        succeeded([self.call(5, request).responses[0].error_code]);
    }

    /// Returns the number of described topics.
    pub(super) fn metadata(&mut self, number: Option<usize>) -> usize {
        let named =
            |it| metadata_request::MetadataRequestTopic::default().with_name(Some(topic(it)));
        let request = MetadataRequest::default().with_topics(number.map(|it| vec![named(it)]));
        self.call(12, request).topics.len()
    }

    /// Describes the 10 partitions from a cursor on.
    pub(super) fn describe_page(&mut self, first: usize) {
        let cursor =
            describe_topic_partitions_request::Cursor::default().with_topic_name(topic(first));
        let request = DescribeTopicPartitionsRequest::default()
            .with_response_partition_limit(10)
            .with_cursor(Some(cursor));
        let page = self.call(0, request);
        assert!(page.topics.len() == 10 && page.next_cursor.is_some());
    }

    pub(super) fn describe_log_dirs(&mut self, number: Option<usize>) {
        let named = |number| {
            describe_log_dirs_request::DescribableLogDirTopic::default()
                .with_topic(topic(number))
                .with_partitions(vec![0])
        };
        let request =
            DescribeLogDirsRequest::default().with_topics(number.map(|it| vec![named(it)]));
        assert!(!self.call(4, request).results[0].topics.is_empty());
    }

    pub(super) fn describe_configs(&mut self, numbers: Range<usize>) {
        let resources = numbers.map(|number| {
            describe_configs_request::DescribeConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(topic(number).0)
                .with_configuration_keys(None)
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        succeeded(self.call(4, request).results.iter().map(|it| it.error_code));
    }

    pub(super) fn list_config_resources(&mut self) {
        succeeded([self
            .call(1, ListConfigResourcesRequest::default())
            .error_code]);
    }

    pub(super) fn set_config(&mut self, (kind, name): (i8, &str), key: &str, value: &str) {
        let config = incremental_alter_configs_request::AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)));
        let resource = incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        succeeded([self.call(1, request).responses[0].error_code]);
    }

    pub(super) fn create_tenant(&mut self, number: usize) {
        let name = format!("tenant-{number}");
        let configs = [("prefix".to_owned(), Some(format!("{name}.")))].into();
        let query = Query::from(AlterRole { name, configs });
        succeeded([self.call(1, query.to_request()).error_code]);
    }

    pub(super) fn elect_leaders(&mut self, number: Option<usize>) {
        let named = |number| {
            elect_leaders_request::TopicPartitions::default()
                .with_topic(topic(number))
                .with_partitions(vec![0])
        };
        let request =
            ElectLeadersRequest::default().with_topic_partitions(number.map(|it| vec![named(it)]));
        succeeded([self.call(2, request).error_code]);
    }

    /// Starts moving the topics to broker 2.
    pub(super) fn reassign(&mut self, numbers: Range<usize>) {
        let partition = alter_partition_reassignments_request::ReassignablePartition::default()
            .with_replicas(Some(vec![2.into()]));
        let topics = numbers.map(|number| {
            alter_partition_reassignments_request::ReassignableTopic::default()
                .with_name(topic(number))
                .with_partitions(vec![partition.clone()])
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());
        let response = self.call(0, request);
        succeeded([response.error_code]);
        succeeded(
            response
                .responses
                .iter()
                .map(|it| it.partitions[0].error_code),
        );
    }

    pub(super) fn list_reassignments(&mut self, number: Option<usize>) {
        let named = |number| {
            list_partition_reassignments_request::ListPartitionReassignmentsTopics::default()
                .with_name(topic(number))
                .with_partition_indexes(vec![0])
        };
        let request = ListPartitionReassignmentsRequest::default()
            .with_topics(number.map(|it| vec![named(it)]));
        assert!(!self.call(0, request).topics.is_empty());
    }

    /// Allows each user to read the topic with the same number.
    pub(super) fn create_acls(&mut self, numbers: Range<usize>) {
        let acls = numbers.map(|number| {
            create_acls_request::AclCreation::default()
                .with_resource_type(TOPIC)
                .with_resource_pattern_type(LITERAL)
                .with_resource_name(topic(number).0)
                .with_principal(principal(number))
                .with_host(text("*"))
                .with_operation(READ)
                .with_permission_type(ALLOW)
        });
        let request = CreateAclsRequest::default().with_creations(acls.collect());
        succeeded(self.call(3, request).results.iter().map(|it| it.error_code));
    }

    /// Returns the number of resources with matching ACLs.
    pub(super) fn describe_acls(
        &mut self,
        of_topic: Option<usize>,
        of_user: Option<usize>,
    ) -> usize {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_pattern_type_filter(ANY)
            .with_resource_name_filter(of_topic.map(|it| topic(it).0))
            .with_principal_filter(of_user.map(principal))
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        self.call(3, request).resources.len()
    }

    pub(super) fn delete_acls(&mut self, numbers: Range<usize>) {
        let filters = numbers.map(|number| {
            delete_acls_request::DeleteAclsFilter::default()
                .with_resource_type_filter(TOPIC)
                .with_pattern_type_filter(LITERAL)
                .with_resource_name_filter(Some(topic(number).0))
                .with_principal_filter(Some(principal(number)))
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY)
        });
        let request = DeleteAclsRequest::default().with_filters(filters.collect());
        let results = self.call(3, request).filter_results;
        assert!(results.iter().all(|it| it.matching_acls.len() == 1));
    }

    pub(super) fn create_user(&mut self, number: usize) {
        let credential = alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
            .with_name(user(number))
            .with_mechanism(1)
            .with_iterations(4_096)
            .with_salt(vec![1; 16].into())
            .with_salted_password(vec![2; 32].into());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
        succeeded([self.call(0, request).results[0].error_code]);
    }

    pub(super) fn delete_user(&mut self, number: usize) {
        let credential = alter_user_scram_credentials_request::ScramCredentialDeletion::default()
            .with_name(user(number))
            .with_mechanism(1);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![credential]);
        succeeded([self.call(0, request).results[0].error_code]);
    }

    pub(super) fn describe_users(&mut self, number: Option<usize>) {
        let named =
            |it| describe_user_scram_credentials_request::UserName::default().with_name(user(it));
        let request = DescribeUserScramCredentialsRequest::default()
            .with_users(number.map(|it| vec![named(it)]));
        succeeded(self.call(0, request).results.iter().map(|it| it.error_code));
    }

    pub(super) fn set_quota(&mut self, number: usize) {
        let entity = alter_client_quotas_request::EntityData::default()
            .with_entity_type(text("user"))
            .with_entity_name(Some(user(number)));
        let quota = alter_client_quotas_request::OpData::default()
            .with_key(text("producer_byte_rate"))
            .with_value(1e6);
        let entry = alter_client_quotas_request::EntryData::default()
            .with_entity(vec![entity])
            .with_ops(vec![quota]);
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
        succeeded([self.call(1, request).entries[0].error_code]);
    }

    pub(super) fn describe_quotas(&mut self, number: Option<usize>) {
        let named = number.map(|number| {
            describe_client_quotas_request::ComponentData::default()
                .with_entity_type(text("user"))
                .with_match(Some(user(number)))
        });
        let request = DescribeClientQuotasRequest::default()
            .with_strict(named.is_some())
            .with_components(named.into_iter().collect());
        assert!(
            self.call(1, request)
                .entries
                .is_some_and(|it| !it.is_empty())
        );
    }
}
