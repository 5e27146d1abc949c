//! Kafka's group types.

use drave_metadata::state::feature_level::{
    CONSUMER_PROTOCOL, FeatureLevel, SHARE_GROUPS, STREAMS_GROUPS,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupType {
    #[default]
    Classic,
    Consumer,
    Share,
    Streams,
}

impl GroupType {
    /// The level that the cluster needs for such groups.
    pub fn feature_level(self) -> FeatureLevel {
        match self {
            GroupType::Classic => FeatureLevel::default(),
            GroupType::Consumer => CONSUMER_PROTOCOL,
            GroupType::Share => SHARE_GROUPS,
            GroupType::Streams => STREAMS_GROUPS,
        }
    }

    /// Name in ListGroups.
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
            GroupType::Streams => "streams",
        }
    }
}
