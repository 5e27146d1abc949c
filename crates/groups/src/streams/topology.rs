//! The topology of a Streams application, as its members describe it. The type's layout is a
//! persisted format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Parts of an application that share no topic but internal ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Chosen by the application.
    pub epoch: i32,
    /// Ordered by id. Tasks have the position of their subtopology, so that a group never changes its topology.
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology. All lists are ordered.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subtopology {
    /// Identifies the subtopology within its topology.
    pub id: String,
    /// Topics that it reads and that are there before the application.
    pub sources: Vec<String>,
    /// Internal topics that it reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// Internal topics that it writes for others.
    pub repartition_sinks: Vec<String>,
    /// Internal topics with the state of its tasks.
    pub changelogs: Vec<InternalTopic>,
    /// Sets of topics that need the same number of partitions.
    pub copartitioned: Vec<BTreeSet<String>>,
}

/// A topic that the broker creates for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InternalTopic {
    /// Topic name.
    pub name: String,
    /// 0 if it follows from other topics.
    pub partitions: i32,
    /// 0 for the broker's default.
    pub replication_factor: i16,
    /// Names and values of the configs to create the topic with.
    pub configs: Vec<(String, String)>,
}

impl Topology {
    /// Puts everything in order, so that topologies that say the same are equal.
    pub fn new(epoch: i32, mut subtopologies: Vec<Subtopology>) -> Topology {
        for subtopology in &mut subtopologies {
            let internal = subtopology.repartition_sources.iter_mut();
            internal
                .chain(&mut subtopology.changelogs)
                .for_each(|topic| topic.configs.sort());
            subtopology.sources.sort();
            subtopology.repartition_sources.sort();
            subtopology.repartition_sinks.sort();
            subtopology.changelogs.sort();
            subtopology.copartitioned.sort();
        }
        subtopologies.sort();
        Topology {
            epoch,
            subtopologies,
        }
    }

    /// Position of a subtopology.
    pub fn position(&self, id: &str) -> Option<usize> {
        let subtopologies = &self.subtopologies;
        let found = subtopologies.binary_search_by(|it| it.id.as_str().cmp(id));
        found.ok()
    }

    /// Names of all topics that it reads or needs.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.subtopologies.iter().flat_map(|subtopology| {
            let changelogs = subtopology.changelogs.iter();
            let changelogs = changelogs.map(|topic| topic.name.as_str());
            subtopology.inputs().chain(changelogs)
        })
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.subtopologies.iter().map(Subtopology::bytes).sum()
    }
}

impl Subtopology {
    /// Names of the topics that it reads. A task reads the partitions with its number.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &str> {
        let internal = self.repartition_sources.iter();
        let internal = internal.map(|topic| topic.name.as_str());
        self.sources.iter().map(String::as_str).chain(internal)
    }

    /// Whether its tasks have state, which standby tasks copy.
    pub(crate) fn has_state(&self) -> bool {
        !self.changelogs.is_empty()
    }

    fn bytes(&self) -> usize {
        let text = |text: &String| size_of::<String>() + text.len();
        let internal = self.repartition_sources.iter().chain(&self.changelogs);
        let internal = internal.map(|topic| {
            let configs = topic.configs.iter();
            let configs = configs.map(|(name, value)| text(name) + text(value));
            size_of::<InternalTopic>() + topic.name.len() + configs.sum::<usize>()
        });
        let names = self.sources.iter().chain(&self.repartition_sinks);
        let names = names.chain(self.copartitioned.iter().flatten());
        size_of::<Subtopology>()
            + self.id.len()
            + names.map(text).sum::<usize>()
            + internal.sum::<usize>()
    }
}
