//! UpdateFeatures: raises the cluster's feature level, the only feature that can be updated.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::state::command::{Refusal, Reply};
use drave_metadata::state::feature_level::{FEATURE, FeatureLevel};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;

use super::api_versions::{PROTOCOLS, level_of};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;

/// Raises the feature level. A request with any other feature is refused as a whole.
pub(crate) async fn update_features(
    broker: Arc<Broker>,
    context: Context,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let updates = distinct_by(request.feature_updates, |update| update.feature.clone());
    let image = broker.metadata.image();
    // What holds already is done.
    let holds = |update: &&FeatureUpdateKey| {
        level_of(&image, &update.feature) == Some(update.max_version_level)
    };
    let changes: Vec<_> = updates.iter().filter(|update| !holds(update)).collect();
    let mut outcome = match changes
        .iter()
        .find(|update| update.feature.as_str() != FEATURE)
    {
        Some(other) => {
            let why = if PROTOCOLS.contains(&other.feature.as_str()) {
                "The level of this feature is determined by drave.version."
            } else {
                "The controller does not support this feature. Only drave.version can be updated: \
                 see `drave cluster upgrade`."
            };
            Err(invalid(other, why))
        }
        None => Ok(()),
    };
    if let (Ok(()), Some(update)) = (&outcome, changes.first()) {
        let timeout = timeout.min(SUBMIT_TIMEOUT);
        outcome = raise(&broker, update, request.validate_only, timeout).await;
    }
    let response = UpdateFeaturesResponse::default().with_error_message(None);
    let result = |update: &FeatureUpdateKey| {
        UpdatableFeatureResult::default()
            .with_feature(update.feature.clone())
            .with_error_message(None)
    };
    match outcome {
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_error_message(Some(StrBytes::from_string(refusal.message))),
        Ok(()) if context.version < 2 => {
            response.with_results(updates.iter().map(result).collect())
        }
        Ok(()) => response,
    }
}

async fn raise(
    broker: &Broker,
    update: &FeatureUpdateKey,
    validate_only: bool,
    timeout: Duration,
) -> Result<(), Refusal> {
    let level = u16::try_from(update.max_version_level).unwrap_or(0);
    if level == 0 {
        return Err(invalid(update, "The feature level must be at least 1."));
    }
    let metadata = &broker.metadata;
    let raised = metadata.raise_feature_level(FeatureLevel(level), validate_only, timeout);
    match raised.await {
        Ok(Reply::Done) => Ok(()),
        Ok(Reply::Refused(refusal)) => Err(refusal),
        Ok(reply) => Err(Refusal::unexpected(&reply)),
        Err(error) => Err(error.refusal()),
    }
}

fn invalid(update: &FeatureUpdateKey, why: &str) -> Refusal {
    let (level, feature) = (update.max_version_level, &update.feature);
    let message = format!(
        "Invalid update version {level} for feature {}. {why}",
        feature.as_str()
    );
    Refusal::new(ResponseError::InvalidUpdateVersion, message)
}
