//! The handshake that opens every connection, in which both sides identify themselves.
//!
//! The handshake runs under a timeout, in the dialer's task or in the task of the accepted
//! connection. Each side sends one [`Hello`], the dialer first.
//!
//! The generation of a recovered cluster can exceed the size of a hello, so a field only announces
//! it. It is sent as `length u32 | JSON`, and only to an authenticated broker of the same cluster
//! that supports generations. The acceptor requests the dialer's generation with an interim
//! response, and sends its own after the final response.

mod errors;
mod hello;

use std::future::Future;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

pub(crate) use self::errors::{HandshakeError, HandshakeRefusal};
pub(crate) use self::hello::{Hello, HelloGeneration, Identity, NO_DIRECTORY, PROTOCOL_VERSION};
use super::secured::{Channel, hang_up};
use crate::types::Levels;

/// The subject of the interim response.
const SEND_GENERATION: u32 = u32::MAX;
/// Timeout for the response to a guest; see [`crate::guest`].
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The dialer's initial limit for TLS and both hellos. It doubles after each consecutive timeout.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The dialer's longest limit, and the limit of the accepting side.
pub(crate) const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(16);

impl Hello {
    /// Whether the peer is authenticated for the identity that it claims. A peer without a cluster
    /// id is checked against `here`, the cluster that it will join.
    fn is_permitted(&self, channel: &Channel, here: Option<u128>) -> bool {
        channel.permits(self.identity.replica.broker, self.cluster_id.or(here))
    }

    /// Fails if this response refuses the dialer.
    pub(super) fn check_accepted(&self) -> Result<(), HandshakeError> {
        let mut refusals = HandshakeRefusal::ALL.into_iter();
        match refusals.find(|it| *it as u32 == self.subject) {
            Some(refusal) => Err(HandshakeError::RefusedByPeer(refusal)),
            None if self.subject == 0 => Ok(()),
            None => Err(HandshakeError::RefusedWith(self.subject)),
        }
    }

    /// Whether this response shows that its sender runs below the `levels` of the dialer: its
    /// binary lacks them, or it refuses the dialer although it knows no higher level.
    fn runs_below(&self, levels: Levels) -> bool {
        let refuses_levels = self.subject == HandshakeRefusal::OldBinary as u32;
        self.levels.max < levels.min || (refuses_levels && self.levels.max <= levels.max)
    }

    fn clashes_with(&self, other: &Hello) -> bool {
        matches!((self.cluster_id, other.cluster_id), (Some(a), Some(b)) if a != b)
    }
}

/// The dialer's side: sends `local` to the broker `local.subject`, and reads the response.
pub(crate) async fn initiate(
    channel: &mut Channel,
    local: &Hello,
) -> Result<Hello, HandshakeError> {
    let response = exchange(channel, local).await?;
    response.check_accepted()?;
    Ok(response)
}

/// Like [`initiate`], but also returns a refusal, if it is from the right broker and cluster.
pub(super) async fn exchange(
    channel: &mut Channel,
    local: &Hello,
) -> Result<Hello, HandshakeError> {
    send(channel, &local.encode()).await?;
    let mut response = read_response(channel, local).await?;
    if response.subject == SEND_GENERATION {
        send(channel, &local.generation.encode()).await?;
        response = read_response(channel, local).await?;
    }
    if response.generation == HelloGeneration::Announced {
        response.generation = HelloGeneration::read(&mut channel.stream()).await?;
    }
    Ok(response)
}

async fn read_response(channel: &mut Channel, local: &Hello) -> Result<Hello, HandshakeError> {
    let response = Hello::read(&mut channel.stream()).await?;
    let is_older = response.runs_below(local.levels);
    let refusal = if response.version < PROTOCOL_VERSION && is_older {
        return Err(HandshakeError::OlderPeer);
    } else if response.version != PROTOCOL_VERSION {
        HandshakeRefusal::UnknownVersion
    } else if !response.is_permitted(channel, local.cluster_id) {
        HandshakeRefusal::Certificate
    } else if response.subject == HandshakeRefusal::Certificate as u32 {
        return Err(HandshakeError::RefusedByPeer(HandshakeRefusal::Certificate));
    } else if response.clashes_with(local) {
        response.check_accepted()?;
        HandshakeRefusal::OtherCluster
    } else if response.identity.replica.broker != local.subject {
        response.check_accepted()?;
        HandshakeRefusal::WrongBroker
    } else if is_older {
        return Err(HandshakeError::OlderPeer);
    } else {
        return Ok(response);
    };
    Err(HandshakeError::RefusedHere(refusal))
}

async fn send(channel: &mut Channel, bytes: &[u8]) -> std::io::Result<()> {
    let stream = channel.stream();
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn request_generation(
    channel: &mut Channel,
    local: &Hello,
) -> Result<HelloGeneration, HandshakeError> {
    let interim = Hello {
        subject: SEND_GENERATION,
        ..local.clone()
    };
    send(channel, &interim.encode()).await?;
    HelloGeneration::read(&mut channel.stream()).await
}

/// The acceptor's side: reads the dialer's hello and responds. `find_refusal` checks a dialer of
/// the same version and cluster.
#[expect(clippy::result_large_err, reason = "`Ok` also has a `Hello`")]
pub(crate) async fn respond<F>(
    channel: &mut Channel,
    local: Hello,
    find_refusal: impl FnOnce(Hello) -> F,
) -> Result<Hello, (Option<Hello>, HandshakeError)>
where
    F: Future<Output = Result<Option<HandshakeRefusal>, HandshakeError>>,
{
    let read = Hello::read(&mut channel.stream()).await;
    let mut hello = read.map_err(|error| (None, error))?;
    let mut generation = HelloGeneration::Absent;
    let is_permitted = hello.is_permitted(channel, local.cluster_id);
    let refusal = if hello.version != PROTOCOL_VERSION {
        Some(HandshakeRefusal::UnknownVersion)
    } else if !is_permitted {
        Some(HandshakeRefusal::Certificate)
    } else if hello.clashes_with(&local) {
        Some(HandshakeRefusal::OtherCluster)
    } else if hello.subject != local.identity.replica.broker {
        Some(HandshakeRefusal::WrongBroker)
    } else if hello.identity.replica.broker == local.identity.replica.broker {
        Some(HandshakeRefusal::OwnId)
    } else {
        if hello.generation == HelloGeneration::Announced {
            let received = request_generation(channel, &local).await;
            hello.generation = received.map_err(|error| (Some(hello.clone()), error))?;
        }
        if hello.generation != HelloGeneration::Absent {
            generation = local.generation.clone();
        }
        let judged = find_refusal(hello.clone()).await;
        judged.map_err(|error| (Some(hello.clone()), error))?
    };
    let response = Hello {
        subject: refusal.map_or(0, |refusal| refusal as u32),
        generation,
        ..local
    };
    let bytes = [response.encode(), response.generation.encode()].concat();
    if let Err(error) = send(channel, &bytes).await {
        return Err((Some(hello), error.into()));
    }
    let Some(refusal) = refusal else {
        return Ok(hello);
    };
    match hang_up(channel.stream()).await {
        Ok(()) => Err((Some(hello), HandshakeError::RefusedHere(refusal))),
        Err(error) => Err((Some(hello), error.into())),
    }
}
