//! Opens the connections of a [`Cluster`].
//!
//! A caller waits only briefly for a handshake, because the broker may hang and another one may
//! serve the request. One such handshake per address continues in the background. If the broker was
//! only slow, a retry finds the connection open.
//!
//! A bootstrap name can stand for several brokers. If a handshake fails, the next one is tried.

use std::sync::atomic::Ordering;
use std::time::Duration;

use drave_connector::connect_with_alternatives;
use drave_primitives::Unpoisoned;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Cluster, Inner, metadata_request};
use crate::connection::{Connection, STEP_TIMEOUT, unreachable};
use crate::error::ClientError;
use crate::sasl::authenticate;
use crate::socket::Socket;

/// The limit for a handshake in the background.
const LATE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit for each request of the login. The broker has just responded, so it does not hang.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

type Connecting<'a> = BoxFuture<'a, Result<Connection, ClientError>>;

impl Cluster {
    /// Boxed, so that authentication is not compiled again in every crate that connects.
    pub(super) fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a> {
        Box::pin(async move {
            let _wait = self.0.waits.begin(format!("connecting to {address}"));
            let connected = self.open(address).await;
            (self.0.is_unreachable).store(connected.is_err(), Ordering::Relaxed);
            self.admit(connected?).await
        })
    }

    /// Returns the first connection whose handshake succeeds, or else the first error.
    async fn open(&self, address: &str) -> Result<Connection, ClientError> {
        let security = &self.0.security;
        if let Some(restrictions) = &security.restrictions {
            (restrictions.check_address)(address).map_err(|error| unreachable(address, error))?;
        }
        if let Some(dial) = &security.dial {
            let stream = dial(address).map_err(|error| unreachable(address, error))?;
            return self.handshake(address, Socket::Dialed(stream)).await;
        }
        let connected = connect_with_alternatives(address, STEP_TIMEOUT).await;
        let (socket, mut alternatives) = connected.map_err(|error| unreachable(address, error))?;
        let error = match self.handshake(address, Socket::Tcp(socket)).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        while let Some(socket) = alternatives.connect(STEP_TIMEOUT).await {
            if let Ok(connection) = self.handshake(address, Socket::Tcp(socket)).await {
                return Ok(connection);
            }
        }
        Err(error)
    }

    async fn handshake(&self, address: &str, socket: Socket) -> Result<Connection, ClientError> {
        let (sender, mut steps) = watch::channel("handshake");
        let (cluster, owned) = (self.clone(), address.to_owned());
        let mut connecting: Connecting<'static> = Box::pin(async move {
            let Inner {
                client_id,
                security,
                waits,
                ..
            } = &*cluster.0;
            Connection::open(&owned, socket, client_id, security, waits.clone(), sender).await
        });
        loop {
            let step = *steps.borrow_and_update();
            tokio::select! {
                biased;
                connected = &mut connecting => return connected,
                Ok(()) = steps.changed() => {}
                () = sleep(STEP_TIMEOUT) => {
                    self.continue_late(address.to_owned(), connecting);
                    return Err(unreachable(address, format!("{step}: timed out")));
                }
            }
        }
    }

    fn continue_late(&self, address: String, connecting: Connecting<'static>) {
        if !self.0.late.lock().unpoisoned().insert(address.clone()) {
            return;
        }
        let cluster = self.clone();
        tokio::spawn(async move {
            if let Ok(Ok(connection)) = timeout(LATE_TIMEOUT, connecting).await
                && cluster.admit(connection).await.is_ok()
            {
                cluster.0.is_unreachable.store(false, Ordering::Relaxed);
            }
            cluster.0.late.lock().unpoisoned().remove(&address);
        });
    }

    /// Authenticates a new connection, and keeps it for reuse. Returns the connection to use.
    async fn admit(&self, connection: Connection) -> Result<Connection, ClientError> {
        if let Some(sasl) = &self.0.security.sasl {
            authenticate(&connection, sasl, LOGIN_TIMEOUT).await?;
        }
        if !self.check_cluster_id(&connection).await? {
            return Ok(connection);
        }
        let mut connections = self.0.connections.lock().unpoisoned();
        connections.retain(|_, it| it.is_reusable());
        // A connection in use stays, because requests on the new one could overtake its requests.
        let kept = connections.entry(connection.address().to_owned());
        Ok(kept.or_insert(connection).clone())
    }

    /// Fails unless the client may use a new connection. Returns whether it may also reuse it.
    async fn check_cluster_id(&self, connection: &Connection) -> Result<bool, ClientError> {
        let Some(pinned_id) = &self.0.pinned_id else {
            return Ok(true);
        };
        let request = metadata_request().with_topics(Some(Vec::new()));
        let response = match connection.call(&request, LOGIN_TIMEOUT).await {
            // The caller's request fails in the same way, for example without authentication.
            Err(ClientError::Lost { .. }) => return Ok(false),
            response => response?,
        };
        let address = connection.address();
        match response.cluster_id {
            Some(id) => pinned_id.check(address, &id).map(|()| true),
            None if !response.brokers.is_empty() => Ok(true),
            // A starting broker reports no id, but can explain to the operator what it waits for.
            None if pinned_id.is_unknown() => Ok(false),
            None => Err(ClientError::NotReady(address.to_owned())),
        }
    }
}
