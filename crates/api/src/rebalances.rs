//! The latest rebalances of a group, for `drave group describe` and the console.

use serde::{Deserialize, Serialize};

/// Asks a group's coordinator for the group's latest rebalances, newest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rebalances {
    /// The group id.
    pub group: String,
}

/// The start of a rebalance, or the removal of a member during a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// Milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The generation or group epoch that the rebalance leads to.
    pub epoch: i32,
    /// The `reason` label of the metrics, such as `session_timeout`.
    pub reason: String,
    /// The member that caused the rebalance, if any.
    pub member_id: Option<String>,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: Option<String>,
    /// The member's IP address.
    pub host: Option<String>,
    /// The reason in the client's JoinGroup or LeaveGroup request.
    pub client_reason: Option<String>,
}

impl Rebalance {
    fn texts(&self) -> impl Iterator<Item = &str> {
        let optional = [
            &self.member_id,
            &self.instance_id,
            &self.client_id,
            &self.host,
            &self.client_reason,
        ];
        std::iter::once(&*self.reason).chain(optional.map(|it| it.as_deref().unwrap_or_default()))
    }

    /// Estimated memory, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Rebalance>() + self.texts().map(str::len).sum::<usize>()
    }
}
