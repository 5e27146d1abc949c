//! The metadata of a topic immediately after its creation.

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, MetadataRequest};

use crate::cluster::Cluster;
use crate::cluster::kafka::{code, topic_name};
use crate::cluster::wire::Wire;

/// rskafka caches this response, and never refreshes a partition without a leader.
#[test]
fn no_broker_lists_a_created_topic_without_its_leaders() {
    let cluster = Cluster::start();
    cluster.kafka().create("started", 3, &[]);
    let connect = |address: &String| Wire::connect(address).expect("a connection");
    let mut wires = Vec::from_iter(cluster.addresses().iter().map(connect));
    for number in 0..150 {
        let name = topic_name(&format!("new-{number}"));
        let topic = CreatableTopic::default()
            .with_name(name.clone())
            .with_num_partitions(2)
            .with_replication_factor(3);
        let create = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(30_000);
        let created = wires[number % 3].call(7, &create).expect("CreateTopics");
        assert_eq!(created.topics[0].error_code, code::NONE);

        let named = vec![MetadataRequestTopic::default().with_name(Some(name.clone()))];
        let request = MetadataRequest::default()
            .with_topics((number % 2 == 0).then_some(named))
            .with_allow_auto_topic_creation(false);
        let send = |wire: &mut Wire| wire.send(12, &request).expect("Metadata");
        let sent = Vec::from_iter(wires.iter_mut().map(send));
        for (wire, sent) in wires.iter_mut().zip(sent) {
            let response = wire.receive::<MetadataRequest>(12, sent).expect("Metadata");
            let topics = response.topics.iter();
            let listed = topics.filter(|it| it.name.as_ref() == Some(&name));
            for partition in listed.flat_map(|it| &it.partitions) {
                assert!(partition.leader_id.0 >= 0, "{name:?}: {partition:?}");
            }
        }
    }
}
