//! Kafka client properties.

/// Builds the connection security from properties that refer to no files.
pub fn security(
    properties: &std::collections::BTreeMap<String, String>,
) -> anyhow::Result<drave_client::Security> {
    anyhow::ensure!(properties.is_empty(), "only PLAINTEXT is supported");
    Ok(drave_client::Security::default())
}
