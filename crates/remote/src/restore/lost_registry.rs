//! Lets the restore of a single topic bring back the schema registry.

use drave_metadata::schemas_topic::{self, SCHEMAS_TOPIC, is_registry};
use drave_metadata::state::image::Image;
use drave_metadata::state::remote::Restore;

use super::refused;
use crate::Remote;
use crate::catalog::TopicBackup;
use crate::error::RemoteError;

/// Whether `backup` may become this cluster's registry under `name`. The registry of another
/// cluster must be selected by its topic id.
pub(super) fn is_selected(restore: &Restore, backup: &TopicBackup, name: &str) -> bool {
    is_registry(name, &backup.configs)
        && name == backup.name
        && (restore.source.is_own || restore.request.topic_id.is_some())
}

/// Whether the registry that a completed restore has created is without a leader again. The same
/// request is then a new restore, and not a repetition.
pub(super) fn is_offline_again(remote: &Remote, image: &Image, last: &Restore) -> bool {
    let placement = schemas_topic::find(image).and_then(|it| it.partitions.first());
    last.request.topic.is_some()
        && last.topics.contains_key(SCHEMAS_TOPIC)
        && placement.is_some_and(|it| !remote.metadata.has_leader(it))
}

/// Skips the ids that the backup may lack. A restore never deletes an existing registry, because
/// only the operator knows whether a disk can return.
pub(super) async fn prepare(
    remote: &Remote,
    image: &Image,
    restore: &Restore,
) -> Result<(), RemoteError> {
    if restore.request.topic.is_none() || !restore.topics.contains_key(SCHEMAS_TOPIC) {
        return Ok(());
    }
    let Some(existing) = schemas_topic::find(image) else {
        return Ok(remote.metadata.skip_schema_ids().await?);
    };
    Err(refused(
        match remote.metadata.confirm_loss(existing).await {
            Ok(_) => format!(
                "{SCHEMAS_TOPIC} has no usable copy: check the backup with `drave remote check`, run \
             `drave topic delete {SCHEMAS_TOPIC}`, and restore again"
            ),
            Err(reason) => format!(
                "{SCHEMAS_TOPIC} is restored only if it is lost, but {reason}; see \"Internal topics\" \
             in docs/RESTORE-AFTER-RECOVERY.md"
            ),
        },
    ))
}
