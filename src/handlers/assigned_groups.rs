//! Code shared by the handlers for consumer, share and streams groups.

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::group_admin::not_described;
use super::outcome::nullable_text;
use crate::groups::Groups;
use crate::groups::assigned::{Accepted, Heartbeat, Refused};
use crate::groups::coordinator::AssignedDescription;
use crate::groups::group_type::GroupType;

/// Checks that the cluster has groups of this type. A member that joins has to wait until this broker knows the metadata.
pub(super) fn check_level(groups: &Groups, of: GroupType, joins: bool) -> Result<(), Refused> {
    match groups.has(of, joins) {
        Some(true) => Ok(()),
        None => Err(ResponseError::CoordinatorLoadInProgress.into()),
        Some(false) => {
            let (name, level) = (of.name(), of.feature_level().0);
            let message = format!(
                "Groups of type {name} need feature level {level} of the cluster: run `drave \
                 cluster upgrade finalize`."
            );
            Err(Refused::new(ResponseError::UnsupportedVersion, message))
        }
    }
}

/// Has the coordinator handle a heartbeat. Also returns how often the member is to send one, in ms; 0 if it has left.
pub(super) async fn accept(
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

/// What the response to a refused heartbeat says.
pub(super) fn message(refused: Refused) -> Option<StrBytes> {
    let message = if refused.message.is_empty() {
        refused.error.to_string()
    } else {
        refused.message
    };
    nullable_text(message)
}

/// Describes a group of this type, or returns an error with its explanation.
pub(super) fn describe(
    groups: &Groups,
    id: &str,
    of: GroupType,
) -> Result<AssignedDescription, (i16, Option<StrBytes>)> {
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
