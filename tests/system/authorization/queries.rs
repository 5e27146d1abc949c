//! The ACLs that the queries of drave's own tools need, and the filters of their answers.

use drave_api::broker::{ExposedDirectories, Registry, Report, Status};
use drave_api::holds::Holds;
use drave_api::limits::UNPRIVILEGED_QUERY_BYTES_MAX;
use drave_api::partitions::{Compaction, Readers};
use drave_api::rebalances::Rebalances;
use drave_api::share::ShareGroup;
use drave_api::{Question, verify};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, ConsumerGroupHeartbeatRequest, CreateTopicsRequest,
    DeleteRecordsRequest, GroupId,
};

use super::acls::*;
use super::start;
use crate::cluster::Cluster;
use crate::cluster::batch::Batch;
use crate::cluster::kafka::{eventually, produce, text, topic_name};
use crate::cluster::wire::Wire;
use crate::queries::ask;

const DESCRIBE_CONFIGS: i8 = 10;
const THE_CLUSTER: (i8, &str) = (CLUSTER, "kafka-cluster");

/// A broker, its admin, and an operator who starts without permissions.
struct Site {
    _cluster: Option<Cluster>,
    admin: Wire,
    operator: Wire,
}

impl Site {
    fn start() -> Site {
        let (cluster, address, mut admin) = start();
        let operator = user(&mut admin, &address, "operator");
        Site {
            _cluster: cluster,
            admin,
            operator,
        }
    }

    /// Creates a topic with one partition.
    fn create(&mut self, name: &str, (key, value): (&str, &str)) {
        let config = CreatableTopicConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)));
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1)
            .with_configs(vec![config]);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(10_000);
        let created = self.admin.call(7, &request).unwrap();
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
    }

    fn allow(&mut self, operation: i8, resource: (i8, &str)) {
        add(
            &mut self.admin,
            &Acl("operator", operation, resource, "*", ALLOW),
        );
    }

    /// Waits until the operator's query fails with `code`.
    fn wait_denied<Q: Question + Clone>(&mut self, question: &Q, code: i16) {
        eventually(&format!("error {code}"), || {
            let answered = ask(&mut self.operator, question.clone()).unwrap();
            (answered.err() == Some(code)).then_some(())
        });
    }

    /// Waits for an answer to the operator that `is_expected`.
    fn wait_answer<Q: Question + Clone>(
        &mut self,
        question: &Q,
        is_expected: impl Fn(&Q::Answer) -> bool,
    ) -> Q::Answer {
        eventually("the expected answer", || {
            let answered = ask(&mut self.operator, question.clone()).unwrap();
            answered.ok().filter(&is_expected)
        })
    }
}

#[test]
fn queries_about_a_broker_and_its_partitions_need_a_permission_on_the_cluster() {
    let mut site = Site::start();
    site.create("orders", ("cleanup.policy", "compact"));
    let topic = "orders".to_owned();
    let compaction = Compaction {
        topic: topic.clone(),
    };
    let readers = Readers { topic };
    site.allow(READ, (TOPIC, "orders"));
    site.wait_denied(&Status, CLUSTER_DENIED);
    site.wait_denied(&ExposedDirectories, CLUSTER_DENIED);
    site.wait_denied(&Registry, CLUSTER_DENIED);
    site.wait_denied(&compaction, CLUSTER_DENIED);
    site.wait_denied(&readers, CLUSTER_DENIED);

    site.allow(DESCRIBE, THE_CLUSTER);
    site.wait_answer(&Status, |status| status.open_files_max > 0);
    site.wait_answer(&ExposedDirectories, |settings| {
        settings.iter().all(|it| it == "data")
    });
    site.wait_answer(&Registry, Option::is_none);
    site.wait_answer(&compaction, |partitions| partitions.contains_key(&0));
    site.wait_answer(&readers, |partitions| partitions.contains_key(&0));
    site.wait_denied(&Report, CLUSTER_DENIED);

    site.allow(DESCRIBE_CONFIGS, THE_CLUSTER);
    site.wait_answer(&Report, |files| files.contains_key("metrics.txt"));
}

#[test]
fn a_large_query_is_decoded_only_for_a_principal_that_may_describe_the_cluster() {
    let mut site = Site::start();
    let [small, large] = [1, UNPRIVILEGED_QUERY_BYTES_MAX].map(|bytes| Rebalances {
        group: "g".repeat(bytes),
    });
    site.wait_denied(&small, GROUP_DENIED);
    site.wait_denied(&large, CLUSTER_DENIED);
    site.allow(DESCRIBE, THE_CLUSTER);
    site.wait_denied(&large, GROUP_DENIED);
}

