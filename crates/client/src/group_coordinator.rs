//! The connection of a member to its group's coordinator.

use std::time::Duration;

use kafka_protocol::protocol::{Request, StrBytes};

use super::cluster::Cluster;
use super::connection::Connection;
use super::error::{ClientError, check};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Looks the coordinator up before the first request, and again after an error.
pub(super) struct GroupCoordinator {
    cluster: Cluster,
    group: String,
    known: Option<Connection>,
}

impl GroupCoordinator {
    /// Uses separate connections, because JoinGroup and Fetch requests can block for a long time.
    pub(super) fn new(cluster: &Cluster, group: &str) -> GroupCoordinator {
        GroupCoordinator {
            cluster: cluster.with_own_connections(),
            group: group.to_owned(),
            known: None,
        }
    }

    /// Connects to the coordinator, unless already connected.
    pub(super) async fn connection(&mut self) -> Result<Connection, ClientError> {
        let known = self.known.take().filter(|known| !known.is_lost());
        let coordinator = match known {
            Some(known) => known,
            None => self.cluster.coordinator(&self.group).await?,
        };
        Ok(self.known.insert(coordinator).clone())
    }

    /// Forces a new lookup, because the coordinator may have changed.
    pub(super) fn forget(&mut self) {
        self.known = None;
    }

    pub(super) async fn call<R: Request>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let coordinator = self.connection().await?;
        let response = coordinator.call(request, REQUEST_TIMEOUT).await;
        if response.is_err() {
            self.forget();
        }
        response
    }

    /// Turns a response's error code into a result.
    pub(super) fn check(
        &mut self,
        code: i16,
        message: Option<&StrBytes>,
    ) -> Result<(), ClientError> {
        let about = || format!("group {}", self.group);
        let checked = check(code, about, message.map(StrBytes::as_str));
        if checked.as_ref().is_err_and(ClientError::is_retriable) {
            self.forget();
        }
        checked
    }
}
