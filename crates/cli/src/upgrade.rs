//! `drave cluster upgrade status|finalize`: shows the cluster's feature level, and raises it when
//! all brokers run a new version.

use std::collections::BTreeMap;

use anyhow::Context;
use clap::Subcommand;
use drave_admin::inspect::controller::REQUEST_TIMEOUT;
use drave_admin::inspect::overview::visible_overview;
use drave_client::{Cluster, check};
use drave_metadata::name_brokers;
use drave_metadata::state::feature_level::FEATURE;
use futures_util::future::join_all;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, UpdateFeaturesRequest};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use serde_json::json;

use super::ClientArgs;
use super::output::{Output, OutputArgs, print_done, print_json, print_line, table};

const TIMEOUT_MS: i32 = 10_000;

/// Subcommands of `drave cluster upgrade`.
#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Show the cluster's feature level, and the levels that each broker supports
    Status(ClientArgs),
    /// Raise the feature level to the highest that every broker supports; this can't be undone
    Finalize(ClientArgs),
}

pub(crate) async fn run(command: UpgradeCommand) -> anyhow::Result<()> {
    match command {
        UpgradeCommand::Status(ClientArgs { connect, output }) => {
            let status = connect.run(async |cluster| Status::of(cluster).await);
            status.await?.print(output)
        }
        UpgradeCommand::Finalize(ClientArgs { connect, output }) => {
            let finalized = connect.run(async |cluster| finalize(cluster).await);
            let (before, level, status) = finalized.await?;
            let outdated = status.outdated_brokers();
            let sentence = if level > before {
                format!("raised the cluster's feature level from {before} to {level}")
            } else if outdated.is_empty() {
                format!("the cluster is already on feature level {level}")
            } else {
                format!("the cluster stays on feature level {level}")
            };
            let fields = json!({ "before": before, "level": level, "outdated_brokers": outdated });
            print_done(output, &sentence, fields)?;
            anyhow::ensure!(
                outdated.is_empty(),
                "the upgrade is not finalized{}",
                status.advice()
            );
            Ok(())
        }
    }
}

/// Raises the feature level to the highest that all brokers support. Returns the levels before
/// and after, and the status before.
async fn finalize(cluster: &Cluster) -> anyhow::Result<(i16, i16, Status)> {
    let status = Status::of(cluster).await?;
    let highest = status.highest.with_context(|| status.sentence())?;
    let level = status.level.with_context(|| status.sentence())?;
    if highest > level {
        let update = FeatureUpdateKey::default()
            .with_feature(StrBytes::from_static_str(FEATURE))
            .with_max_version_level(highest)
            .with_upgrade_type(1);
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(TIMEOUT_MS)
            .with_feature_updates(vec![update]);
        let response = cluster.wait_and_call(&request).await?;
        let message = response.error_message.as_deref();
        check(response.error_code, || FEATURE.to_owned(), message)?;
    }
    Ok((level, level.max(highest), status))
}

/// Range of feature levels that a broker supports, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct Supported {
    min: i16,
    max: i16,
}

#[derive(Debug, PartialEq, Serialize)]
struct Status {
    /// Feature level of the cluster; `None` if no broker responds.
    level: Option<i16>,
    /// Highest level that all brokers support; `None` if any broker does not respond.
    highest: Option<i16>,
    /// The supported levels by broker id; `None` for a broker that does not respond.
    brokers: BTreeMap<i32, Option<Supported>>,
}

impl Status {
    async fn of(cluster: &Cluster) -> anyhow::Result<Status> {
        let brokers = visible_overview(cluster).await?.brokers;
        let responses = join_all(brokers.iter().map(|broker| async move {
            let response = fetch_levels(cluster, &broker.address).await;
            (broker.id, response)
        }));
        Ok(Status::new(responses.await.into_iter().collect()))
    }

    /// `responses` has each broker's supported levels, and its view of the cluster's level.
    fn new(responses: BTreeMap<i32, Option<(Supported, i16)>>) -> Status {
        let supported = |response: &Option<(Supported, i16)>| response.map(|(levels, _)| levels);
        let highest = responses
            .values()
            .map(|response| Some(supported(response)?.max));
        Status {
            level: responses.values().flatten().map(|(_, level)| *level).max(),
            highest: highest.min().flatten(),
            brokers: (responses.iter())
                .map(|(id, response)| (*id, supported(response)))
                .collect(),
        }
    }

