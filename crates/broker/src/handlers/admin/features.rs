//! UpdateFeatures: raises the cluster's feature level, and disables or enables group protocols.

use std::sync::Arc;
use std::time::Duration;

use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::state::command::{Command, ConfigResource, Refusal};
use drave_metadata::state::feature_level::{FEATURE, FeatureLevel};
use drave_metadata::state::image::Image;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use kafka_protocol::protocol::StrBytes;

use super::api_versions::{DISABLED_FEATURES, TRANSACTION_VERSION, is_disabled, level_of};
use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::outcome::done_or_refusal;

/// Kafka's upgrade types SAFE_DOWNGRADE and UNSAFE_DOWNGRADE.
const DOWNGRADES: [i8; 2] = [2, 3];

/// A request with an invalid update is refused as a whole.
pub(crate) async fn update_features(
    broker: Arc<Broker>,
    context: Context,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let updates = distinct_by(request.feature_updates, |update| update.feature.clone());
    let outcome = update_all(&broker, &updates, request.validate_only, timeout).await;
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

async fn update_all(
    broker: &Broker,
    updates: &[FeatureUpdateKey],
    validate_only: bool,
    timeout: Duration,
) -> Result<(), Refusal> {
    let is_level = |update: &&FeatureUpdateKey| update.feature.as_str() == FEATURE;
    let mut changes = Vec::new();
    for update in updates.iter().filter(|update| !is_level(update)) {
        changes.extend(switch(&broker.metadata.image(), update)?);
    }
    if let Some(update) = updates.iter().find(is_level) {
        raise(broker, update, validate_only, timeout.min(SUBMIT_TIMEOUT)).await?;
    }
    if validate_only || changes.is_empty() {
        return Ok(());
    }
    let command = Command::AlterConfigs {
        resource: ConfigResource::Broker(DISABLED_FEATURES.to_owned()),
        changes,
        replace_all: false,
    };
    done_or_refusal(broker.metadata.submit(command).await)
}

/// Returns the change to [`DISABLED_FEATURES`] for one update. A change that the image already
/// contains is returned too, because the image may be stale.
fn switch(
    image: &Image,
    update: &FeatureUpdateKey,
) -> Result<Option<(String, Option<String>)>, Refusal> {
    let feature = update.feature.as_str();
    let can_switch = feature != TRANSACTION_VERSION;
    let may_downgrade = update.allow_downgrade || DOWNGRADES.contains(&update.upgrade_type);
    let why = match level_of(feature) {
        Some(level) if level == update.max_version_level => {
            return Ok(can_switch.then(|| (feature.to_owned(), None)));
        }
        Some(level) if can_switch && update.max_version_level != 0 => {
            &format!("The level must be 0 or {level}.")
        }
        Some(_) if can_switch && (may_downgrade || is_disabled(image, feature)) => {
            return Ok(Some((feature.to_owned(), Some("0".to_owned()))));
        }
        Some(_) if can_switch => "The upgrade type does not allow a downgrade.",
        Some(_) => {
            "The level of this feature is determined by drave.version: see `drave cluster upgrade`."
        }
        None if feature == "metadata.version" => {
            "The controller does not support this feature: see `drave cluster upgrade`."
        }
        None => "The controller does not support this feature.",
    };
    Err(invalid(update, why))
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
    done_or_refusal(raised.await)
}

fn invalid(update: &FeatureUpdateKey, why: &str) -> Refusal {
    let (level, feature) = (update.max_version_level, &update.feature);
    let message = format!(
        "Invalid update version {level} for feature {}. {why}",
        feature.as_str()
    );
    Refusal::new(ResponseError::InvalidUpdateVersion, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_downgrade_disables_a_protocol() {
        for (feature, level, upgrade_type, writes) in [
            ("group.version", 0, 2, Some(true)),
            ("group.version", 0, 1, None),
            ("group.version", 1, 1, Some(true)),
            ("share.version", 1, 2, None),
            ("transaction.version", 0, 2, None),
            ("unknown", 0, 2, None),
            ("transaction.version", 2, 1, Some(false)),
        ] {
            let update = FeatureUpdateKey::default()
                .with_feature(StrBytes::from_static_str(feature))
                .with_max_version_level(level)
                .with_upgrade_type(upgrade_type);
            let change = switch(&Image::default(), &update).ok();
            assert_eq!(change.map(|it| it.is_some()), writes, "{update:?}");
        }
    }
}
