//! Authenticates a connection with SASL.

use std::time::Duration;

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::connection::Connection;
use super::error::{ClientError, check};
use super::scram::Exchange;
use super::security::{Account, SaslMechanism};

/// Kafka's SASL_AUTHENTICATION_FAILED.
const AUTHENTICATION_FAILED: i16 = 58;

/// Logs in on a new connection.
pub(super) async fn log_in(
    connection: &Connection,
    account: &Account,
    timeout: Duration,
) -> Result<(), ClientError> {
    let Account {
        user,
        password,
        mechanism,
    } = account;
    let about = || format!("authentication of user {user}");
    let handshake =
        SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism.name()));
    let answer = connection.call(&handshake, timeout).await?;
    let offered: Vec<&str> = answer.mechanisms.iter().map(|name| name.as_str()).collect();
    let offered = format!("the broker's enabled mechanisms are {}", offered.join(", "));
    check(answer.error_code, about, Some(&offered))?;
    let step = async |message: String| {
        let request =
            SaslAuthenticateRequest::default().with_auth_bytes(message.into_bytes().into());
        let answer = connection.call(&request, timeout).await?;
        let message = answer.error_message.as_ref().map(|it| it.as_str());
        check(answer.error_code, about, message)?;
        Ok::<_, ClientError>(answer.auth_bytes)
    };
    let (hash, by_token) = match *mechanism {
        SaslMechanism::Plain => return step(format!("\0{user}\0{password}")).await.map(drop),
        SaslMechanism::Scram(hash) => (hash, false),
        SaslMechanism::Token(hash) => (hash, true),
    };
    let (exchange, first) = Exchange::begin(hash, user, password, by_token);
    let foreign = || ClientError::Refused {
        about: about(),
        topic: None,
        code: AUTHENTICATION_FAILED,
        message: Some(
            "the broker's SCRAM response is invalid, so its identity cannot be verified".to_owned(),
        ),
    };
    let (last, proven) = exchange.answer(&step(first).await?).ok_or_else(foreign)?;
    if step(last).await? == proven.as_bytes() {
        Ok(())
    } else {
        Err(foreign())
    }
}
