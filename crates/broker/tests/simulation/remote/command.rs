//! An operator who runs the logic of `drave remote restore`, sometimes interrupts it, and follows
//! the advice in its errors.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use drave_admin::operate::restore::{Command, Event, Terminal};
use drave_api::Question;
use drave_api::remote::Action;
use drave_api::restore::{Choice, Options, Progress, Request, Step};
use drave_metadata::state::account::{Account, Cause};
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::model::BACKUP_INTERVAL_MS;
use super::operator::{POLL, extend_history};
use crate::admin;
use crate::client::Client;

/// The operator interrupts 1 in this many commands.
const INTERRUPTIONS: u64 = 3;

struct Operator<'a> {
    client: &'a mut Client,
    /// Whether the last preview had an old or missing point.
    has_old_point: bool,
    /// The account at the time when the restore was setting the groups' offsets.
    settled: Option<Account>,
}

impl Terminal for Operator<'_> {
    async fn query<Q: Question + Clone>(&mut self, question: Q) -> Result<Q::Answer> {
        admin::ask(self.client, question).await
    }

    async fn act(&mut self, action: Action) -> Result<()> {
        admin::ask(self.client, action).await
    }

    fn show(&mut self, event: Event<'_>) -> Result<()> {
        match event {
            Event::Beginning(Some(it)) => {
                self.has_old_point = is_old(it.backup_at_ms, it.point_at_ms);
            }
            Event::Progress(progress) => {
                debug!(target: "simulation::remote", ?progress, "described");
                if progress.step == Step::Offsets {
                    self.settled.clone_from(&progress.account);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether a backup with these times needs a choice of point.
pub(super) fn is_old(backup_at_ms: i64, point_at_ms: Option<i64>) -> bool {
    point_at_ms.is_none_or(|it| backup_at_ms - it > 3 * BACKUP_INTERVAL_MS as i64)
}

/// Restores without flags at first. Also returns the command that has succeeded.
pub(super) async fn restore(client: &mut Client, request: Request) -> Result<(Progress, Command)> {
    let command = Command {
        request,
        options: Options::default(),
        choice: Choice::default(),
        timeout: Duration::from_secs(10),
    };
    repeat(client, command).await
}

/// Repeats a command until it prints the report of a restore.
pub(super) async fn repeat(
    client: &mut Client,
    mut command: Command,
) -> Result<(Progress, Command)> {
    let cluster = client.cluster.clone();
    let mut operator = Operator {
        client,
        has_old_point: false,
        settled: None,
    };
    loop {
        let patience = match cluster.random(0..INTERRUPTIONS) {
            0 => cluster.random_ms(0, 3_000),
            _ => Duration::from_secs(3_600),
        };
        let outcome = timeout(patience, command.run(&mut operator)).await;
        let error = match outcome {
            Ok(Ok(report)) => match report.progress {
                Some(progress) => {
                    let account = progress.account.as_ref().context("there is no account")?;
                    ensure!(
                        operator.settled.iter().all(|it| it == account),
                        "{account:?} was stored too late"
                    );
                    let mut unknown = account.rows().iter().filter(|it| it.unknown);
                    let is_chosen = command.choice.consistent;
                    let accepts = command.choice.accept_unknown || command.options.latest;
                    ensure!(
                        accepts || unknown.all(|it| is_chosen && it.cause == Cause::NotUploaded),
                        "no flag accepts {account:?}"
                    );
                    return Ok((progress, command));
                }
                None => report.refusal.context("the command prints no report")?,
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "interrupted".to_owned(),
        };
        info!(target: "simulation", error, "the restore command has failed");
        *operator.client = Client::new(&cluster);
        let Command {
            options, choice, ..
        } = &mut command;
        ensure!(
            operator.has_old_point || !error.contains("choose --consistent"),
            "a fresh point needs a choice: {error}"
        );
        options.latest |= error.contains("choose --latest");
        choice.consistent |= error.contains("choose --consistent");
        choice.consistent &= !options.latest;
        // The bucket has lost no objects, so the operator does not accept their loss.
        choice.accept_unknown |=
            error.contains("--accept-unknown") && !error.contains("missing_records");
        if error.contains("set remote.backup.history.ms") {
            extend_history(operator.client).await?;
        }
        sleep(POLL * 2).await;
    }
}
