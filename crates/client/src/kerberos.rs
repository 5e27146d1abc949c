//! The settings of SASL GSSAPI. Calls of the Kerberos library run on a blocking thread.

use std::sync::Arc;

use drave_gssapi::{ClientExchange, ClientKeys, Error};
use tokio::sync::Mutex;

/// The Kerberos identity of a client, and the service that the brokers run as.
pub struct Kerberos {
    service_name: String,
    keys: ClientKeys,
    /// Held during a call, so that a KDC that does not respond blocks only one thread.
    turn: Arc<Mutex<()>>,
}

/// An exchange after a step, the client's message, and whether that is the last one.
pub(super) type Stepped = (ClientExchange, Vec<u8>, bool);

impl Kerberos {
    /// `service_name` is the first component of the brokers' principals.
    pub fn new(service_name: String, keys: ClientKeys) -> Kerberos {
        Kerberos {
            service_name,
            keys,
            turn: Arc::default(),
        }
    }

    /// The client's principal, for messages.
    pub(super) fn principal(&self) -> &str {
        self.keys.principal.as_deref().unwrap_or("(Kerberos)")
    }

    /// Processes a challenge of the broker on `host`. Begins an exchange if there is none.
    pub(super) async fn step(
        &self,
        host: &str,
        exchange: Option<ClientExchange>,
        challenge: Vec<u8>,
    ) -> Result<Stepped, Error> {
        let (keys, service, host) = (
            self.keys.clone(),
            self.service_name.clone(),
            host.to_owned(),
        );
        let turn = self.turn.clone().lock_owned().await;
        let step = move || {
            let _turn = turn;
            let begin = || ClientExchange::begin(&keys, &service, &host);
            let mut exchange = exchange.map_or_else(begin, Ok)?;
            let (message, is_last) = exchange.step(&challenge)?;
            Ok((exchange, message, is_last))
        };
        let stepped = tokio::task::spawn_blocking(step).await;
        stepped.map_err(|error| Error::Transient(error.to_string()))?
    }
}
