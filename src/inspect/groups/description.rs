//! The description of a group and its members, for `drave group describe`.

use std::collections::BTreeMap;

use serde::Serialize;

/// A group of any protocol.
pub(crate) struct Description {
    pub(crate) state: String,
    pub(crate) protocol: &'static str,
    pub(crate) members: Vec<Member>,
}

/// A member of a group.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    /// IP address.
    pub(crate) host: String,
    #[serde(skip)]
    pub(crate) partitions: Vec<(String, i32)>,
}

impl Description {
    /// Positions in `members` by topic and partition.
    pub(crate) fn owners(&self) -> BTreeMap<(String, i32), &Member> {
        let members = self.members.iter();
        let owned = members.flat_map(|member| {
            let partitions = member.partitions.iter();
            partitions.map(move |partition| (partition.clone(), member))
        });
        owned.collect()
    }
}

/// Brokers put a slash before the address, as Java prints it.
pub(crate) fn address(host: &str) -> String {
    host.trim_start_matches('/').to_owned()
}
