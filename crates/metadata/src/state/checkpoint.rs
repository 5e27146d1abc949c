//! The contents and the encoding of the metadata state machine's checkpoint.
//!
//! Checkpoints are persisted as [`codec`] records. Older formats remain readable, and the types
//! that describe them never change.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use drave_raft::codec::{FieldsReader, FieldsWriter};
use drave_raft::{FormatError, ReplicaId, codec};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state::acls::Acl;
use crate::state::clients::Clients;
use crate::state::image::{
    BrokerRegistration, COORDINATOR_GROUP_MIN, Endpoint, GroupNumber, Image, Move,
    PARTITION_GROUP_MIN, Placement, Topic,
};
use crate::state::mirrors::SchemaSource;
use crate::state::reply_cache::ReplyCache;
use crate::state::tagged_sections::TaggedSections;
use crate::state::tokens::{Secret, Token};

/// The version that introduced each field of a checkpoint. A stored checkpoint contains all fields
/// up to its version. The first version is [`format1`].
mod version {
    /// A [`super::State`].
    pub(super) const STATE: u8 = 2;
    /// The feature level.
    pub(super) const LEVEL: u8 = 3;
    /// Configs of groups.
    pub(super) const GROUP_CONFIGS: u8 = 4;
    /// Reassignments in progress.
    pub(super) const MOVES: u8 = 5;
    /// ACLs.
    pub(super) const ACLS: u8 = 6;
    /// Listeners of the brokers.
    pub(super) const ENDPOINTS: u8 = 7;
    /// Delegation tokens.
    pub(super) const TOKENS: u8 = 8;
    /// Configs of roles.
    pub(super) const ROLES: u8 = 9;
    /// The cluster's secret.
    pub(super) const SECRET: u8 = 10;
    /// Mirrors.
    pub(super) const MIRRORS: u8 = 11;
    /// Remote storage.
    pub(super) const REMOTE: u8 = 12;
    /// Replies to the newest requests.
    pub(super) const ANSWERED: u8 = 13;
    /// The additional mirror state from feature level 11 on.
    pub(super) const MIRROR_STATES: u8 = 14;
    /// The options and gaps of a restore.
    pub(super) const RESTORE_LOSSES: u8 = 15;
    /// The history of the schema registry, and the registries that mirrors copy.
    pub(super) const SCHEMAS: u8 = 16;
    /// The Raft groups whose reassignment a rebalance has started.
    pub(super) const REBALANCES: u8 = 17;
    /// The account of a restore.
    pub(super) const RESTORE_ACCOUNT: u8 = 18;
    /// The cluster ids and the last known offsets of the mirrors' sources.
    pub(super) const MIRROR_SOURCES: u8 = 19;
    /// The first partition that was created after an upgrade to feature level 14.
    pub(super) const ERASURE: u8 = 20;
    /// The tagged sections, which hold all newer state.
    pub(super) const SECTIONS: u8 = 21;
}
/// The section with the first partition that was created after an upgrade to feature level 15.
const LAG_FLOOR_SECTION: u8 = 1;

/// Configs by resource name.
type Configs = BTreeMap<String, BTreeMap<String, String>>;
/// Reassignments by Raft group.
type Moves = BTreeMap<GroupNumber, Move>;
/// Endpoints by broker.
type Endpoints = BTreeMap<u32, Vec<Endpoint>>;
/// The registry's history, and the sources' registries by mirror name.
type Schemas = (Uuid, BTreeMap<String, SchemaSource>);

/// Contents of a checkpoint. Persisted: a new field needs a tagged section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) image: Arc<Image>,
    /// Raft group id of the next partition. Only grows: ids are never reused.
    pub(crate) next_group: u64,
    /// First producer id that was never allocated.
    pub(crate) next_producer_id: i64,
    /// Encoded as a separate checkpoint field, from feature level 11 on.
    #[serde(skip)]
    pub(crate) answered: ReplyCache,
}

impl Default for State {
    fn default() -> Self {
        Self {
            image: Arc::default(),
            next_group: PARTITION_GROUP_MIN,
            next_producer_id: 0,
            answered: ReplyCache::default(),
        }
    }
}

