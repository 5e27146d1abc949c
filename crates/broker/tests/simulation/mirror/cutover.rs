//! The operator, who moves the [`application`](super::application) at a random moment and follows
//! the remedies in the mirror's findings.

use std::sync::Arc;

use anyhow::Result;
use drave_admin::operate::cutover::promotion::Mode;
use drave_admin::operate::cutover::readiness;
use drave_api::mirror::{Description, Finding, FindingKind};
use drave_metadata::state::mirrors::Phase;
use futures_util::future::{Either, select};
use tokio::time::sleep;

use super::application::{INVOICES, ORDERS, WorkersMove};
use super::clients::resync_partition;
use super::commands::Command;
use super::model::Scenario;
use super::moved_application::Worker;
use super::requests::{POLL, wait_for};
use crate::client::Client;

pub(super) async fn run(scenario: Arc<Scenario>) -> Result<()> {
    let (cluster, plan) = (&scenario.cluster, scenario.model().application.plan);
    for place in [ORDERS, INVOICES] {
        if cluster.random(0..2) == 0 {
            resync_partition(&mut Client::new(cluster), place).await;
        }
    }
    sleep(cluster.random_ms(0, 4_000)).await;
    if plan.workers_move != WorkersMove::Before {
        return promote_all(&scenario).await;
    }
    scenario.model().application.is_working = false;
    wait_until_ready(&scenario, true).await;
    let worker = async {
        let mut worker = Worker::join(&scenario).await?;
        loop {
            worker.work().await;
            sleep(cluster.random_ms(0, 500)).await;
        }
    };
    match select(Box::pin(worker), Box::pin(promote_all(&scenario))).await {
        Either::Left((result, _)) | Either::Right((result, _)) => result,
    }
}

async fn promote_all(scenario: &Scenario) -> Result<()> {
    let (cluster, plan) = (&scenario.cluster, scenario.model().application.plan);
    {
        let application = &mut scenario.model().application;
        if plan.holds_orders {
            application.orders.held_at = Some(application.orders.end);
            application.order(cluster);
        }
        application.share_start_before = application.share_start;
        application.is_producing = false;
        application.is_billing = plan.is_rolling;
        application.is_working = plan.workers_move == WorkersMove::After;
    }
    if plan.is_rolling {
        promote(scenario, &[ORDERS.0]).await?;
        let offset = || scenario.model().application.orders.group_offset;
        let (before, end) = (
            offset(),
            scenario.model().application.orders.high_watermark(),
        );
        while before < end && offset() == before {
            sleep(POLL).await;
        }
        sleep(cluster.random_ms(0, 2_000)).await;
        scenario.model().application.is_billing = false;
        promote(scenario, &[INVOICES.0]).await?;
    } else {
        promote(scenario, &[ORDERS.0, INVOICES.0]).await?;
    }
    if plan.workers_move == WorkersMove::After {
        scenario.model().application.is_working = false;
        wait_until_ready(scenario, false).await;
    }
    Ok(())
}

/// Promotes topics as planned or armed, and waits until they are writable.
async fn promote(scenario: &Scenario, topics: &[&str]) -> Result<()> {
    let client = &mut Client::new(&scenario.cluster);
    let moves_workers = scenario.model().application.plan.workers_move != WorkersMove::Before;
    let mode = [Mode::Arm, Mode::Planned][scenario.cluster.random(0..2) as usize];
    while let Err(error) = Command::new(scenario, topics).promote(mode).await {
        remedy(scenario, &error.to_string(), moves_workers);
    }
    wait_for(client, |mirror| {
        let is_promoted = |name: &&str| {
            (mirror.topics.iter()).any(|it| it.name == *name && it.phase == Phase::Promoted)
        };
        if topics.iter().all(is_promoted) {
            return Some(());
        }
        for finding in obstacles(&mirror) {
            remedy(scenario, &finding.message, moves_workers);
        }
        None
    })
    .await
}

/// `workers` is whether the share group can still consume in the source.
fn remedy(scenario: &Scenario, message: &str, workers: bool) {
    let application = &mut scenario.model().application;
    if message.contains("above its high watermark") {
        application.orders.held_at = None;
    } else if message.contains("orders-0 has unread records") {
        application.catch_up(&scenario.cluster, workers);
    }
}

/// The findings for the orders that make `describe --wait` fail or wait.
fn obstacles(mirror: &Description) -> impl Iterator<Item = &Finding> {
    let findings = mirror.readiness.findings.iter();
    findings.filter(|it| {
        matches!(it.kind, FindingKind::Blocked | FindingKind::Pending)
            && it.applies_to(|topic| topic == ORDERS.0)
    })
}

/// Runs `describe --wait`, and repeats it after each remedy.
async fn wait_until_ready(scenario: &Scenario, is_mirrored: bool) {
    let topics = [ORDERS.0];
    let command = Command::new(scenario, &topics);
    while let Err(error) = readiness::wait(&command, &command).await {
        remedy(scenario, &error.to_string(), is_mirrored);
    }
}
