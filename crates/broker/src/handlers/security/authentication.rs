//! SaslHandshake and SaslAuthenticate: authenticates clients on SASL listeners.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::rand;
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use drave_auth::accounts::{self, ADMIN};
use drave_auth::kerberos::Failure;
use drave_auth::oauth::INVALID_TOKEN;
use drave_auth::sasl::{ANY_MECHANISM, ClientIdentity, Mechanism, Step};
use drave_auth::scram::{self, ClientFirst, Refused};
use drave_base::log_message_rate;
use drave_kafka_server::{CloseConnection, Connection, Outcome, Response};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use tracing::{debug, warn};

use crate::broker::Broker;
use crate::handlers::admin::metadata::wait_caught_up;
use crate::handlers::context::Context;
use crate::handlers::groups::group_members::text;

const NONCE_BYTES: usize = 24;

/// A client connection and its broker, for the SASL and delegation token handlers.
pub(crate) struct Session {
    pub broker: Arc<Broker>,
    pub(crate) connection: Arc<Connection>,
}

impl Session {
    pub(crate) fn new(broker: &Arc<Broker>, connection: &Arc<Connection>) -> Arc<Session> {
        Arc::new(Session {
            broker: broker.clone(),
            connection: connection.clone(),
        })
    }
}

pub(crate) async fn sasl_handshake(
    session: Arc<Session>,
    context: Context,
    request: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    let login = &session.connection.login;
    let (broker, listener) = (&session.broker, &session.connection.listener.name);
    let is_offered = |mechanism: &Mechanism| match mechanism {
        Mechanism::OAuthBearer => broker.token_provider.is_some(),
        Mechanism::Gssapi => broker
            .kerberos
            .as_ref()
            .is_some_and(|it| it.serves(listener)),
        Mechanism::Scram(_) | Mechanism::Plain => true,
    };
    let offered: Vec<Mechanism> = login.mechanisms().filter(is_offered).collect();
    let names = offered
        .iter()
        .map(|it| StrBytes::from_static_str(it.name()));
    let response = SaslHandshakeResponse::default().with_mechanisms(names.collect());
    let chosen = offered.iter().find(|it| it.name() == &*request.mechanism);
    let error = match chosen {
        _ if !login.may_begin() => {
            if &*request.mechanism != ANY_MECHANISM
                && let Some(withheld) = log_message_rate::pass("client wants to authenticate")
            {
                let client = context.client;
                warn!(%client, withheld, "unexpected SASL handshake: the listener does not use \
                     SASL, or the client has already authenticated");
            }
            ResponseError::IllegalSaslState
        }
        None => ResponseError::UnsupportedSaslMechanism,
        Some(mechanism) if login.choose(*mechanism) => {
            if context.version == 0 {
                login.use_raw_tokens();
            }
            return response;
        }
        Some(_) => ResponseError::IllegalSaslState,
    };
    response.with_error_code(error.code())
}

/// Handles a SASL message without a Kafka header. The response cannot carry an error, so a failure
/// closes the connection.
pub(crate) async fn bare_message(
    session: Arc<Session>,
    context: Context,
    message: Bytes,
) -> Outcome {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message);
    let connection = session.connection.clone();
    let reply = sasl_authenticate(session, context, request).await?;
    if reply.error_code != 0 {
        return Err(CloseConnection::because("authentication failed"));
    }
    connection.login.raw_token_handled.notify_one();
    // The last token of GSSAPI has no response.
    let chunks = vec![reply.auth_bytes];
    Ok((!connection.login.is_proven_by_kerberos()).then_some(Response { chunks }))
}

