//! Switches the target to IMPORT mode, and back.
//!
//! The global mode is switched, so that the target assigns no id that the import still needs. A
//! subject's own mode is also switched, because it would override the global mode. Each previous
//! mode is first saved in the target, as the mode of a marker subject without versions. If the
//! process is killed, the next import finds the marker and restores the mode.

use anyhow::Context;
use futures_util::future::try_join_all;

use super::inventory::CONCURRENT_READS;
use crate::client::Client;
use crate::error::is_outage;

const IMPORT: &str = "IMPORT";
const MARKER: &str = "__drave_import";

#[derive(Default)]
pub(super) struct Modes {
    /// The subject, or `None` for the global mode, and the mode to restore.
    previous: Vec<(Option<String>, String)>,
    /// Whether the target was in IMPORT mode for another reason than an interrupted import.
    pub(super) stays_in_import: bool,
}

impl Modes {
    /// Without `has_writes`, this only finds the modes that an interrupted import has left.
    pub(super) async fn enter(
        &mut self,
        target: &Client,
        subjects: &[String],
        has_writes: bool,
    ) -> anyhow::Result<()> {
        let switched = self.switch_all(target, subjects, has_writes).await;
        switched.context("cannot switch the target registry to IMPORT mode")
    }

    async fn switch_all(
        &mut self,
        target: &Client,
        subjects: &[String],
        has_writes: bool,
    ) -> anyhow::Result<()> {
        let global = target.mode(None).await?;
        let global = global.context("the registry has no global mode")?;
        self.switch(target, None, global, has_writes).await?;
        for chunk in subjects.chunks(CONCURRENT_READS) {
            let mut reads = Vec::new();
            for subject in chunk {
                reads.push(target.mode(Some(subject.as_str())));
            }
            let modes = try_join_all(reads).await?;
            for (index, mode) in modes.into_iter().enumerate() {
                if let Some(mode) = mode {
                    let subject = Some(chunk[index].as_str());
                    self.switch(target, subject, mode, has_writes).await?;
                }
            }
        }
        Ok(())
    }

    async fn switch(
        &mut self,
        target: &Client,
        subject: Option<&str>,
        current: String,
        has_writes: bool,
    ) -> anyhow::Result<()> {
        let marker = marker_of(subject);
        let scope = subject.map(str::to_owned);
        if current == IMPORT {
            match best_effort(target.mode(Some(marker.as_str())).await)?.flatten() {
                Some(saved) if saved != IMPORT => self.previous.push((scope, saved)),
                _ => self.stays_in_import |= subject.is_none(),
            }
        } else if has_writes {
            best_effort(target.set_mode(Some(marker.as_str()), &current).await)?;
            // A request that fails or is cancelled may still change the mode.
            self.previous.push((scope, current));
            target.set_mode(subject, IMPORT).await?;
        }
        Ok(())
    }

    /// Restores the global mode last, even after a failure for a subject.
    pub(super) async fn restore(mut self, target: &Client) -> anyhow::Result<()> {
        let mut outcome: anyhow::Result<()> = Ok(());
        while let Some((subject, mode)) = self.previous.pop() {
            // During an outage, each further subject would wait for a timeout.
            if subject.is_some() && outcome.as_ref().is_err_and(is_outage) {
                continue;
            }
            if let Err(error) = restore_mode(target, subject.as_deref(), &mode).await {
                outcome = Err(error);
            }
        }
        outcome
    }
}

async fn restore_mode(target: &Client, subject: Option<&str>, mode: &str) -> anyhow::Result<()> {
    // A target that has refused the switch would refuse this write too.
    if target.mode(subject).await?.as_deref() != Some(mode) {
        target.set_mode(subject, mode).await?;
    }
    let marker = marker_of(subject);
    best_effort(target.delete_mode(&marker).await)?;
    Ok(())
}

fn marker_of(subject: Option<&str>) -> String {
    match subject {
        Some(subject) => format!("{MARKER}.{subject}"),
        None => MARKER.to_owned(),
    }
}

/// An import also works where the registry or an ACL does not allow markers.
fn best_effort<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if !is_outage(&error) => Ok(None),
        result => result.map(Some),
    }
}
