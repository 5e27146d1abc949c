//! A restore and a mirror carry each kind of replicated state and config, or the manual says that
//! they do not. The kinds are the fields of the state machines, and the rows of the config tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use drave_config::{Config, SETTINGS};
use drave_metadata::state::group_configs::{GROUP_CONFIGS, GroupDefault};
use drave_metadata::state::topic_configs::{Kind, TOPIC_CONFIGS};

use self::Fate::{Carried, Named};
use super::fixture::{ACLS, Site};
use super::restore::lose;
use crate::cluster::groups::{GROUP_RESOURCE, commit, committed, configure};
use crate::cluster::kafka::code;
use crate::mirror::operator::Mirror;
use crate::mirror::overrides;
use crate::share_groups::{alter, start_offset};

const TOPIC_RESOURCE: i8 = 2;
/// The topic of the ACL that [`Site::add_alice`] creates.
const TOPIC: &str = "tiered";
const GROUP: &str = "readers";

/// The structs of the replicated state: a prefix for their fields, their file and their name.
const STRUCTS: [(&str, &str, &str); 10] = [
    ("metadata", "metadata/src/state/checkpoint.rs", "State"),
    ("image", "metadata/src/state/image.rs", "Image"),
    ("topic", "metadata/src/state/image.rs", "Topic"),
    ("clients", "metadata/src/state/clients.rs", "Clients"),
    ("coordinator", "groups/src/machine.rs", "State"),
    ("group", "groups/src/stored_group.rs", "GroupState"),
    ("commit", "groups/src/offsets.rs", "CommittedOffset"),
    ("partition", "partition/src/state/view.rs", "Shared"),
    ("shares", SHARES, "SharePartitions"),
    ("share", SHARES, "SharePartition"),
];
const SHARES: &str = "partition/src/state/share/stored.rs";

/// Fields that are not replicated, are derived from others, or only order a cluster's own changes.
const BOOKKEEPING: &str = "metadata.next_group metadata.answered image.topic_names \
    image.applied_index image.offsets_topic image.foreign_brokers image.schema_history \
    coordinator.open_transactions coordinator.snapshot coordinator.bytes partition.clock \
    partition.permits partition.rounds partition.withheld partition.import partition.manifest \
    partition.appended_bytes partition.restores partition.discarded_letters shares.last_revision \
    shares.initial_partitions shares.fences share.revision";