    /// The brokers that support fewer levels than another broker.
    fn outdated_brokers(&self) -> Vec<u32> {
        let newest = self.brokers.values().flatten().map(|it| it.max).max();
        let brokers = self.brokers.iter();
        let outdated = brokers.filter(|(_, levels)| levels.is_some_and(|it| Some(it.max) < newest));
        outdated
            .filter_map(|(id, _)| u32::try_from(*id).ok())
            .collect()
    }

    /// A clause that names the outdated brokers; empty if there are none.
    fn advice(&self) -> String {
        match &self.outdated_brokers()[..] {
            [] => String::new(),
            outdated => format!(
                "; an older version runs on {}: install the new version there, and then finalize",
                name_brokers(outdated)
            ),
        }
    }

    fn sentence(&self) -> String {
        let level = match self.level {
            Some(level) => format!("the cluster is on feature level {level}"),
            None => "the cluster's feature level is unknown".to_owned(),
        };
        let silent = self.brokers.iter().filter(|(_, levels)| levels.is_none());
        let silent: Vec<String> = silent.map(|(id, _)| id.to_string()).collect();
        match self.highest {
            None => format!("{level}; no response from broker {}", silent.join(", ")),
            Some(highest) if Some(highest) > self.level => format!(
                "{level}; every broker supports {highest}: run `drave cluster upgrade finalize` to \
                 raise the level (this cannot be undone)"
            ),
            Some(_) => format!("{level}, the highest that every broker supports"),
        }
    }

    fn print(&self, output: OutputArgs) -> anyhow::Result<()> {
        if output.output == Output::Json {
            return print_json(self);
        }
        print_line(&(self.sentence() + &self.advice()))?;
        let rows = self.brokers.iter().map(|(id, levels)| {
            let levels = levels.map(|Supported { min, max }| format!("{min} to {max}"));
            vec![
                id.to_string(),
                levels.unwrap_or_else(|| "no response".to_owned()),
            ]
        });
        print_line(&format!(
            "\n{}",
            table(&["BROKER", "SUPPORTS"], rows).trim_fmt()
        ))
    }
}

async fn fetch_levels(cluster: &Cluster, address: &str) -> Option<(Supported, i16)> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("drave"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let connection = cluster.connection(address).await.ok()?;
    let response = connection.call(&request, REQUEST_TIMEOUT).await.ok()?;
    Some(levels(&response))
}

/// Reads the supported levels and the cluster's level. Each is 1 if the broker does not report it.
fn levels(response: &ApiVersionsResponse) -> (Supported, i16) {
    let mut supported = response.supported_features.iter();
    let supported = supported.find(|feature| feature.name.as_str() == FEATURE);
    let mut finalized = response.finalized_features.iter();
    let finalized = finalized.find(|feature| feature.name.as_str() == FEATURE);
    let supported = supported.map_or(Supported { min: 1, max: 1 }, |feature| Supported {
        min: feature.min_version,
        max: feature.max_version,
    });
    (
        supported,
        finalized.map_or(1, |feature| feature.max_version_level),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_feature_level_is_limited_by_the_oldest_broker() {
        let supports = |max, level| Some((Supported { min: 1, max }, level));
        let status = |responses: [_; 2]| Status::new([1, 2].into_iter().zip(responses).collect());
        let mixed = status([supports(2, 1), supports(1, 1)]);
        assert_eq!((mixed.level, mixed.highest), (Some(1), Some(1)));
        assert!(mixed.advice().contains("runs on broker 2:"));
        assert_eq!(status([supports(2, 2), supports(2, 2)]).advice(), "");
        let ready = status([supports(2, 1), supports(3, 1)]);
        assert_eq!((ready.level, ready.highest), (Some(1), Some(2)));
        assert!(
            ready
                .sentence()
                .contains("`drave cluster upgrade finalize`")
        );
        let silent = status([supports(2, 1), None]);
        assert_eq!((silent.level, silent.highest), (Some(1), None));
        let expected = "the cluster is on feature level 1; no response from broker 2";
        assert_eq!(silent.sentence(), expected);
    }
}
