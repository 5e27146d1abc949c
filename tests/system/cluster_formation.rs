//! A new cluster returns retriable errors until its feature level is set.

use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, GroupId, IncrementalAlterConfigsRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::Request;

use crate::cluster::Cluster;
use crate::cluster::groups::GROUP_RESOURCE;
use crate::cluster::kafka::{Kafka, text};

/// Repeats a request until its error is not retriable. The same request must get the same result
/// after the cluster has formed.
fn check<R: Request>(address: &str, request: R, code: fn(R::Response) -> i16) {
    let kafka = Kafka::new(address);
    let deadline = Instant::now() + Duration::from_secs(120);
    let final_error = || loop {
        assert!(
            Instant::now() < deadline,
            "API {} has no final result",
            R::KEY
        );
        match kafka
            .any(1, &request)
            .map(code)
            .map(ResponseError::try_from_code)
        {
            Ok(error) if error.is_none_or(|it| !it.is_retriable()) => return error,
            _ => thread::sleep(Duration::from_millis(2)),
        }
    };
    let first = final_error();
    crate::cluster::groups::wait_for_feature(&kafka, "share.version");
    assert_eq!(first, final_error(), "API {}", R::KEY);
}

#[test]
fn clients_get_only_retriable_errors_while_a_cluster_forms() {
    let mut cluster = Cluster::prepared(3, &[]);
    let addresses = cluster.addresses();
    thread::scope(|scope| {
        for address in &addresses {
            let group = || GroupId(text("g"));
            let find = FindCoordinatorRequest::default()
                .with_key(text("x"))
                .with_key_type(1);
            let consumer = ConsumerGroupHeartbeatRequest::default().with_group_id(group());
            let share = ShareGroupHeartbeatRequest::default().with_group_id(group());
            let fetch = ShareFetchRequest::default().with_group_id(Some(group()));
            let resource = AlterConfigsResource::default()
                .with_resource_type(GROUP_RESOURCE)
                .with_resource_name(text("g"));
            let config = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
            scope.spawn(|| check(address, find, |it| it.error_code));
            scope.spawn(|| check(address, consumer, |it| it.error_code));
            scope.spawn(|| check(address, share, |it| it.error_code));
            scope.spawn(|| check(address, fetch, |it| it.error_code));
            scope.spawn(|| check(address, config, |it| it.responses[0].error_code));
        }
        cluster.nodes_mut().iter_mut().for_each(|node| node.start());
    });
}
