//! The topology of a Streams application, as its members describe it. The type's layout is a
//! persisted format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The subtopologies of an application, which share only internal topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The topology epoch, chosen by the application.
    pub epoch: i32,
    /// Sorted by id. Tasks refer to subtopologies by position, so a group never changes its
    /// topology.
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology. All lists are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subtopology {
    /// Identifies the subtopology within its topology.
    pub id: String,
    /// The source topics, which must exist before the application starts.
    pub sources: Vec<String>,
    /// The repartition topics that the subtopology reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// The repartition topics that the subtopology writes.
    pub repartition_sinks: Vec<String>,
    /// The changelog topics that hold the state of its tasks.
    pub changelogs: Vec<InternalTopic>,
    /// Sets of topics that need the same number of partitions.
    pub copartitioned: Vec<BTreeSet<String>>,
}

/// A topic that the broker creates for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InternalTopic {
    /// Topic name.
    pub name: String,
    /// The partition count; 0 if it is derived from other topics.
    pub partitions: i32,
    /// 0 for the broker's default.
    pub replication_factor: i16,
    /// Names and values of the configs to create the topic with.
    pub configs: Vec<(String, String)>,
}

impl Topology {
    /// Sorts all lists, so that equivalent topologies compare equal.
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

    /// Names of all topics that the topology reads or needs.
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
    /// Names of the input topics. Task N reads partition N of each.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &str> {
        let internal = self.repartition_sources.iter();
        let internal = internal.map(|topic| topic.name.as_str());
        self.sources.iter().map(String::as_str).chain(internal)
    }

    /// Whether the subtopology's tasks are stateful, and can therefore have standby tasks.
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
