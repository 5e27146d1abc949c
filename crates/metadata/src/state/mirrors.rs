//! The replicated state of mirrors. Persisted from feature level 9 on: never reorder fields or
//! variants.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::acls::Acl;
use super::shared_map;

/// All mirrors and their topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Mirrors {
    /// The mirrors, by name.
    #[serde(with = "shared_map")]
    pub by_name: OrdMap<String, Arc<Mirror>>,
    /// By topic name. A topic is listed before it is created, so it never accepts a producer. A
    /// promoted topic stays listed after its deletion, so it is not mirrored again.
    #[serde(with = "shared_map")]
    pub topics: OrdMap<String, MirroredTopic>,
}

impl Mirrors {
    /// The phase of the topic with this name and id; `None` if no mirror has created it.
    pub fn phase(&self, topic: &str, id: Uuid) -> Option<Phase> {
        let mirrored = self.topics.get(topic).filter(|it| it.id == id);
        mirrored.map(|it| it.phase)
    }

    /// The topics of a mirror, ordered by name.
    pub fn topics_of<'a>(
        &'a self,
        mirror: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a MirroredTopic)> {
        self.topics
            .iter()
            .filter(move |(_, it)| it.mirror == mirror)
    }
}

/// A link to a source cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mirror {
    /// Random id, which identifies a repeated creation.
    pub id: Uuid,
    /// The operator's settings.
    pub settings: Settings,
    /// The source's TLS and SASL settings.
    pub credentials: Credentials,
    /// A paused mirror copies nothing.
    pub is_paused: bool,
    /// The latest planned promotion.
    pub promotion: Option<Promotion>,
    /// The ACLs that this mirror has created. It deletes no others.
    pub acls: BTreeSet<Acl>,
}

/// The settings of a mirror, without secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The source's bootstrap servers: `HOST:PORT`, separated by commas.
    pub bootstrap: String,
    /// A regular expression for whole topic names; empty for all.
    pub topics: String,
    /// A regular expression for topics that are left out.
    pub exclude_topics: Option<String>,
    /// A regular expression for whole group ids; empty for all.
    pub groups: String,
    /// Whether ACLs are copied.
    pub acls: bool,
    /// The limit on fetched bytes, for the whole cluster.
    pub bytes_per_second: Option<u64>,
}

/// Kafka client properties that refer to no files. `Debug` omits them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials(pub BTreeMap<String, String>);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(redacted)")
    }
}

/// A planned promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// Random id, chosen by the client.
    pub id: Uuid,
    /// How long the source's log end offsets must not advance.
    pub quiet_ms: u32,
    /// The promotion is refused at this time, in ms since 1970.
    pub deadline_ms: i64,
    /// `None` while its topics are [`Phase::Draining`].
    pub verdict: Option<Verdict>,
}

/// The outcome of a planned promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All its topics become writable.
    Accepted {
        /// Sentences about consumer groups that need the operator's attention.
        warnings: Vec<String>,
    },
    /// All its topics remain mirrored.
    Refused {
        /// The evidence and the remedy.
        reason: String,
    },
}

/// A topic of a mirror. It has the same name in both clusters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredTopic {
    /// The name of the mirror.
    pub mirror: String,
    /// The topic id in this cluster.
    pub id: Uuid,
    /// The topic id in the source; nil if the source has no topic ids.
    pub source_id: Uuid,
    /// How far the migration has come.
    pub phase: Phase,
    /// When the topic became writable, in ms since 1970.
    pub promoted_at_ms: Option<i64>,
}

/// The life cycle of a mirrored topic. Only `Draining` can go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Leaders copy the source. Producers get a fatal error.
    Mirroring,
    /// A planned promotion waits for zero lag. Producers get a retriable error.
    Draining,
    /// The promotion is decided, and leaders end their imports. Producers get a retriable error.
    Promoting,
    /// An ordinary topic.
    Promoted,
}

impl Phase {
    /// Whether records, configs and group offsets are copied from the source.
    pub fn follows_source(self) -> bool {
        matches!(self, Phase::Mirroring | Phase::Draining)
    }
}