#[test]
fn the_status_of_a_broker_names_only_topics_that_the_principal_may_describe() {
    let mut site = Site::start();
    site.create("payroll", ("cleanup.policy", "delete"));
    eventually("a record", || {
        let batch = Batch::of(&[("k", "v")]).encode();
        let produced = produce(&mut site.admin, "payroll", 0, batch).unwrap();
        (produced.error_code == 0).then_some(())
    });
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name("payroll"))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(1)]);
    let trim = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000);
    let trimmed = site.admin.call(2, &trim).unwrap();
    assert_eq!(trimmed.topics[0].partitions[0].error_code, 0);

    site.allow(DESCRIBE, THE_CLUSTER);
    let status = site.wait_answer(&Status, |status| status.erasure.pending > 0);
    assert!(!format!("{status:?}").contains("payroll"), "{status:?}");
    site.allow(DESCRIBE, (TOPIC, "payroll"));
    site.wait_answer(&Status, |status| {
        format!("{status:?}").contains("payroll-0")
    });
}

#[test]
fn holds_are_listed_only_for_topics_whose_configs_the_principal_may_describe() {
    let mut site = Site::start();
    for topic in ["orders", "payroll"] {
        site.create(topic, ("retention.groups", "billing"));
    }
    let all = Holds { topics: None };
    eventually("both holds", || {
        let holds = ask(&mut site.admin, all.clone()).unwrap().ok()?;
        (holds.len() == 2).then_some(())
    });
    site.allow(DESCRIBE_CONFIGS, (TOPIC, "orders"));
    site.wait_denied(&all, CLUSTER_DENIED);
    site.allow(DESCRIBE, THE_CLUSTER);
    let holds = site.wait_answer(&all, |holds| !holds.is_empty());
    assert_eq!(Vec::from_iter(holds.iter().map(|it| &it.topic)), ["orders"]);
    let topics = Some(["payroll".to_owned()].into());
    assert_eq!(
        ask(&mut site.operator, Holds { topics }).unwrap(),
        Ok(Vec::new())
    );
}

#[test]
fn digests_need_describe_on_the_cluster_and_read_on_the_topic() {
    let mut site = Site::start();
    site.create("orders", ("cleanup.policy", "delete"));
    let request = verify::Request {
        topic: "orders".to_owned(),
        partition: 0,
        scan: Some(verify::ScanRequest {
            offsets: 0..10,
            with_spans: false,
        }),
    };
    site.allow(DESCRIBE, THE_CLUSTER);
    site.wait_denied(&request, TOPIC_DENIED);
    site.allow(READ, (TOPIC, "orders"));
    site.wait_answer(&request, |response| {
        matches!(response, verify::Response::Replica { scan: Some(_), .. })
    });
    remove(
        &mut site.admin,
        &Acl("operator", DESCRIBE, THE_CLUSTER, "*", ALLOW),
    );
    site.wait_denied(&request, CLUSTER_DENIED);
}

#[test]
fn rebalances_need_describe_on_the_group_and_on_its_topics() {
    let mut site = Site::start();
    site.create("orders", ("cleanup.policy", "delete"));
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("billing")))
        .with_member_id(text("worker"))
        .with_rebalance_timeout_ms(300_000)
        .with_subscribed_topic_names(Some(vec![topic_name("orders")]))
        .with_topic_partitions(Some(Vec::new()));
    eventually("a member", || {
        (site.admin.call(1, &join).unwrap().error_code == 0).then_some(())
    });
    let group = "billing".to_owned();
    let question = Rebalances { group };
    site.allow(DESCRIBE, THE_CLUSTER);
    site.wait_denied(&question, GROUP_DENIED);
    site.allow(DESCRIBE, (GROUP, "billing"));
    site.wait_denied(&question, TOPIC_DENIED);
    site.allow(DESCRIBE, (TOPIC, "orders"));
    site.wait_answer(&question, |rebalances| {
        rebalances
            .iter()
            .any(|it| it.member_id.as_deref() == Some("worker"))
    });
}

#[test]
fn the_status_of_a_share_group_needs_describe_on_the_group_and_omits_hidden_topics() {
    let mut site = Site::start();
    let mut reset = AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(text("jobs")));
    for name in ["orders", "payroll"] {
        site.create(name, ("cleanup.policy", "delete"));
        let topic = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic_name(name))
            .with_partitions(vec![AlterShareGroupOffsetsRequestPartition::default()]);
        reset.topics.push(topic);
    }
    let group = "jobs".to_owned();
    let question = ShareGroup { group };
    eventually("a start offset in both topics", || {
        site.admin.call(0, &reset).unwrap();
        let status = ask(&mut site.admin, question.clone()).unwrap().ok()?;
        (status.partitions.len() == 2).then_some(())
    });
    site.allow(DESCRIBE, (TOPIC, "orders"));
    site.wait_denied(&question, GROUP_DENIED);
    site.allow(DESCRIBE, (GROUP, "jobs"));
    let status = site.wait_answer(&question, |status| !status.partitions.is_empty());
    let topics = Vec::from_iter(status.partitions.iter().map(|it| &it.topic));
    assert_eq!(topics, ["orders"]);
}
