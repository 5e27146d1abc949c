//! Code shared by the handlers for consumer, share and streams groups.

use drave_groups::Groups;
use drave_groups::assigned::{Accepted, Heartbeat, Refused};
use drave_groups::coordinator::AssignedDescription;
use drave_groups::group_type::GroupType;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::group_admin::not_described;
use crate::handlers::outcome::nullable_text;

/// Passes a heartbeat to the coordinator. Also returns the heartbeat interval in ms, or 0 if the
/// member has left.
pub(crate) async fn accept(
    groups: &Groups,
    group: &str,
    heartbeat: Heartbeat,
) -> Result<(Accepted, i32), Refused> {
    let group_type = heartbeat.group_type();
    let coordinator = groups.coordinator(group)?;
    let accepted = coordinator.member_heartbeat(group, heartbeat).await?;
    let interval_ms = if accepted.epoch > 0 {
        groups.heartbeat_interval_ms(group_type, group)
    } else {
        0
    };
    Ok((accepted, interval_ms))
}

/// The error message for a rejected heartbeat.
pub(crate) fn message(refused: Refused) -> Option<StrBytes> {
    if refused.message.is_empty() {
        None
    } else {
        nullable_text(refused.message)
    }
}

/// Describes a group of this type, or returns an error with its explanation.
pub(crate) fn describe(
    groups: &Groups,
    id: &str,
    of: GroupType,
) -> Result<AssignedDescription, (i16, Option<StrBytes>)> {
    if id.is_empty() {
        return Err((ResponseError::InvalidGroupId.code(), None));
    }
    let coordinator = groups.coordinator(id);
    let described = coordinator.and_then(|coordinator| coordinator.describe_assigned(id, of));
    match described {
        Ok(Some(description)) => Ok(description),
        Ok(None) => {
            let code = ResponseError::GroupIdNotFound.code();
            Err((code, not_described(groups, id, of)))
        }
        Err(error) => Err((error.code(), None)),
    }
}