pub(crate) async fn sasl_authenticate(
    session: Arc<Session>,
    context: Context,
    request: SaslAuthenticateRequest,
) -> Result<SaslAuthenticateResponse, CloseConnection> {
    let login = &session.connection.login;
    let refusal = |error: ResponseError, message: String| {
        let response = SaslAuthenticateResponse::default().with_error_code(error.code());
        Ok(response.with_error_message(Some(text(message))))
    };
    if !login.is_missing() {
        return refusal(
            ResponseError::IllegalSaslState,
            "The connection is already authenticated or does not use SASL.".to_owned(),
        );
    }
    let mut lifetime = match session.broker.config.connections_max_reauth_ms {
        0 => None,
        ms => Some(Duration::from_millis(ms)),
    };
    let (mechanism, outcome) = match login.take() {
        Step::Chosen(Mechanism::Scram(mechanism)) => {
            let named = match ClientFirst::parse(&request.auth_bytes) {
                Ok(first) => {
                    session.connection.claim(&first.user);
                    name(&session.broker, mechanism, first).await?
                }
                Err(refused) => Err(refused),
            };
            (mechanism.name(), named)
        }
        Step::Chosen(Mechanism::Plain) => {
            let named = request.auth_bytes.split(|byte| *byte == 0).nth(1);
            (session.connection).claim(&String::from_utf8_lossy(named.unwrap_or_default()));
            let proven = plain(&session.broker, &request.auth_bytes).await?;
            ("PLAIN", proven)
        }
        Step::Named(exchange) => {
            let by_token = exchange.by_token;
            let proven = exchange.finish(&request.auth_bytes);
            let proven = proven.and_then(|(user, reply)| {
                let proof = if by_token {
                    let (proof, left) = owner(&session.broker, &user).ok_or(Refused::Wrong)?;
                    lifetime = Some(lifetime.map_or(left, |lifetime| lifetime.min(left)));
                    proof
                } else {
                    ClientIdentity::of(user)
                };
                Ok((Step::Proven(proof), reply.into_bytes()))
            });
            ("SCRAM", proven)
        }
        Step::Chosen(Mechanism::OAuthBearer) => {
            let name = Mechanism::OAuthBearer.name();
            let provider = session.broker.token_provider.as_ref();
            let provider = provider.expect("OAUTHBEARER is offered only with a token provider");
            match provider.check(&request.auth_bytes).await {
                Ok((proof, left)) => {
                    lifetime = Some(lifetime.map_or(left, |lifetime| lifetime.min(left)));
                    (name, Ok((Step::Proven(proof), Vec::new())))
                }
                Err(refused) => {
                    delay_refusal(&session, &context, name, refused.to_string()).await;
                    login.put(Step::TokenRejected, None);
                    let response = SaslAuthenticateResponse::default().with_error_message(None);
                    return Ok(response.with_auth_bytes(INVALID_TOKEN.into()));
                }
            }
        }
        step @ (Step::Chosen(Mechanism::Gssapi) | Step::Kerberos(_)) => {
            match kerberos(&session, &context, step, &request.auth_bytes).await? {
                Ok(stepped) => (Mechanism::Gssapi.name(), Ok(stepped)),
                Err(message) => return refusal(ResponseError::SaslAuthenticationFailed, message),
            }
        }
        Step::TokenRejected => {
            let message = refusal_message(Mechanism::OAuthBearer.name());
            return refusal(ResponseError::SaslAuthenticationFailed, message);
        }
        Step::Silent | Step::Proven(_) | Step::Failed => {
            let message = "SaslHandshake must precede SaslAuthenticate.".to_owned();
            return refusal(ResponseError::IllegalSaslState, message);
        }
    };
    let accepted = outcome.and_then(|(step, reply)| {
        let is_proven = matches!(step, Step::Proven(_));
        let is_same_user = login.put(step, lifetime);
        is_same_user
            .then_some((is_proven, reply))
            .ok_or(Refused::Wrong)
    });
    match accepted {
        Ok((is_proven, reply)) => {
            let mut response = SaslAuthenticateResponse::default().with_error_message(None);
            if is_proven {
                let user = login.user().unwrap_or_default();
                debug!(client = %context.client, %user, "client authenticated");
                let (audit, client) = (&session.broker.audit, context.client.ip());
                audit.login(Some(&login.principal()), client, mechanism, None);
                response.session_lifetime_ms = lifetime.map_or(0, |it| it.as_millis() as i64);
            }
            Ok(response.with_auth_bytes(reply.into()))
        }
        Err(refused) => {
            delay_refusal(&session, &context, mechanism, refused.to_string()).await;
            let message = refusal_message(mechanism);
            refusal(ResponseError::SaslAuthenticationFailed, message)
        }
    }
}

/// Continues a GSSAPI exchange. The inner error is the message for the client. It has the reason,
/// because that reveals nothing about other users.
async fn kerberos(
    session: &Session,
    context: &Context,
    step: Step,
    message: &[u8],
) -> Result<Result<(Step, Vec<u8>), String>, CloseConnection> {
    let (name, listener) = (Mechanism::Gssapi.name(), &session.connection.listener.name);
    let kerberos = session.broker.kerberos.clone();
    let kerberos = kerberos.expect("GSSAPI is offered only with a keytab");
    match kerberos
        .step(listener.clone(), step, message.to_vec())
        .await
    {
        Ok(stepped) => Ok(Ok(stepped)),
        Err(Failure::Refused(reason, principal)) => {
            session.connection.claim(&principal.unwrap_or_default());
            let message = format!("{}: {reason}", refusal_message(name));
            delay_refusal(session, context, name, reason).await;
            Ok(Err(message))
        }
        // Clients retry after a closed connection, but not after a refusal.
        Err(Failure::Unavailable(reason)) => {
            delay_refusal(session, context, name, reason).await;
            Err(CloseConnection::because(
                "Kerberos authentication failed, but may succeed later",
            ))
        }
    }
}

