//! The group types with broker-side assignment.

use std::sync::Arc;

use crate::group_type::GroupType;
use crate::streams::topology::Topology;

/// The type of a group, with the state specific to that type.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Kind {
    /// Each partition is assigned to one member.
    #[default]
    Consumer,
    /// Members can share a partition.
    Share,
    /// Members are assigned the tasks of this topology.
    Streams(Arc<Topology>),
}

impl Kind {
    /// The group type as reported to clients.
    pub fn group_type(&self) -> GroupType {
        match self {
            Kind::Consumer => GroupType::Consumer,
            Kind::Share => GroupType::Share,
            Kind::Streams(_) => GroupType::Streams,
        }
    }

    pub(crate) fn is_share(&self) -> bool {
        matches!(self, Kind::Share)
    }

    pub(crate) fn topology(&self) -> Option<&Arc<Topology>> {
        match self {
            Kind::Streams(topology) => Some(topology),
            Kind::Consumer | Kind::Share => None,
        }
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.topology().map_or(0, |topology| topology.bytes())
    }
}
