//! Reports that `drave recover` may have lost acknowledged writes, so that the registry does not
//! reuse the ids of schemas, and transactions are reconciled.
//!
//! The command runs offline, so it can only set a recovery flag in the data directory. Before the
//! broker registers, it records the time, changes the schema
//! [history](crate::schemas_state::history) id, and then clears the flag. A crash before the last
//! step repeats the others, which is harmless.

use drave_raft::blocking;
use tracing::info;
use uuid::Uuid;

use crate::state::command::{Command, ConfigResource};
use crate::state::image::Image;
use crate::{Metadata, done_or_refusal};

/// The time is stored as a broker config, under a name that no broker has.
const RESOURCE: &str = "recovery";
const TIME_MS: &str = "time.ms";

impl Image {
    /// When the cluster last continued after `drave recover`, in ms since 1970.
    pub fn recovered_at_ms(&self) -> Option<i64> {
        self.broker_config(RESOURCE, TIME_MS)?.parse().ok()
    }

    /// Removes that time from a copy of the broker configs.
    pub fn without_recovery_time<T>(
        configs: impl IntoIterator<Item = (String, T)>,
    ) -> impl Iterator<Item = (String, T)> {
        configs.into_iter().filter(|(name, _)| name != RESOURCE)
    }
}

/// Succeeds once the data directory's recovery flag is clear.
pub(crate) async fn report(metadata: &Metadata) -> anyhow::Result<()> {
    let Some(directory) = metadata.raft.directory() else {
        return Ok(());
    };
    let marked = directory.clone();
    if !blocking::on_directory(move || marked.is_recovered()).await?? {
        return Ok(());
    }
    let now_ms = metadata.raft.clock().now_ms();
    let time = Command::AlterConfigs {
        resource: ConfigResource::Broker(RESOURCE.to_owned()),
        changes: vec![(TIME_MS.to_owned(), Some(now_ms.to_string()))],
        replace_all: false,
    };
    done_or_refusal(metadata.submit(time).await)?;
    let history = Command::SetSchemaHistory(Uuid::new_v4());
    done_or_refusal(metadata.submit(history).await)?;
    info!("the schema registry will skip the ids that the recovery may have lost");
    blocking::on_directory(move || directory.clear_recovered()).await??;
    Ok(())
}
