//! Raises the cluster's feature level, if every broker supports the new level.

use std::time::Duration;

use drave_raft::{Group, PeerStatus};
use kafka_protocol::ResponseError;
use tracing::info;

use crate::Metadata;
use crate::controller::propose::{catch_up, propose_and_wait};
use crate::controller::request::Response;
use crate::state::command::{Command, Refusal, Reply};
use crate::state::feature_level::{FEATURE, FeatureLevel, KNOWN};
use crate::state::image::Image;
use crate::state::machine::MetadataMachine;

/// The highest level that every registered broker supports. Fails with the id of a broker that is
/// down, whose levels are unknown.
pub(crate) fn highest(image: &Image, peers: &[PeerStatus]) -> Result<FeatureLevel, u32> {
    let mut highest = KNOWN.max;
    for (&broker, registered) in &image.brokers {
        let process = |peer: &&PeerStatus| {
            peer.alive && peer.broker == broker && peer.incarnation == registered.incarnation
        };
        let peer = peers.iter().find(process).ok_or(broker)?;
        highest = highest.min(peer.levels.max);
    }
    Ok(FeatureLevel(highest))
}

/// Checks that the cluster can be raised to a level.
fn check(image: &Image, peers: &[PeerStatus], level: FeatureLevel) -> Result<(), Refusal> {
    let invalid = |why: String| {
        let FeatureLevel(level) = level;
        let message = format!("Invalid update version {level} for feature {FEATURE}. {why}");
        Err(Refusal::new(ResponseError::InvalidUpdateVersion, message))
    };
    if level < image.feature_level {
        let FeatureLevel(now) = image.feature_level;
        return invalid(format!(
            "The cluster is at feature level {now} and can't be downgraded."
        ));
    }
    match highest(image, peers) {
        Err(broker) => invalid(format!(
            "Broker {broker} is not up, so its supported feature levels are unknown: start it, or \
             remove it with `drave cluster unregister`."
        )),
        Ok(FeatureLevel(highest)) if level.0 > highest => invalid(format!(
            "Only levels up to {highest} are supported by every broker."
        )),
        Ok(_) => Ok(()),
    }
}

/// Raises the level as the controller, or with `validate_only` only checks that it can be raised.
pub(crate) async fn raise(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    level: FeatureLevel,
    validate_only: bool,
    timeout: Duration,
) -> Response {
    if catch_up(metadata, group, timeout).await.is_none() {
        return Response::NotLeader;
    }
    let checked = check(&metadata.image(), &metadata.raft.peers(), level);
    let reply = match checked {
        Ok(()) if !validate_only => {
            info!(
                level = level.0,
                "raising the cluster's feature level at an operator's request"
            );
            let raise = Command::RaiseFeatureLevel(level);
            return propose_and_wait(metadata, group, raise, timeout).await;
        }
        Ok(()) => Reply::Done,
        Err(refusal) => Reply::Refused(refusal),
    };
    Response::unproposed(reply)
}

#[cfg(test)]
mod tests {
    use drave_raft::Levels;

    use super::*;
    use crate::broker::replacement::tests::{on, peers, with_brokers};

    #[test]
    fn the_feature_level_is_raised_only_if_every_broker_supports_it() {
        let (image, mut seen) = (with_brokers(2), peers(&on(&[1, 2])));
        let known = |max| Levels { min: 1, max };
        seen[0].levels = known(2);
        let refusal = |peers: &[PeerStatus], level| {
            let refused = check(&image, peers, FeatureLevel(level));
            refused.map_err(|refusal| refusal.message)
        };
        assert_eq!(refusal(&seen, 1), Ok(()));
        let before = "Invalid update version 2 for feature drave.version. ";
        let old = format!("{before}Only levels up to 1 are supported by every broker.");
        assert_eq!(refusal(&seen, 2), Err(old));
        seen[1].levels = known(2);
        assert_eq!(refusal(&seen, 2), Ok(()));
        assert_eq!(highest(&image, &seen[..1]), Err(2));
        let missing = refusal(&seen[..1], 2).expect_err("a broker is missing");
        assert!(missing.contains("Broker 2 is not up"), "{missing}");
        seen[1].incarnation = 7;
        assert_eq!(highest(&image, &seen), Err(2), "another incarnation");
    }
}
