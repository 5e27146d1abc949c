//! Requests that list many objects: long responses, pages and ACL filters.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeConfigsRequest,
    DescribeTopicPartitionsRequest, describe_topic_partitions_request,
};

use crate::cluster::Cluster;
use crate::cluster::kafka::{code, text};

/// Kafka's codes in ACLs and configs.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const READ: i8 = 3;
const ALLOW: i8 = 3;

fn names(count: usize) -> Vec<String> {
    (0..count).map(|it| format!("topic-{it:05}")).collect()
}

#[test]
fn long_responses_are_complete_and_in_order() {
    let cluster = Cluster::start_with(1, &[]);
    let (kafka, names) = (cluster.kafka(), names(1_000));
    kafka.create(&names[700], 1, &[]);
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let topics = kafka.metadata(&names).unwrap().topics;
    let described = topics.iter().map(|it| it.name.as_ref().unwrap().as_str());
    assert!(described.eq(names.iter().copied()));
    assert_eq!(topics[700].partitions.len(), 1);
    let resources = names.iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(name))
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let results = kafka.any(4, &request).unwrap().results;
    assert!(results.iter().map(|it| it.resource_name.as_str()).eq(names));
    assert!(!results[700].configs.is_empty());
    assert_eq!(results[701].error_code, code::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn the_pages_of_all_topics_contain_each_partition_once() {
    let cluster = Cluster::start_with(1, &[]);
    let kafka = cluster.kafka();
    // The internal topic is sorted between capital and small letters.
    for name in ["A", "B", "C", "D", "a", "b", "c", "d"] {
        kafka.create(name, 1, &[]);
    }
    let read = |limit| {
        let mut request =
            DescribeTopicPartitionsRequest::default().with_response_partition_limit(limit);
        let mut partitions = Vec::new();
        loop {
            let page = kafka.any(0, &request).unwrap();
            for topic in page.topics {
                let indexes = topic.partitions.iter().map(|it| it.partition_index);
                partitions.extend(indexes.map(|index| (topic.name.clone(), index)));
            }
            let Some(next) = page.next_cursor else {
                return partitions;
            };
            let cursor = describe_topic_partitions_request::Cursor::default()
                .with_topic_name(next.topic_name)
                .with_partition_index(next.partition_index);
            request.cursor = Some(cursor);
        }
    };
    let all = read(1_000);
    assert!(all.len() > 8 && all.is_sorted(), "{all:?}");
    for limit in 1..4 {
        assert_eq!(read(limit), all, "pages of {limit}");
    }
}

#[test]
fn deleting_acls_by_name_does_not_visit_the_other_acls() {
    const DELETED: usize = 300;
    let flags = ["--authorizer=on", "--super-users=User:ANONYMOUS"];
    let cluster = Cluster::start_with(1, &flags);
    let (kafka, names) = (cluster.kafka(), names(10_000));
    let acls = names.iter().map(|name| {
        AclCreation::default()
            .with_resource_type(TOPIC)
            .with_resource_pattern_type(LITERAL)
            .with_resource_name(text(name))
            .with_principal(text("User:alice"))
            .with_host(text("*"))
            .with_operation(READ)
            .with_permission_type(ALLOW)
    });
    let began = cluster.node(1).cpu_seconds();
    let request = CreateAclsRequest::default().with_creations(acls.collect());
    assert_eq!(
        kafka.any(3, &request).unwrap().results[0].error_code,
        code::NONE
    );
    let created = cluster.node(1).cpu_seconds();
    let filters = names[..DELETED].iter().map(|name| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(TOPIC)
            .with_pattern_type_filter(LITERAL)
            .with_resource_name_filter(Some(text(name)))
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY)
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let results = kafka.any(3, &request).unwrap().filter_results;
    let (creating, deleting) = (created - began, cluster.node(1).cpu_seconds() - created);
    assert!(results.iter().all(|it| it.matching_acls.len() == 1));
    assert!(
        deleting < 3.0 * creating + 0.5,
        "{deleting} CPU seconds, and {creating} to create all"
    );
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_pattern_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let left = kafka.any(3, &request).unwrap().resources;
    assert!(
        left.iter()
            .map(|it| it.resource_name.as_str())
            .eq(&names[DELETED..])
    );
}
