//! Reports that `drave recover` may have lost schemas, so that the registry does not reuse their
//! ids.
//!
//! The command runs offline, so it can only set a recovery flag in the data directory. Before the
//! broker registers, it changes the schema [history](crate::schemas_state::history) id and then
//! clears the flag. A crash between these steps changes the id twice, which is harmless.

use tracing::info;
use uuid::Uuid;

use crate::state::command::Command;
use crate::state::feature_level::SCHEMA_REGISTRY;
use crate::{Metadata, SUBMIT_TIMEOUT, done_or_refusal};

/// Succeeds once the data directory's recovery flag is clear.
pub(crate) async fn report(metadata: &Metadata) -> anyhow::Result<()> {
    let Some(directory) = metadata.raft.directory() else {
        return Ok(());
    };
    let marked = directory.clone();
    if !tokio::task::spawn_blocking(move || marked.is_recovered()).await?? {
        return Ok(());
    }
    // The image of a starting broker can have an old feature level.
    metadata.catch_up(SUBMIT_TIMEOUT).await?;
    if metadata.image().feature_level >= SCHEMA_REGISTRY {
        let command = Command::SetSchemaHistory(Uuid::new_v4());
        done_or_refusal(metadata.submit(command).await)?;
        info!("the schema registry will skip the ids that the recovery may have lost");
    }
    tokio::task::spawn_blocking(move || directory.clear_recovered()).await??;
    Ok(())
}
