//! Notices the crash of a deployed broker during a fault that should not end its process.
//!
//! A paused or isolated broker may be silent or refuse requests, and a platform restarts a broker
//! that crashes. Polls cannot tell the two apart. But only the end of a process closes a new, idle
//! connection, so the benchmark keeps one open until the cluster has recovered.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use drave_client::{Cluster, Connection};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::deployment::Deployment;
use super::verb::Verb;
use crate::poison::Unpoisoned;

/// A connection is replaced at this age, because brokers and proxies limit the idle time.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// An idle connection to one broker. Once it is lost, it is not replaced.
struct Sentinel {
    connection: Arc<Mutex<Connection>>,
    _renewal: JoinSet<()>,
}

impl Sentinel {
    async fn open(cluster: Cluster, address: String) -> anyhow::Result<Sentinel> {
        let first = cluster.with_own_connections().connection(&address).await?;
        let connection = Arc::new(Mutex::new(first));
        let mut renewal = JoinSet::new();
        renewal.spawn(renew(cluster, address, connection.clone()));
        Ok(Sentinel {
            connection,
            _renewal: renewal,
        })
    }

    fn is_lost(&self) -> bool {
        self.connection.lock().unpoisoned().is_lost()
    }
}

async fn renew(cluster: Cluster, address: String, current: Arc<Mutex<Connection>>) {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        let next = cluster.with_own_connections().connection(&address).await;
        let mut current = current.lock().unpoisoned();
        if current.is_lost() {
            return;
        }
        // A paused broker accepts no connection.
        if let Ok(next) = next {
            *current = next;
        }
    }
}

/// The sentinel of each victim of the current fault; `None` if the fault may close connections.
#[derive(Default)]
pub(super) struct Sentinels(BTreeMap<u32, Option<Sentinel>>);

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
            let sentinel = Sentinel::open(deployment.cluster.clone(), address.clone()).await?;
            unwatched.insert(Some(sentinel));
        }
        Ok(())
    }

    /// Notes that the victims respond again, so that a further fault can watch them.
    pub(super) fn mark_returned(&mut self) {
        self.0.retain(|_, sentinel| sentinel.is_some());
    }

    /// Ends the watch once the cluster has recovered. Fails if a victim has crashed.
    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        self.ensure_open()?;
        self.0.clear();
        Ok(())
    }

    fn ensure_open(&self) -> anyhow::Result<()> {
        for (id, sentinel) in &self.0 {
            ensure!(
                !sentinel.as_ref().is_some_and(Sentinel::is_lost),
                "broker {id} has probably crashed: it closed a connection during a fault that \
                 should not end its process"
            );
        }
        Ok(())
    }
}
