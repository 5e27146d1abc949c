//! Authenticates a connection with SASL.

use std::time::Duration;

use bytes::Bytes;
use drave_gssapi::Error;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::connection::{Connection, unreachable};
use super::error::{ClientError, check};
use super::kerberos::Kerberos;
use super::scram::Exchange;
use super::security::{Account, Bearer, Sasl, SaslMechanism, host_of};

/// Kafka's SASL_AUTHENTICATION_FAILED.
pub(super) const AUTHENTICATION_FAILED: i16 = 58;
/// After repeated failures, a broker delays its refusal by up to this time.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(5);

pub(super) async fn authenticate(
    connection: &Connection,
    sasl: &Sasl,
    timeout: Duration,
) -> Result<(), ClientError> {
    let login = Login {
        connection,
        user: sasl.user(),
        timeout,
    };
    match sasl {
        Sasl::Password(account) => login.by_password(account).await,
        Sasl::Bearer(bearer) => login.by_bearer(bearer).await,
        Sasl::Kerberos(kerberos) => login.by_kerberos(kerberos).await,
    }
}

struct Login<'a> {
    connection: &'a Connection,
    user: &'a str,
    timeout: Duration,
}

impl Login<'_> {
    async fn by_password(&self, account: &Account) -> Result<(), ClientError> {
        let Account {
            user,
            password,
            mechanism,
        } = account;
        self.handshake(mechanism.name()).await?;
        let (hash, by_token) = match *mechanism {
            SaslMechanism::Plain => {
                return self.step(format!("\0{user}\0{password}")).await.map(drop);
            }
            SaslMechanism::Scram(hash) => (hash, false),
            SaslMechanism::Token(hash) => (hash, true),
        };
        let (exchange, first) = Exchange::begin(hash, user, password, by_token);
        let foreign = || {
            self.failed(
                "the broker's SCRAM response is invalid, so its identity cannot be verified",
            )
        };
        let (last, proven) = exchange
            .answer(&self.step(first).await?)
            .ok_or_else(foreign)?;
        if self.step(last).await? == proven.as_bytes() {
            Ok(())
        } else {
            Err(foreign())
        }
    }

    /// Authenticates with SASL OAUTHBEARER (RFC 7628).
    async fn by_bearer(&self, bearer: &Bearer) -> Result<(), ClientError> {
        self.handshake("OAUTHBEARER").await?;
        let mut message = format!("n,,\x01auth=Bearer {}\x01", bearer.tokens.token().await?);
        message
            .extend((bearer.extensions.iter()).map(|(name, value)| format!("{name}={value}\x01")));
        let error = match self.step(message + "\x01").await {
            Ok(challenge) if challenge.is_empty() => return Ok(()),
            // A challenge is a rejection. Kafka returns the error after an acknowledgement.
            Ok(_) => match self.step("\x01".to_owned()).await {
                Err(error) if error.code().is_some() => error,
                _ => self.failed("the broker rejected the token"),
            },
            Err(error) => error,
        };
        if error.code() == Some(AUTHENTICATION_FAILED) {
            bearer.tokens.rejected();
        }
        Err(error)
    }

    /// Authenticates with SASL GSSAPI (RFC 4752).
    async fn by_kerberos(&self, kerberos: &Kerberos) -> Result<(), ClientError> {
        self.handshake("GSSAPI").await?;
        let address = self.connection.address();
        let (mut exchange, mut challenge) = (None, Vec::new());
        loop {
            let step = kerberos.step(host_of(address), exchange, challenge);
            let transient =
                |reason: &str| unreachable(address, format!("{}: {reason}", self.about()));
            let (next, message, is_last) = match tokio::time::timeout(self.timeout, step).await {
                Ok(Ok(stepped)) => stepped,
                Ok(Err(error @ Error::Transient(_))) => return Err(transient(&error.to_string())),
                Ok(Err(error)) => return Err(self.failed(&error.to_string())),
                Err(_) => return Err(transient("timed out waiting for the KDC")),
            };
            (exchange, challenge) = (Some(next), self.step(message).await?.into());
            if is_last {
                return Ok(());
            }
        }
    }

    async fn handshake(&self, mechanism: &'static str) -> Result<(), ClientError> {
        let request =
            SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
        let response = self.connection.call(&request, self.timeout).await?;
        let offered: Vec<&str> = response
            .mechanisms
            .iter()
            .map(|name| name.as_str())
            .collect();
        let offered = format!("the broker's enabled mechanisms are {}", offered.join(", "));
        check(response.error_code, || self.about(), Some(&offered))
    }

    async fn step(&self, message: impl Into<Bytes>) -> Result<Bytes, ClientError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let timeout = self.timeout + REFUSAL_DELAY_MAX;
        let response = self.connection.call(&request, timeout).await?;
        let message = response.error_message.as_ref().map(|it| it.as_str());
        check(response.error_code, || self.about(), message)?;
        if let Ok(lifetime_ms @ 1..) = u64::try_from(response.session_lifetime_ms) {
            self.connection
                .begin_session(Duration::from_millis(lifetime_ms));
        }
        Ok(response.auth_bytes)
    }

    fn about(&self) -> String {
        format!("authentication of user {}", self.user)
    }

    fn failed(&self, message: &str) -> ClientError {
        ClientError::Refused {
            about: self.about(),
            topic: None,
            code: AUTHENTICATION_FAILED,
            message: Some(message.to_owned()),
        }
    }
}
