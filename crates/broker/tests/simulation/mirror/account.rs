//! Compares the mirror's account with the records that the cutover has really lost and repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use drave_admin::operate::cutover::operator::poll;
use drave_admin::operate::cutover::readiness::is_after;
use drave_api::mirror::Description;
use drave_metadata::state::account::{Account, Cause, Row};
use tokio::time::Instant;

use super::application::{ORDERS, WORKERS, WorkersMove};
use super::commands::Command;
use super::model::{GROUP, PLACES, Scenario};
use crate::client::Client;
use crate::cluster::STATE;
use crate::consumer;

fn rows(mirror: &Description) -> impl Iterator<Item = &Row> {
    mirror.account.rows().iter()
}

fn counts(mirror: &Description) -> Account {
    rows(mirror).map(|it| it.clone().unknown(false)).collect()
}

/// Whether the row counts the records that a topic lacks.
fn is_loss(row: &Row) -> bool {
    row.group.is_none() && row.cause == Cause::RecordsNotCopied
}

/// Checks the output of `promote --now`: it invents no loss, and is not silent without the source.
pub(super) fn check_forced(scenario: &Scenario, printed: &Description) -> Result<()> {
    let model = scenario.model();
    for topic in &scenario.forced {
        let ends = model.import_ends.iter().filter(|it| it.0.0 == *topic);
        let lost: i64 = ends.map(|(place, end)| model.logs[place].end - end).sum();
        let row = rows(printed).find(|it| is_loss(it) && it.topic.as_deref() == Some(*topic));
        ensure!(
            row.is_none_or(|it| it.lost <= lost as u64)
                && (model.down_until_ms < u64::MAX || row.is_some_and(|it| it.unknown)),
            "{topic} has lost {lost} offsets, and the account has {row:?}"
        );
    }
    Ok(())
}

/// Waits for a new check of the controller that satisfies `is_done`, and for all leaders.
async fn checked(scenario: &Scenario, is_done: fn(&Description) -> bool) -> Result<Description> {
    let (command, started) = (Command::new(scenario, &[]), Instant::now());
    let checked = poll(&command, |mirror| {
        let age_ms = mirror.readiness.checked_ms_ago;
        let is_led = mirror
            .topics
            .iter()
            .all(|it| !it.partitions.contains(&None));
        Ok(is_after(age_ms, started) && is_led && is_done(mirror))
    });
    checked.await
}

/// Lets the mirror read an idle source, checks all counts, and stops the source permanently.
pub(super) async fn check_exact(scenario: Arc<Scenario>) -> Result<Account> {
    scenario.model().is_idle = true;
    scenario.model().down_until_ms = 0;
    let mirror = checked(&scenario, |mirror| {
        !rows(mirror).any(|it| it.unknown && (is_loss(it) || it.topic.is_none()))
    });
    let mirror = mirror.await?;
    let (client, mut resumed) = (&mut Client::new(&scenario.cluster), BTreeMap::new());
    for place in PLACES {
        let committed = consumer::fetch_offset(client, GROUP, place).await?;
        resumed.insert(place, committed.committed_offset);
    }
    let (mut model, mut real) = (scenario.model(), Account::default());
    model.down_until_ms = u64::MAX;
    for (place, from) in resumed {
        let (log, end) = (&model.logs[&place], model.import_ends[&place]);
        let row = |group, cause| Row::new(Some(place.0), group, cause);
        let read = log.group_offset.min(end);
        real.extend([
            row(None, Cause::RecordsNotCopied).lost((log.end - end) as u64),
            row(Some(GROUP), Cause::RecordsNotCopied).repeated((log.group_offset - read) as u64),
            match from {
                ..0 => row(Some(GROUP), Cause::OffsetsNotCopied).unknown(true),
                _ => row(Some(GROUP), Cause::OffsetsNotCopied)
                    .repeated((read - from).max(0) as u64)
                    .lost((from - log.group_offset).max(0) as u64),
            },
        ]);
    }
    // The share group can stop before it has received all repeated orders.
    let application = &model.application;
    let least = application
        .delivered
        .range(..application.share_start)
        .count() as u64;
    let most = match application.plan.workers_move {
        WorkersMove::After => (application.share_start - application.share_start_before) as u64,
        _ => 0,
    };
    let workers = rows(&mirror)
        .find(|it| it.group.as_deref() == Some(WORKERS) && it.cause == Cause::OffsetsNotCopied);
    let counted = workers.map_or(0, |it| it.repeated);
    ensure!(
        (least..=most).contains(&counted),
        "the share group repeats {least} to {most} orders, and the mirror has counted {counted}"
    );
    real.add(Row::new(Some(ORDERS.0), Some(WORKERS), Cause::OffsetsNotCopied).repeated(counted));
    let backlog = (application.orders.end - application.share_start) as u64;
    let aborted = rows(&mirror).filter(|it| it.cause == Cause::OpenTransaction);
    let is_ahead = (real.rows().iter().filter(|it| is_loss(it)).chain(aborted))
        .any(|it| it.topic.as_deref() != Some(STATE));
    real.extend([
        Row::new(Some(ORDERS.0), Some(WORKERS), Cause::ShareAcknowledgements).repeated(backlog),
        Row::new(Some(STATE), None, Cause::PositionsAhead).unknown(is_ahead),
    ]);
    let account = rows(&mirror).filter(|it| it.cause != Cause::OpenTransaction);
    let account = Account::from_iter(account.cloned());
    ensure!(account == real, "wrong account: {account:?}, not {real:?}");
    Ok(counts(&mirror))
}

/// Checks the account after a restart of all brokers without the source.
pub(super) async fn check_kept(scenario: Arc<Scenario>, before: Account) -> Result<()> {
    let now = counts(&checked(&scenario, |_| true).await?);
    ensure!(
        now == before,
        "wrong account after a restart: {now:?}, not {before:?}"
    );
    Ok(())
}
