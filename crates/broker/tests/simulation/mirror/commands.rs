//! Runs the logic of the `drave mirror` commands over the simulated network.

use std::time::Duration;

use anyhow::Result;
use drave_admin::inspect::mirrors::Lag;
use drave_admin::operate::cutover::operator::{Operator, Selector, names};
use drave_admin::operate::cutover::promotion::{self, Mode, Options};
use drave_api::mirror::{Action, Description};
use tokio::sync::Mutex;
use tracing::info;

use super::model::Scenario;
use super::requests::{act, wait_for};
use crate::client::Client;

/// A command line with `--topics`.
pub(super) struct Command<'a> {
    client: Mutex<Client>,
    topics: &'a [&'a str],
}

impl<'a> Command<'a> {
    pub(super) fn new(scenario: &Scenario, topics: &'a [&'a str]) -> Command<'a> {
        let client = Mutex::new(Client::new(&scenario.cluster));
        Command { client, topics }
    }

    /// Runs `drave mirror promote`. Returns the description that a completed promotion prints.
    pub(super) async fn promote(&self, mode: Mode) -> Result<Option<Description>> {
        let options = Options {
            mode,
            quiet_ms: 500,
            timeout_ms: 5_000,
            accept_unknown: false,
        };
        let run = async {
            let before = promotion::check(self, self, &options).await?;
            promotion::execute(self, &options, &before, &names(self.of(&before)?)).await
        };
        let outcome = run.await;
        let error = outcome.as_ref().err().map(ToString::to_string);
        info!(target: "simulation", ?mode, ?error, "promote has exited");
        Ok(outcome?.map(|it| it.0))
    }
}

impl Selector for Command<'_> {
    fn matches(&self, topic: &str) -> bool {
        self.topics.contains(&topic)
    }
}

impl Operator for Command<'_> {
    fn timeout(&self) -> Duration {
        Duration::from_secs(8)
    }

    async fn describe(&self) -> Result<Description> {
        wait_for(&mut *self.client.lock().await, Some).await
    }

    async fn act(&self, action: Action) -> Result<()> {
        act(&mut *self.client.lock().await, &action).await
    }

    fn show_lag(&self, _: Lag) {}

    fn note(&self, _: &str) {}
}
