//! Tenants that share a cluster. Each owns the names with its prefix, has its own limits, and
//! cannot see other tenants.

use drave_api::Query;
use drave_api::role::{AlterRole, DescribeRoles, Roles};
use drave_metadata::state::roles::{MEMBER, PREFIX};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest, MetadataRequest,
};

use crate::cluster::batch::Batch;
use crate::cluster::kafka::{eventually, produce_request, topic_name};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::delegation_tokens::Users;
use crate::security::{fails, run, succeeds};

const TOPIC_DENIED: i16 = 29;
const CLUSTER_DENIED: i16 = 31;
const INVALID_REQUEST: i16 = 42;
const POLICY_VIOLATION: i16 = 44;

fn create(wire: &mut Wire, topics: &[(&str, i32)]) -> Vec<i16> {
    let topics = topics.iter().map(|(name, partitions)| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(*partitions)
            .with_replication_factor(1)
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(30_000);
    let created = wire.call(7, &request).unwrap().topics;
    created.iter().map(|topic| topic.error_code).collect()
}

/// Increases a topic's partition count to `total`.
fn extend(wire: &mut Wire, topic: &str, total: i32) -> i16 {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(total)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    wire.call(3, &request).unwrap().results[0].error_code
}

fn topics(wire: &mut Wire) -> Vec<String> {
    let request = MetadataRequest::default().with_topics(None);
    let known = wire.call(12, &request).unwrap().topics;
    let names = known.iter().filter_map(|topic| topic.name.as_ref());
    names.map(|name| name.to_string()).collect()
}

/// Sets a config of a role. Returns the error code.
fn alter_role(wire: &mut Wire, name: &str, key: &str, value: &str) -> i16 {
    let query = Query::from(AlterRole {
        name: name.to_owned(),
        configs: [(key.to_owned(), Some(value.to_owned()))].into(),
    });
    wire.call(1, &query.to_request()).unwrap().error_code
}

#[test]
fn a_tenant_is_confined_to_its_prefix_and_its_limits() {
    let users = Users::start(&[]);
    let drave = |line: &str| users.drave(&line.split(' ').collect::<Vec<_>>(), "");
    succeeds(&drave("tenant add acme --member alice --partitions-max 3"));
    succeeds(&drave("tenant add initech --member eve"));
    let (mut alice, mut eve) = (users.user("alice"), users.user("eve"));
    eventually("the tenants to have their permissions", || {
        let created = [
            create(&mut alice, &[("acme.a", 2)]),
            create(&mut eve, &[("initech.a", 9)]),
        ];
        (created == [[0], [0]] || created == [[36], [0]] || created == [[0], [36]]).then_some(())
    });
    assert_eq!(topics(&mut alice), ["acme.a"]);
    assert_eq!(topics(&mut eve), ["initech.a"]);
    assert_eq!(create(&mut alice, &[("initech.b", 1)]), [TOPIC_DENIED]);
    assert_eq!(create(&mut alice, &[("acme", 1)]), [TOPIC_DENIED]);

    assert_eq!(create(&mut alice, &[("acme.b", 2)]), [POLICY_VIOLATION]);
    assert_eq!(extend(&mut alice, "acme.a", 4), POLICY_VIOLATION);
    let each = create(&mut alice, &[("acme.b", 1), ("acme.c", 1)]);
    assert_eq!(each, [0, POLICY_VIOLATION], "one of them still fits");
    succeeds(&drave("tenant add acme --partitions-max 4"));
    assert_eq!(extend(&mut alice, "acme.a", 3), 0);

    let listed = succeeds(&drave("tenant list"));
    assert!(
        listed.contains("alice") && listed.contains("4 of 4"),
        "{listed}"
    );
    let because = succeeds(&drave("acl check alice write topic:acme.a"));
    assert!(because.contains("Role:acme"), "{because}");
    fails(&drave("acl check bob write topic:acme.a"));
    succeeds(&drave("tenant add-member acme bob"));
    let mut bob = users.user("bob");
    eventually("bob to see the topics of acme", || {
        (topics(&mut bob) == ["acme.a", "acme.b"]).then_some(())
    });
    // Listing roles, which `drave acl check` needs, requires the same permission as listing ACLs.
    let roles = Query::from(DescribeRoles { name: None }).to_request();
    assert_eq!(bob.call(1, &roles).unwrap().error_code, CLUSTER_DENIED);
    succeeds(&drave("acl allow bob describe cluster"));
    eventually("bob to see the roles", || {
        let fields = bob.call(1, &roles).unwrap().unknown_tagged_fields;
        let known: Roles = serde_json::from_slice(fields.get(&drave_api::TAG)?).unwrap();
        (known.len() == 2).then_some(())
    });
    // Changing a role requires the same permission as changing ACLs.
    let member = format!("{MEMBER}User:carol");
    succeeds(&drave("acl allow bob alter-configs cluster"));
    assert_eq!(alter_role(&mut bob, "initech", &member, ""), CLUSTER_DENIED);
    succeeds(&drave("acl allow bob alter cluster"));
    assert_eq!(alter_role(&mut bob, "initech", &member, ""), 0);
    succeeds(&drave("tenant remove-member acme bob"));
    eventually("bob to see nothing any more", || {
        topics(&mut bob).is_empty().then_some(())
    });
    fails(&drave("tenant remove-member acme bob"));

    succeeds(&drave("tenant remove acme"));
    eventually("alice to have no permissions", || {
        topics(&mut alice).is_empty().then_some(())
    });
    assert!(!succeeds(&drave("tenant list")).contains("acme"));
    assert!(!succeeds(&drave("acl list")).contains("Role:acme"));
    fails(&drave("tenant remove acme"));
}

#[test]
fn members_of_a_tenant_share_one_quota() {
    let users = Users::start(&[]);
    let drave = |line: &str| users.drave(&line.split(' ').collect::<Vec<_>>(), "");
    fails(&drave("tenant add misspelled --quota producer_bytes=1000"));
    let listed = succeeds(&drave("tenant list"));
    assert!(!listed.contains("misspelled"), "{listed}");
    let add = "tenant add acme --member alice --member bob --quota producer_byte_rate=1000";
    succeeds(&drave(add));
    succeeds(&drave("tenant add initech --member eve"));
    succeeds(&drave("topic create acme.a"));
    succeeds(&drave("topic create initech.a"));
    let wait_ms = |wire: &mut Wire, topic: &str| {
        let batch = Batch::of(&[("", &"x".repeat(8_000))]).encode();
        let response = wire.call(9, &produce_request(topic, 0, -1, batch)).unwrap();
        (response.responses[0].partition_responses[0].error_code == 0)
            .then_some(response.throttle_time_ms)
    };
    let [mut alice, mut bob, mut eve] = ["alice", "bob", "eve"].map(|user| users.user(user));
    eventually("alice to write", || wait_ms(&mut alice, "acme.a"));
    // The other member has used up the shared quota.
    assert!(wait_ms(&mut bob, "acme.a").unwrap() > 0);
    assert_eq!(
        eventually("eve to write", || wait_ms(&mut eve, "initech.a")),
        0
    );
}

#[test]
fn without_an_authorizer_a_tenant_is_not_created_but_can_be_removed() {
    let cluster = Cluster::start();
    let address = cluster.node(1).address();
    let drave = |command: &str| {
        let arguments = ["tenant", command, "unenforced", "--bootstrap", &address];
        run(cluster::drave(), &arguments, "")
    };
    assert!(fails(&drave("add")).contains("nothing was changed"));
    assert!(fails(&drave("remove")).contains("does not exist"));

    // Simulate a tenant that was created while the cluster had an authorizer.
    let mut wire = Wire::connect(&address).unwrap();
    assert_eq!(
        alter_role(&mut wire, "unenforced", PREFIX, "unenforced."),
        0
    );
    eventually("the removal", || {
        drave("remove").status.success().then_some(())
    });
    eventually("the tenant to be gone", || {
        (!drave("remove").status.success()).then_some(())
    });
}

/// An outdated `drave acl check` would otherwise ignore roles, and print a wrong result.
#[test]
fn the_retired_resource_types_of_roles_mirrors_and_remote_storage_are_refused() {
    let cluster = Cluster::start();
    let mut wire = Wire::connect(&cluster.node(1).address()).unwrap();
    for kind in 100..=102 {
        let list = ListConfigResourcesRequest::default().with_resource_types(vec![kind]);
        assert_eq!(wire.call(1, &list).unwrap().error_code, INVALID_REQUEST);

        let resource = DescribeConfigsResource::default().with_resource_type(kind);
        let describe = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let described = wire.call(4, &describe).unwrap().results.remove(0);
        assert_eq!(described.error_code, INVALID_REQUEST);
        assert!(
            described
                .error_message
                .unwrap()
                .contains("older than the broker")
        );

        let resource = AlterConfigsResource::default().with_resource_type(kind);
        let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let altered = wire.call(1, &alter).unwrap().responses.remove(0);
        assert_eq!(altered.error_code, INVALID_REQUEST);
        assert!(
            altered
                .error_message
                .unwrap()
                .contains("older than the broker")
        );
    }
}
