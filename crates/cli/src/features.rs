//! `drave cluster features`: shows the cluster's finalized features, in Kafka's terms.

use std::collections::BTreeMap;

use drave_client::{Cluster, check};
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;

use super::output::{OutputArgs, print_list};

#[derive(Default, Serialize)]
pub(crate) struct Feature {
    pub(crate) name: String,
    /// Levels that the responding broker supports.
    supported: Option<(i16, i16)>,
    /// Level of the cluster; `None` if the feature is not in use.
    pub(crate) level: Option<i16>,
}

pub(crate) async fn of(cluster: &Cluster) -> anyhow::Result<Vec<Feature>> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("drave"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let response = cluster.wait_and_call(&request).await?;
    check(response.error_code, || "features".to_owned(), None)?;
    let mut features: BTreeMap<String, Feature> = BTreeMap::new();
    for known in response.supported_features {
        let feature = features.entry(known.name.to_string()).or_default();
        feature.supported = Some((known.min_version, known.max_version));
    }
    for known in response.finalized_features {
        let feature = features.entry(known.name.to_string()).or_default();
        feature.level = Some(known.max_version_level);
    }
    Ok(features
        .into_iter()
        .map(|(name, feature)| Feature { name, ..feature })
        .collect())
}

pub(crate) async fn run(cluster: &Cluster, output: OutputArgs) -> anyhow::Result<()> {
    let lines = of(cluster).await?;
    print_list(output, &lines, &["FEATURE", "SUPPORTED", "LEVEL"], |line| {
        let supported = line.supported.map(|(min, max)| format!("{min}-{max}"));
        let level = line.level.map(|level| level.to_string());
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        vec![line.name.clone(), or_dash(supported), or_dash(level)]
    })
}