#[derive(Clone, Copy)]
enum Fate {
    /// The function finds the source's state in a cluster.
    Carried(fn(&Site) -> bool),
    /// The manual lists these words as not carried.
    Named(&'static str),
}

/// Fields, and their fate in a restore and in a mirror.
#[rustfmt::skip]
const KINDS: &[(&str, [Fate; 2])] = &[
    ("metadata.image image.topics topic.name topic.partitions partition.log",
        [Carried(|it| it.kafka.read_all(TOPIC, 0).len() == 10); 2]),
    ("topic.configs", [Carried(|it| !overrides(&it.kafka, TOPIC_RESOURCE, TOPIC).is_empty()); 2]),
    ("image.group_configs",
        [Carried(|it| !overrides(&it.kafka, GROUP_RESOURCE, GROUP).is_empty()); 2]),
    ("coordinator.groups group.offsets commit.offset commit.metadata",
        [Carried(|it| committed(&it.kafka, TOPIC, GROUP) == (4, "note".to_owned())); 2]),
    ("partition.shares shares.by_group share.start_offset",
        [Carried(|it| start_offset(&it.kafka, "workers", TOPIC) == 7); 2]),
    ("image.acls", [Carried(|it| it.run("acl list").contains("alice")); 2]),
    ("image.clients clients.users",
        [Carried(|it| it.run("user list").contains("alice")), Named("SCRAM credentials")]),
    ("clients.quotas", [Carried(|it| it.run("quota list").contains("alice")), Named("quotas")]),
    ("image.roles", [Carried(|it| it.run("tenant list").contains("acme")), Named("roles")]),
    ("image.broker_configs",
        [Carried(|it| it.run("cluster config").contains("123456789")), Named("Broker configs")]),
    ("image.tokens image.secret", [Named("delegation tokens"); 2]),
    ("image.cluster_id", [Named("cluster id"); 2]),
    ("topic.id", [Named("topic ids"); 2]),
    ("commit.leader_epoch", [Named("leader epochs"); 2]),
    ("image.brokers image.coordinators", [Named("replica placement"); 2]),
    ("image.feature_level image.first_erasure_group image.first_lag_floor_group",
        [Named("feature level"); 2]),
    ("image.mirrors", [Named("mirrors"); 2]),
    ("image.remote", [Named("past restores"); 2]),
    ("group.classic group.consumer", [Named("members of groups"); 2]),
    ("commit.stamp commit.retention_ms", [Named("expiry times of their offsets"); 2]),
    ("coordinator.transactions group.pending", [Named("transactional ids"); 2]),
    ("metadata.next_producer_id partition.producers partition.conditions",
        [Named("idempotent producers"); 2]),
    ("share.records", [Named("acknowledgements and delivery counts"); 2]),
    ("shares.expired shares.discarded", [Named("counts of expired or discarded records"); 2]),
];

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// Reads the fields from the source code, because some of them are private.
fn fields() -> BTreeSet<String> {
    let mut fields = BTreeSet::new();
    for (prefix, file, name) in STRUCTS {
        let code = read(&format!("crates/{file}"));
        let (_, body) = code.split_once(&format!(" struct {name} {{\n")).unwrap();
        let lines = body.lines().take_while(|it| *it != "}").map(str::trim);
        let names = (lines.filter(|it| !it.starts_with(['/', '#'])))
            .filter_map(|it| it.split_once(": ")?.0.rsplit(' ').next());
        fields.extend(names.map(|it| format!("{prefix}.{it}")));
    }
    fields
}

/// Returns a section of the manual, up to its first warning, as one line.
fn section(page: &str, heading: &str) -> String {
    let page = read(page);
    let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap();
    let lines = rest.lines().take_while(|it| !it.starts_with(['#', '*']));
    Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ")
}

/// Whether the text has the config in backticks, as its name or as `PREFIX.*`.
fn names_config(text: &str, config: &str) -> bool {
    let mut quoted = text.split('`').skip(1).step_by(2);
    quoted.any(|it| {
        it == config
            || it
                .strip_suffix('*')
                .is_some_and(|it| config.starts_with(it))
    })
}

/// The overrides of the topic and of the group.
fn configs(site: &Site) -> BTreeMap<String, String> {
    let mut all = overrides(&site.kafka, TOPIC_RESOURCE, TOPIC);
    all.extend(overrides(&site.kafka, GROUP_RESOURCE, GROUP));
    all
}

/// Creates each kind of state that is carried, and overrides every config of a topic and a group.
fn fill(site: &Site) {
    let topic_configs = TOPIC_CONFIGS.iter().map(|row| match row.default {
        "" if row.kind == Kind::Replicas => (row.name, "*"),
        "" => (row.name, GROUP),
        default => (row.name, default),
    });
    site.create(TOPIC, &Vec::from_iter(topic_configs)).write(10);
    commit(&site.kafka, TOPIC, GROUP, 4, "note");
    assert_eq!(alter(&site.kafka, "workers", TOPIC, 7), code::NONE);
    for row in GROUP_CONFIGS {
        let value = match row.default {
            GroupDefault::Setting(key) => {
                let setting = SETTINGS.iter().find(|it| it.key == key).unwrap();
                setting.value(&Config::default())
            }
            GroupDefault::Text("") => "dlq.name".to_owned(),
            GroupDefault::Text(text) => text.to_owned(),
            GroupDefault::Int(number) => number.to_string(),
            GroupDefault::Long(number) => number.to_string(),
            GroupDefault::Switch(is_on) => is_on.to_string(),
        };
        let error = configure(&site.kafka, GROUP, row.name, Some(&value));
        assert_eq!(error, code::NONE, "{}={value}", row.name);
    }
    site.add_alice();
    site.run("tenant add acme --member bob");
    site.set("log.retention.bytes", "123456789");
}

#[test]
fn all_replicated_state_is_carried_by_a_restore_and_a_mirror_or_named_in_the_manual() {
    let listed = KINDS.iter().map(|it| it.0).chain([BOOKKEEPING]);
    let listed = BTreeSet::from_iter(listed.flat_map(str::split_whitespace).map(str::to_owned));
    let found = fields();
    let differing = Vec::from_iter(found.symmetric_difference(&listed));
    assert!(differing.is_empty(), "update KINDS: {differing:?}");

    let [mut source, restored, standby] = [(); 3].map(|()| Site::start(ACLS));
    fill(&source);
    let expected = configs(&source);
    assert_eq!(expected.len(), TOPIC_CONFIGS.len() + GROUP_CONFIGS.len());
    let mirror = Mirror::create(&standby.cluster, &source.cluster.bootstrap(), "--acls");
    mirror.run("describe --wait");
    restored.run(&lose(&mut source));
    mirror.run("promote --now --yes");

    let copies = [
        (restored, "docs/BACKUP.md", "What is not restored"),
        (standby, "docs/MIGRATING.md", "What is not copied"),
    ];
    for (column, (site, page, heading)) in copies.iter().enumerate() {
        let manual = section(page, heading);
        for (fields, fates) in KINDS {
            match fates[column] {
                Carried(is_found) => assert!(is_found(site), "{heading}: {fields}"),
                Named(words) => assert!(manual.contains(words), "{page} lacks `{words}`"),
            }
        }
        let found = configs(site);
        for (name, value) in &expected {
            let value = (!names_config(&manual, name)).then_some(value);
            assert_eq!(found.get(name), value, "{page}: {name}");
        }
    }
}