pub(crate) fn encode(state: &State) -> Bytes {
    let mut state = state.clone();
    let stored = Arc::make_mut(&mut state.image);
    stored.clients.store(&mut stored.broker_configs);
    let image = &state.image;
    let groups: BTreeMap<_, _> = image.group_configs.iter().collect();
    let moving = image.placements();
    let moving = moving.filter_map(|placed| Some((placed.group, placed.moving.as_ref()?)));
    let moving: BTreeMap<_, _> = moving.collect();
    let rebalanced = moving.iter().filter(|(_, it)| it.is_rebalance);
    let rebalanced: Vec<GroupNumber> = rebalanced.map(|(group, _)| *group).collect();
    let acls: Vec<Acl> = image.acls.iter().collect();
    let endpoints = image.brokers.iter();
    let endpoints = endpoints.map(|(id, broker)| (id, &broker.endpoints));
    let endpoints: BTreeMap<_, _> = endpoints.filter(|(_, it)| !it.is_empty()).collect();
    let tokens: Vec<&Token> = image.tokens.iter().collect();
    let roles: BTreeMap<_, _> = image.roles.configs().iter().collect();
    let mirror_states = image.mirrors.states();
    let schemas: Schemas = (image.schema_history, image.mirrors.schema_sources());
    let mirror_sources = image.mirrors.sources();
    let sections = TaggedSections::default().with(LAG_FLOOR_SECTION, &image.first_lag_floor_group);
    FieldsWriter::new(version::SECTIONS)
        .field(version::STATE, &state)
        .field(version::LEVEL, &image.feature_level)
        .field(version::GROUP_CONFIGS, &groups)
        .field(version::MOVES, &moving)
        .field(version::ACLS, &acls)
        .field(version::ENDPOINTS, &endpoints)
        .field(version::TOKENS, &tokens)
        .field(version::ROLES, &roles)
        .field(version::SECRET, &image.secret)
        .field(version::MIRRORS, &image.mirrors)
        .field(version::REMOTE, &image.remote)
        .field(version::ANSWERED, &state.answered)
        .field(version::MIRROR_STATES, &mirror_states)
        .field(version::RESTORE_LOSSES, &image.remote.losses)
        .field(version::SCHEMAS, &schemas)
        .field(version::REBALANCES, &rebalanced)
        .field(version::RESTORE_ACCOUNT, &image.remote.account)
        .field(version::MIRROR_SOURCES, &mirror_sources)
        .field(version::ERASURE, &image.first_erasure_group)
        .field(version::SECTIONS, &sections)
        .finish()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<State, FormatError> {
    if codec::version_of(bytes)? == format1::FORMAT {
        let state: format1::State = codec::decode(format1::FORMAT, bytes)?;
        let mut state = State::from(state);
        let image = Arc::make_mut(&mut state.image);
        image.clients = Clients::restore(&mut image.broker_configs);
        return Ok(state);
    }
    let mut fields = FieldsReader::new(version::STATE..=version::SECTIONS, bytes)?;
    let mut state: State = fields.first()?;
    let image = Arc::make_mut(&mut state.image);
    image.feature_level = fields.field(version::LEVEL)?.unwrap_or_default();
    let groups: Option<Configs> = fields.field(version::GROUP_CONFIGS)?;
    image.group_configs = groups.unwrap_or_default().into();
    let mut moves: Moves = fields.field(version::MOVES)?.unwrap_or_default();
    let acls: Option<Vec<Acl>> = fields.field(version::ACLS)?;
    image.acls = acls.into_iter().flatten().collect();
    let endpoints: Option<Endpoints> = fields.field(version::ENDPOINTS)?;
    for (broker, endpoints) in endpoints.unwrap_or_default() {
        if let Some(broker) = image.brokers.get_mut(&broker) {
            Arc::make_mut(broker).endpoints = endpoints;
        }
    }
    let tokens: Option<Vec<Token>> = fields.field(version::TOKENS)?;
    image.tokens = tokens.into_iter().flatten().collect();
    let roles: Option<Configs> = fields.field(version::ROLES)?;
    image.roles = roles.unwrap_or_default().into();
    let secret: Option<Option<Secret>> = fields.field(version::SECRET)?;
    image.secret = secret.flatten();
    image.mirrors = fields.field(version::MIRRORS)?.unwrap_or_default();
    image.remote = fields.field(version::REMOTE)?.unwrap_or_default();
    state.answered = fields.field(version::ANSWERED)?.unwrap_or_default();
    image
        .mirrors
        .restore_states(fields.field(version::MIRROR_STATES)?.unwrap_or_default());
    Arc::make_mut(&mut image.remote).losses =
        fields.field(version::RESTORE_LOSSES)?.unwrap_or_default();
    let schemas: Option<Schemas> = fields.field(version::SCHEMAS)?;
    let (history, sources) = schemas.unwrap_or_default();
    image.schema_history = history;
    image.mirrors.restore_schema_sources(sources);
    let rebalanced: Option<Vec<GroupNumber>> = fields.field(version::REBALANCES)?;
    for group in rebalanced.unwrap_or_default() {
        moves.entry(group).and_modify(|it| it.is_rebalance = true);
    }
    image.edit_placements(
        |it| moves.contains_key(&it.group),
        |it| it.moving = moves.get(&it.group).cloned(),
    );
    Arc::make_mut(&mut image.remote).account =
        fields.field(version::RESTORE_ACCOUNT)?.unwrap_or_default();
    let mirror_sources = fields.field(version::MIRROR_SOURCES)?.unwrap_or_default();
    image.mirrors.restore_sources(mirror_sources);
    image.first_erasure_group = fields.field(version::ERASURE)?.unwrap_or_default();
    let mut sections: TaggedSections = fields.field(version::SECTIONS)?.unwrap_or_default();
    image.first_lag_floor_group = sections.take(LAG_FLOOR_SECTION)?;
    sections.finish()?;
    fields.finish()?;
    image.clients = Clients::restore(&mut image.broker_configs);
    Ok(state)
}

/// The first format. Placements never changed then, so each has only its initial replicas.
mod format1 {
    use super::*;

    pub(crate) const FORMAT: u8 = 1;

    #[derive(Deserialize)]
    #[cfg_attr(test, derive(Serialize))]
    pub(crate) struct State {
        pub(crate) image: ImageRecord,
        pub(crate) next_group: u64,
        pub(crate) next_producer_id: i64,
    }

    #[derive(Deserialize)]
    #[cfg_attr(test, derive(Serialize))]
    pub(crate) struct ImageRecord {
        pub(crate) cluster_id: Uuid,
        pub(crate) brokers: BTreeMap<u32, Arc<BrokerRegistration>>,
        pub(crate) topics: BTreeMap<String, TopicRecord>,
        pub(crate) topic_names: BTreeMap<Uuid, String>,
        pub(crate) coordinators: Vec<Vec<ReplicaId>>,
        pub(crate) broker_configs: BTreeMap<String, BTreeMap<String, String>>,
        pub(crate) applied_index: u64,
    }

    #[derive(Deserialize)]
    #[cfg_attr(test, derive(Serialize))]
    pub(crate) struct TopicRecord {
        pub(crate) id: Uuid,
        pub(crate) name: String,
        pub(crate) partitions: Vec<PlacementRecord>,
        pub(crate) configs: BTreeMap<String, String>,
    }

    #[derive(Deserialize)]
    #[cfg_attr(test, derive(Serialize))]
    pub(crate) struct PlacementRecord {
        pub(crate) group: GroupNumber,
        pub(crate) replicas: Vec<ReplicaId>,
    }

    impl From<State> for super::State {
        fn from(old: State) -> Self {
            let topic = |(name, old): (String, TopicRecord)| {
                let partitions = old.partitions.into_iter();
                let topic = Topic {
                    id: old.id,
                    name: old.name,
                    partitions: partitions
                        .map(|old| Placement::new(old.group, old.replicas))
                        .collect(),
                    configs: old.configs,
                };
                (name, Arc::new(topic))
            };
            let coordinators = (COORDINATOR_GROUP_MIN..).zip(old.image.coordinators);
            let mut image = Image {
                cluster_id: old.image.cluster_id,
                brokers: old.image.brokers.into(),
                topics: old.image.topics.into_iter().map(topic).collect(),
                topic_names: old.image.topic_names.into(),
                coordinators: Arc::new(
                    coordinators
                        .map(|(group, replicas)| Placement::new(group, replicas))
                        .collect(),
                ),
                broker_configs: old.image.broker_configs.into(),
                applied_index: old.image.applied_index,
                ..Image::default()
            };
            // The version that wrote this format did not update placements when a broker registered
            // a new directory. Later versions do, so update them to get the same state.
            image.update_placements();
            Self {
                image: Arc::new(image),
                next_group: old.next_group,
                next_producer_id: old.next_producer_id,
                answered: Default::default(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use imbl::OrdMap;

    use super::*;
    use crate::broker::replacement::tests::{new_move, registration, replica};
    use crate::state::acls::{Operation, PatternType, Permission, ResourceType};
    use crate::state::feature_level::FeatureLevel;
    use crate::state::tokens::tests::token;

    fn broker(id: u32, directory: u128) -> (u32, Arc<BrokerRegistration>) {
        let registration = BrokerRegistration {
            incarnation: 2,
            host: "h".into(),
            port: 9092,
            peer_address: "127.0.0.1:9093".parse().expect("an address"),
            ..registration(replica(id, directory))
        };
        (id, Arc::new(registration))
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn unhex(digits: &str) -> Vec<u8> {
        let starts = (0..digits.len()).step_by(2);
        starts
            .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap())
            .collect()
    }

    /// Broker 1 had data directory 7 when the partitions were placed, and now has directory 9.
    fn state() -> State {
        let initial_voters = vec![replica(1, 7), replica(2, 8)];
        let placement = |group| Placement {
            group,
            replicas: vec![replica(1, 9), replica(2, 8)],
            initial_voters: Some(initial_voters.clone()),
            moving: None,
        };
        let id = Uuid::from_u128(5);
        let topic = Topic {
            id,
            name: "t".into(),
            partitions: vec![placement(1024)],
            configs: BTreeMap::from([("k".into(), "v".into())]),
        };
        let image = Image {
            cluster_id: Uuid::from_u128(3),
            brokers: [broker(1, 9), broker(2, 8)].into_iter().collect(),
            topics: OrdMap::unit("t".into(), Arc::new(topic)),
            topic_names: OrdMap::unit(id, "t".into()),
            coordinators: Arc::new(vec![placement(COORDINATOR_GROUP_MIN)]),
            applied_index: 6,
            ..Image::default()
        };
        State {
            image: Arc::new(image),
            next_group: 1025,
            next_producer_id: 4,
            answered: Default::default(),
        }
    }

    /// The same state in the first format.
    fn old_state() -> format1::State {
        let new = state();
        let image = &new.image;
        let initial_voters = vec![replica(1, 7), replica(2, 8)];
        let topic = |(name, topic): (&String, &Arc<Topic>)| {
            let partition = format1::PlacementRecord {
                group: 1024,
                replicas: initial_voters.clone(),
            };
            let record = format1::TopicRecord {
                id: topic.id,
                name: name.clone(),
                partitions: vec![partition],
                configs: topic.configs.clone(),
            };
            (name.clone(), record)
        };
        format1::State {
            image: format1::ImageRecord {
                cluster_id: image.cluster_id,
                brokers: image.brokers.clone().into_iter().collect(),
                topics: image.topics.iter().map(topic).collect(),
                topic_names: image.topic_names.clone().into_iter().collect(),
                coordinators: vec![initial_voters.clone()],
                broker_configs: image.broker_configs.clone().into_iter().collect(),
                applied_index: image.applied_index,
            },
            next_group: new.next_group,
            next_producer_id: new.next_producer_id,
        }
    }

    /// Changes [`state`] at a feature level, and checks that it is stored in a checkpoint that
    /// consists of `format`, the golden fields and the hex digits of `tail`. Returns that state.
    #[track_caller]
    fn assert_encoding(
        level: u16,
        format: u8,
        tail: &str,
        change: impl FnOnce(&mut Image),
    ) -> State {
        let mut state = state();
        let image = Arc::make_mut(&mut state.image);
        image.feature_level = FeatureLevel(level);
        change(image);
        let fields = format!("{}{}", &GOLDEN[2..], tail.replace(' ', ""));
        let stored = decode(&unhex(&format!("{format:02x}{fields}"))).expect("a released format");
        assert_eq!(stored, state);
        let written = encode(&state);
        assert!(hex(&written).starts_with(&format!("{:02x}{fields}", version::SECTIONS)));
        assert_eq!(decode(&written).expect("our own bytes"), state);
        stored
    }

    #[test]
    fn a_checkpoint_without_a_feature_level_has_the_first_one() {
        assert_encoding(1, 2, "", |_| {});
    }

    #[test]
    fn a_raised_feature_level_is_encoded_after_the_state() {
        assert_encoding(258, 3, "fb0201", |_| {});
    }

    #[test]
    fn group_configs_are_encoded_after_the_feature_level() {
        assert_encoding(4, 4, "04 01 0167 01 016b 0176", |image| {
            let configs = BTreeMap::from([("k".to_owned(), "v".to_owned())]);
            image.group_configs = OrdMap::unit("g".into(), configs);
        });
    }

    #[test]
    fn reassignments_are_encoded_after_the_group_configs() {
        assert_encoding(5, 5, "0500 01fb0004 03 010405 00", |image| {
            let topic = Arc::make_mut(image.topics.get_mut("t").expect("a topic"));
            topic.partitions[0].moving = Some(new_move(3, vec![replica(4, 5)], None));
        });
    }

    #[test]
    fn acls_are_encoded_after_the_reassignments() {
        let acl = Acl {
            resource_type: ResourceType::Cluster,
            pattern: PatternType::Literal,
            name: "kafka-cluster".into(),
            principal: "User:a".into(),
            host: "*".into(),
            operation: Operation::Alter,
            permission: Permission::Deny,
        };
        let tail = "07 00 00 01 02 00 0d6b61666b612d636c7573746572 06557365723a61 012a 05 00";
        assert_encoding(7, 6, tail, |image| image.acls = [acl].into_iter().collect());
    }

    #[test]
    fn broker_listeners_are_encoded_after_the_acls() {
        let tail = "07 00 00 00 01 02 01 09504c41494e54455854 00 020168fb8423";
        assert_encoding(7, 7, tail, |image| {
            let broker = Arc::make_mut(image.brokers.get_mut(&2).expect("a broker"));
            broker.endpoints = vec![Endpoint::of("h:9092".parse().expect("an address"))];
        });
    }

    #[test]
    fn tokens_are_encoded_after_the_listeners() {
        let tail = "07 00 00 00 00 01 0174 0a557365723a616c696365 0a557365723a6361726f6c 01 08557365723a626f62 02 14 28 02 0708";
        assert_encoding(7, 8, tail, |image| {
            image.tokens = [token("t")].into_iter().collect();
        });
    }

    #[test]
    fn roles_are_encoded_after_the_tokens() {
        let tail = "07 00 00 00 00 00 01 0172 01 0d6d656d6265722e557365723a61 00";
        let restored = assert_encoding(7, 9, tail, |image| {
            let configs = BTreeMap::from([("member.User:a".to_owned(), String::new())]);
            image.roles = BTreeMap::from([("r".to_owned(), configs)]).into();
        });
        assert_eq!(restored.image.roles.of("User:a"), ["Role:r"]);
    }

    #[test]
    fn the_secret_is_encoded_after_the_roles() {
        assert_encoding(7, 10, "07 00 00 00 00 00 00 01 02 0708", |image| {
            image.secret = Some(Secret(vec![7, 8]));
        });
    }

    #[test]
    fn the_schema_history_is_encoded_after_the_losses_of_a_restore() {
        let history = "100000000000000000000000000000000900";
        let mut recovered = state();
        Arc::make_mut(&mut recovered.image).schema_history = Uuid::from_u128(9);
        let written = hex(&encode(&recovered));
        let (before, _) = written.rsplit_once(history).expect("the history");
        let stored = format!("{:02x}{}{history}", version::SCHEMAS, &before[2..]);
        assert_eq!(decode(&unhex(&stored)).expect("format 16"), recovered);
    }

    #[test]
    fn checkpoint_format_1_is_read_and_upgraded() {
        let bytes = codec::encode(format1::FORMAT, &old_state());
        assert_eq!(hex(&bytes), GOLDEN_1);
        assert_eq!(decode(&bytes).expect("the first format"), state());
    }

    const GOLDEN: &str = "\
        02100000000000000000000000000000000302010109020168fb8423007f000001fb852300000202\
        08020168fb8423007f000001fb852300000101741000000000000000000000000000000005017401\
        fb0004020109020801020107020801016b0176011000000000000000000000000000000005017401\
        1002010902080102010702080006fb010408";
    const GOLDEN_1: &str = "\
        01100000000000000000000000000000000302010109020168fb8423007f000001fb852300000202\
        08020168fb8423007f000001fb852300000101741000000000000000000000000000000005017401\
        fb0004020107020801016b0176011000000000000000000000000000000005017401020107020800\
        06fb010408";
}
