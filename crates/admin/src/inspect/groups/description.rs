//! The description of a group and its members, for `drave group describe`.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_api::upgrade_fields::group_pause::PauseStatus;
use drave_primitives::CollectTree;
use serde::Serialize;

/// A group of any protocol.
pub struct Description {
    pub state: String,
    pub protocol: &'static str,
    pub members: Vec<Member>,
    pub pause: Option<PauseStatus>,
}

/// A member of a group.
#[derive(Clone, Debug, Serialize)]
pub struct Member {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's IP address.
    pub host: String,
    /// The assigned partitions, as topic name and index.
    #[serde(skip)]
    pub partitions: Vec<(String, i32)>,
}

impl Description {
    /// `fields` are the group's tagged fields, which contain the status of its pause.
    pub(crate) fn new(
        state: &str,
        protocol: &'static str,
        members: impl Iterator<Item = Member>,
        fields: &BTreeMap<i32, Bytes>,
    ) -> Description {
        Description {
            state: state.to_owned(),
            protocol,
            members: members.collect(),
            pause: PauseStatus::decode(fields),
        }
    }

    /// Maps each assigned topic and partition to its member.
    pub(crate) fn owners(&self) -> BTreeMap<(String, i32), &Member> {
        let members = self.members.iter();
        let owned = members.flat_map(|member| {
            let partitions = member.partitions.iter();
            partitions.map(move |partition| (partition.clone(), member))
        });
        owned.collect_tree()
    }
}

/// Removes the leading slash that brokers add to a host, as in Java's address format.
pub(crate) fn address(host: &str) -> String {
    host.trim_start_matches('/').to_owned()
}
