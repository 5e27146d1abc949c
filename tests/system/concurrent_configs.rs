//! Concurrent config changes on different brokers do not overwrite each other.

use std::thread;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};

use crate::cluster::Cluster;
use crate::cluster::kafka::{Kafka, code, eventually, text};

const CONFIG: &str = "leader.replication.throttled.replicas";
const TOPIC_RESOURCE: i8 = 2;
const APPEND: i8 = 2;

#[test]
fn concurrent_appends_to_a_list_config_are_all_applied() {
    let cluster = Cluster::start();
    cluster.kafka().create("t", 1, &[]);
    thread::scope(|scope| {
        for number in 0..6 {
            let kafka = Kafka::new(&cluster.address(number % 3 + 1));
            let config = AlterableConfig::default()
                .with_name(text(CONFIG))
                .with_config_operation(APPEND)
                .with_value(Some(text(&format!("{number}:1"))));
            let resource = AlterConfigsResource::default()
                .with_resource_type(TOPIC_RESOURCE)
                .with_resource_name(text("t"))
                .with_configs(vec![config]);
            let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
            let append = move || {
                kafka
                    .any(1, &request)
                    .ok()
                    .filter(|it| it.responses[0].error_code == code::NONE)
            };
            scope.spawn(move || eventually("the append", append));
        }
    });
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text("t"))
        .with_configuration_keys(Some(vec![text(CONFIG)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    eventually("all six elements", || {
        let response = cluster.kafka().any(4, &request).ok()?;
        let value = response.results[0].configs[0].value.as_ref()?;
        (value.split(',').count() == 6).then_some(())
    });
}
