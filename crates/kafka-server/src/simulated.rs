//! Serves the connections that a simulation accepts on its own network.

use std::net::SocketAddr;
use std::sync::Arc;

use drave_base::response_budget::ResponseBudget;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::budget::Budget;
use super::connection::{Connection, serve};
use super::{Dispatch, Options};

/// A server without listeners, TLS or authentication.
pub struct SimulatedServer {
    dispatch: Arc<dyn Dispatch>,
    options: Options,
    budget: Budget,
    stop: watch::Sender<bool>,
}

impl SimulatedServer {
    /// Creates a server that passes requests to `dispatch`.
    pub fn new(
        dispatch: Arc<dyn Dispatch>,
        options: Options,
        responses: ResponseBudget,
    ) -> SimulatedServer {
        SimulatedServer {
            dispatch,
            options,
            budget: Budget::new(options.in_flight_bytes_max, responses),
            stop: watch::Sender::new(false),
        }
    }

    /// Serves one client until its connection is closed.
    pub async fn serve(
        &self,
        halves: (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
        client: SocketAddr,
    ) {
        let connection = (Arc::new(Connection::new(client)), None);
        let (dispatch, budget) = (self.dispatch.clone(), self.budget.clone());
        let stop = self.stop.subscribe();
        serve(halves, connection, dispatch, self.options, budget, stop).await;
    }
}
