//! Notices the crash of a deployed broker during a fault that should not end its process.
//!
//! A paused or isolated broker is expected to be silent, and a platform restarts a broker that
//! crashes. Polls cannot tell the two apart. But only the end of a process closes an idle
//! connection, so the benchmark keeps one open during the fault.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::{Context, ensure};
use drave_client::Connection;

use super::deployment::Deployment;
use super::verb::Verb;

/// The idle connection to each victim of the current fault; `None` if the fault may close it.
#[derive(Default)]
pub(super) struct Sentinels(BTreeMap<u32, Option<Connection>>);

impl Sentinels {
    /// Must be called before `verb` is injected into a broker.
    pub(super) async fn watch(
        &mut self,
        deployment: &Deployment,
        verb: Verb,
        id: u32,
    ) -> anyhow::Result<()> {
        self.ensure_open()?;
        if deployment.closes_connections(verb) {
            self.0.insert(id, None);
        } else if let Entry::Vacant(unwatched) = self.0.entry(id) {
            let broker = deployment.brokers.iter().find(|it| it.0 == id);
            let (_, address) = broker.with_context(|| format!("broker {id} is unknown"))?;
            let cluster = deployment.cluster.with_own_connections();
            unwatched.insert(Some(cluster.connection(address).await?));
        }
        Ok(())
    }

    /// Must be called once the victims respond again. A longer wait could meet a broker's time limit
    /// for idle connections.
    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        self.ensure_open()?;
        self.0.clear();
        Ok(())
    }

    fn ensure_open(&self) -> anyhow::Result<()> {
        for (id, connection) in &self.0 {
            ensure!(
                !connection.as_ref().is_some_and(Connection::is_lost),
                "broker {id} has probably crashed: it closed an idle connection during a fault \
                 that should not end its process"
            );
        }
        Ok(())
    }
}