/// Logs the reason for an authentication failure, and delays the response.
async fn delay_refusal(session: &Session, context: &Context, mechanism: &str, reason: String) {
    let (broker, claimed) = (&session.broker, session.connection.claimed());
    (broker.audit).login(claimed, context.client.ip(), mechanism, Some(&reason));
    if let Some(withheld) = log_message_rate::pass("login refused") {
        let client = context.client;
        warn!(%client, mechanism, reason, withheld, "authentication failed");
    }
    let pause = (broker.accounts.failures).pause(context.client.ip(), Instant::now());
    tokio::time::sleep(pause).await;
}

fn refusal_message(mechanism: &str) -> String {
    format!("Authentication failed due to invalid credentials with SASL mechanism {mechanism}")
}

/// The result of an authentication step, with the message for the client.
type Stepped = Result<(Step, Vec<u8>), Refused>;

/// Waits until a starting broker has loaded the users. The admin does not wait: its password is in
/// a local file, so that an operator can inspect a cluster without a controller.
async fn wait_for_users(broker: &Broker, user: &str) -> Result<(), CloseConnection> {
    if user == ADMIN {
        return Ok(());
    }
    wait_caught_up(broker).await
}

async fn name(
    broker: &Broker,
    mechanism: scram::Mechanism,
    first: ClientFirst<'_>,
) -> Result<Stepped, CloseConnection> {
    wait_for_users(broker, &first.user).await?;
    let image = broker.metadata.image();
    let credential = if first.by_token {
        let id = first.user.clone();
        let made = compute(broker, move || accounts::of_token(&image, &id, mechanism)).await;
        made.ok_or_else(|| {
            CloseConnection::because("delegation token verification is temporarily unavailable")
        })?
    } else {
        broker.accounts.credential(&image, &first.user, mechanism)
    };
    let mut nonce = [0; NONCE_BYTES];
    if rand::fill(&mut nonce).is_err() {
        return Ok(Err(Refused::Malformed));
    }
    let nonce = BASE64_STANDARD_NO_PAD.encode(nonce);
    let (exchange, reply) = first.answer(mechanism, credential, &nonce);
    Ok(Ok((Step::Named(Box::new(exchange)), reply.into_bytes())))
}

/// The owner of a delegation token and its remaining lifetime; `None` if it has expired.
fn owner(broker: &Broker, id: &str) -> Option<(ClientIdentity, Duration)> {
    let image = broker.metadata.image();
    let token = image.tokens.get(id)?;
    let left_ms = token.expires_at_ms - broker.raft.clock().now_ms();
    let left_ms = u64::try_from(left_ms).ok().filter(|left_ms| *left_ms > 0)?;
    let user = token.owner.strip_prefix("User:")?;
    let proof = ClientIdentity {
        token: Some(id.into()),
        ..ClientIdentity::of(user)
    };
    Some((proof, Duration::from_millis(left_ms)))
}

/// PLAIN (RFC 4616): the authorization id, user name and password, separated by NUL.
async fn plain(broker: &Broker, message: &[u8]) -> Result<Stepped, CloseConnection> {
    let parts: Vec<&[u8]> = message.split(|byte| *byte == 0).collect();
    let [acts_as, user, password] = parts[..] else {
        return Ok(Err(Refused::Malformed));
    };
    let Some(user) = std::str::from_utf8(user)
        .ok()
        .filter(|user| !user.is_empty())
    else {
        return Ok(Err(Refused::Malformed));
    };
    if !acts_as.is_empty() && acts_as != user.as_bytes() {
        return Ok(Err(Refused::Malformed));
    }
    match is_password(broker, user, password.to_vec()).await {
        Some(true) => Ok(Ok((Step::Proven(ClientIdentity::of(user)), Vec::new()))),
        Some(false) => Ok(Err(Refused::Wrong)),
        None => Err(CloseConnection::because(
            "password verification is temporarily unavailable",
        )),
    }
}

/// Verifies a password, in the same time for known and unknown users. Returns `None` if the broker
/// has not loaded its users yet, or is stopping.
pub async fn is_password(broker: &Broker, user: &str, password: Vec<u8>) -> Option<bool> {
    wait_for_users(broker, user).await.ok()?;
    let image = broker.metadata.image();
    // Compute both mechanisms, so that the timing does not reveal whether the user exists.
    let credentials = [scram::Mechanism::Sha512, scram::Mechanism::Sha256].map(|mechanism| {
        let credential = broker.accounts.credential(&image, user, mechanism);
        (mechanism, credential)
    });
    let check = move || {
        let checked = credentials.map(|(mechanism, it)| it.is_of(mechanism, &password));
        checked.contains(&true)
    };
    compute(broker, check).await
}

/// Hashes passwords on separate threads with limited concurrency; `None` if the broker is stopping.
async fn compute<T: Send + 'static>(
    broker: &Broker,
    hash: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let turn = broker.accounts.checking.clone();
    let turn = turn.acquire_owned().await.ok()?;
    let hash = move || {
        let hashed = hash();
        drop(turn);
        hashed
    };
    tokio::task::spawn_blocking(hash).await.ok()
}
