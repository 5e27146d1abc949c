//! The two sides of an exchange. They establish a security context, and then agree in two signed
//! messages that the connection has no security layer.

use crate::bindings::{Context, Credential, HOST_BASED, Name, Usage};
use crate::error::Error;

/// The bit for "no security layer", and a maximum message size of 0.
const NO_LAYER: [u8; 4] = [1, 0, 0, 0];

/// The identity of a broker.
#[derive(Clone, Debug)]
pub struct ServerKeys {
    /// The service principal, such as `kafka/host@REALM`.
    pub principal: String,
    /// The path of the keytab, which each exchange reads again.
    pub keytab: String,
    /// The path of the file in which the library records recent tokens, to refuse their replay.
    pub replay_cache: String,
}

/// The broker's side of an exchange.
pub struct ServerExchange {
    context: Context,
    state: ServerState,
}

enum ServerState {
    /// The client with this name acknowledges the last token of the context.
    Accepted(String),
    /// The client with this name chooses the security layer.
    Offered(String),
}

/// The result of a client's message.
pub enum ServerStep {
    /// The broker sends this challenge, and continues the exchange.
    Challenge(ServerExchange, Vec<u8>),
    /// The client has authenticated as this Kerberos principal.
    Authenticated(String),
}

impl ServerKeys {
    /// Fails if the keytab has no key for the principal.
    pub fn check(&self) -> Result<(), Error> {
        self.credential(Some(&self.principal)).map(drop)
    }

    fn credential(&self, principal: Option<&str>) -> Result<Credential, Error> {
        let store = [
            (c"keytab", format!("FILE:{}", self.keytab)),
            (c"rcache", format!("file2:{}", self.replay_cache)),
        ];
        Credential::acquire(principal, Usage::Accept, &store)
    }

    /// Verifies a ticket with the principal's key of the same version. Without a principal, the
    /// library tries all keys.
    fn accept(&self, principal: Option<&str>, token: &[u8]) -> Result<Accepted, Error> {
        let mut context = Context::new()?;
        let (reply, client) = context.accept(&self.credential(principal)?, token)?;
        let client = client.ok_or(Error::Protocol("the token is not a Kerberos ticket"))?;
        Ok((context, reply, client))
    }
}

/// A complete context, its last token, and the client's principal.
type Accepted = (Context, Vec<u8>, String);

impl ServerExchange {
    /// Processes the client's first message, which has its ticket.
    pub fn begin(keys: &ServerKeys, token: &[u8]) -> Result<ServerStep, Error> {
        let accepted = keys.accept(Some(&keys.principal), token);
        let (mut context, reply, client) = accepted.or_else(|error| {
            // Keytabs for Active Directory often have the right key under a wrong version number,
            // which Kafka accepts. The library ignores that number only without a principal.
            let is_own = |it: &Accepted| it.0.server().is_ok_and(|it| it == keys.principal);
            // The first error has the cause. The second attempt can look like a replay of the first.
            keys.accept(None, token).ok().filter(is_own).ok_or(error)
        })?;
        // Without mutual authentication, the context has no last token.
        let (challenge, state) = if reply.is_empty() {
            (context.wrap(&NO_LAYER)?, ServerState::Offered(client))
        } else {
            (reply, ServerState::Accepted(client))
        };
        Ok(ServerStep::Challenge(
            ServerExchange { context, state },
            challenge,
        ))
    }

    /// Processes the client's next message.
    pub fn step(self, message: &[u8]) -> Result<ServerStep, Error> {
        let ServerExchange { mut context, state } = self;
        let (challenge, state) = match state {
            ServerState::Accepted(client) if message.is_empty() => {
                (context.wrap(&NO_LAYER)?, ServerState::Offered(client))
            }
            ServerState::Accepted(_) => {
                return Err(Error::Protocol("the client sent an unexpected token"));
            }
            // As in Kafka, the authorization identity in the rest of the message is ignored.
            ServerState::Offered(client) => {
                return match context.verify(message)?[..] {
                    [layers, _, _, _, ..] if layers & NO_LAYER[0] != 0 => {
                        Ok(ServerStep::Authenticated(client))
                    }
                    _ => Err(Error::Protocol(
                        "the client wants a SASL security layer: use SASL_SSL for encryption",
                    )),
                };
            }
        };
        let exchange = ServerExchange { context, state };
        Ok(ServerStep::Challenge(exchange, challenge))
    }
}

/// The identity of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientKeys {
    /// The client's principal; default: that of the ticket cache, or the first one in the keytab.
    pub principal: Option<String>,
    /// The path of a keytab, with which the library gets and renews the tickets.
    pub keytab: Option<String>,
    /// The ticket cache that is used without a keytab; default: that of `kinit`.
    pub ticket_cache: Option<String>,
}

/// The client's side of an exchange.
pub struct ClientExchange {
    context: Context,
    credential: Credential,
    server: Name,
    is_established: bool,
}

impl ClientExchange {
    /// Prepares the authentication to the principal `service/host`.
    pub fn begin(keys: &ClientKeys, service: &str, host: &str) -> Result<ClientExchange, Error> {
        let principal = keys.principal.as_deref();
        let store = match &keys.keytab {
            // All connections with these keys share their tickets, but not the user's cache.
            Some(keytab) => vec![
                (c"client_keytab", format!("FILE:{keytab}")),
                (c"ccache", format!("MEMORY:{principal:?} {keytab}")),
            ],
            None => Vec::from_iter(keys.ticket_cache.clone().map(|it| (c"ccache", it))),
        };
        // The library's message names no file.
        let named = |error| match (error, &keys.keytab, &keys.ticket_cache) {
            (Error::Credentials(reason), Some(keytab), _) => Error::Credentials(format!(
                "check that the keytab {keytab} has the principal's current key: {reason}"
            )),
            (Error::Credentials(reason), None, cache) => {
                let cache = cache.as_deref().unwrap_or("of this user");
                Error::Credentials(format!("run kinit for the ticket cache {cache}: {reason}"))
            }
            (error, ..) => error,
        };
        Ok(ClientExchange {
            context: Context::new()?,
            credential: Credential::acquire(principal, Usage::Initiate, &store).map_err(named)?,
            server: Name::parse(&format!("{service}@{host}"), HOST_BASED)?,
            is_established: false,
        })
    }

    /// Processes a challenge, which is empty at first. Returns the client's message, and whether it
    /// is the last one.
    pub fn step(&mut self, challenge: &[u8]) -> Result<(Vec<u8>, bool), Error> {
        if !self.is_established {
            let token;
            (token, self.is_established) =
                (self.context).initiate(&self.credential, &self.server, challenge)?;
            return Ok((token, false));
        }
        match self.context.verify(challenge)?[..] {
            [layers, _, _, _] if layers & NO_LAYER[0] != 0 => {
                Ok((self.context.wrap(&NO_LAYER)?, true))
            }
            _ => Err(Error::Protocol("the broker requires a SASL security layer")),
        }
    }
}
