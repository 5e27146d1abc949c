//! `drave quota`: manages client quotas, like `kafka-configs.sh`.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, ensure};
use clap::Subcommand;
use drave_client::{Cluster, check, str_bytes};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use serde::Serialize;
use serde_json::json;

use super::ClientArgs;
use super::output::{print_done, print_list};

/// Kafka's match types in a quota filter.
const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;

/// Subcommands of `drave quota`.
#[derive(Subcommand)]
pub enum QuotaCommand {
    /// Set quotas for a user, role, client ID or IP address; each broker enforces them separately
    Set {
        /// user:NAME, role:NAME, client:ID, user:NAME/client:ID or ip:ADDRESS; the name * sets the
        /// default quota
        who: QuotaEntity,
        /// producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate;
        /// for an IP address, connection_creation_rate
        #[arg(required = true, value_name = "QUOTA=NUMBER", value_parser = quota)]
        quotas: Vec<(String, f64)>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List all quotas
    List(ClientArgs),
    /// Delete all quotas of a user, role, client ID or IP address
    Delete {
        /// The entity, as shown by `drave quota list`
        who: QuotaEntity,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Command-line names of Kafka's entity types.
const TYPES: [(&str, &str); 4] = [
    ("user", "user"),
    ("role", "role"),
    ("client", "client-id"),
    ("ip", "ip"),
];

/// A quota entity: a name for each of Kafka's entity types, or `None` for the default.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaEntity(Vec<(String, Option<String>)>);

impl QuotaEntity {
    /// Returns the quota entity that all members of a role share.
    pub(crate) fn role(name: &str) -> QuotaEntity {
        QuotaEntity(vec![("role".to_owned(), Some(name.to_owned()))])
    }
}

impl FromStr for QuotaEntity {
    type Err = String;

    fn from_str(text: &str) -> Result<QuotaEntity, String> {
        // A name can contain a slash.
        let (first, second) = match text.split_once("/client:") {
            Some((user, client)) if user.starts_with("user:") => (user, Some(client)),
            _ => (text, None),
        };
        let expected = || "expected user:NAME, role:NAME, client:ID or ip:ADDRESS".to_owned();
        let (word, name) = first.split_once(':').ok_or_else(expected)?;
        let (_, kind) = (TYPES.iter().find(|(it, _)| *it == word)).ok_or_else(expected)?;
        let parts = [(*kind, Some(name)), ("client-id", second)].into_iter();
        let parts = parts.filter_map(|(kind, name)| Some((kind.to_owned(), name?)));
        let parts = parts.map(|(kind, name)| (kind, (name != "*").then(|| name.to_owned())));
        Ok(QuotaEntity(parts.collect()))
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (kind, name)) in self.0.iter().enumerate() {
            let word = TYPES.iter().find(|(_, it)| it == kind);
            let word = word.map_or(&**kind, |(word, _)| word);
            let slash = if position > 0 { "/" } else { "" };
            write!(f, "{slash}{word}:{}", name.as_deref().unwrap_or("*"))?;
        }
        Ok(())
    }
}

pub(crate) fn quota(text: &str) -> Result<(String, f64), String> {
    let (name, value) = super::configs::config_value(text)?;
    let value = value
        .parse()
        .map_err(|_| format!("{value} is not a number"))?;
    Ok((name, value))
}

#[derive(Serialize)]
pub(crate) struct QuotaLine {
    pub(crate) who: String,
    pub(crate) quota: String,
    pub(crate) value: f64,
}

/// Runs a `drave quota` subcommand.
pub async fn run(command: QuotaCommand) -> anyhow::Result<()> {
    match command {
        QuotaCommand::Set {
            who,
            quotas,
            client,
        } => {
            let set = async |cluster: &Cluster| set(cluster, &who, &quotas).await;
            client.connect.run(set).await?;
            let done = json!({ "who": who.to_string() });
            print_done(client.output, &format!("set the quotas of {who}"), done)
        }
        QuotaCommand::List(ClientArgs { connect, output }) => {
            let quotas = connect.run(list).await?;
            print_list(output, &quotas, &["ENTITY", "QUOTA", "VALUE"], |line| {
                vec![line.who.clone(), line.quota.clone(), line.value.to_string()]
            })
        }
        QuotaCommand::Delete { who, client } => {
            let delete = async |cluster: &Cluster| delete(cluster, &who).await;
            client.connect.run(delete).await?;
            let done = json!({ "who": who.to_string() });
            print_done(client.output, &format!("deleted the quotas of {who}"), done)
        }
    }
}

pub(crate) async fn set(
    cluster: &Cluster,
    who: &QuotaEntity,
    quotas: &[(String, f64)],
) -> anyhow::Result<()> {
    alter(cluster, who, set_ops(quotas), false).await
}

/// Fails if the broker would refuse a [`set`]. Changes nothing.
pub(crate) async fn validate(
    cluster: &Cluster,
    who: &QuotaEntity,
    quotas: &[(String, f64)],
) -> anyhow::Result<()> {
    alter(cluster, who, set_ops(quotas), true).await
}

fn set_ops(quotas: &[(String, f64)]) -> Vec<OpData> {
    let ops = quotas.iter().map(|(name, value)| {
        let op = OpData::default().with_key(str_bytes(name));
        op.with_value(*value).with_remove(false)
    });
    ops.collect()
}

async fn alter(
    cluster: &Cluster,
    who: &QuotaEntity,
    ops: Vec<OpData>,
    validate_only: bool,
) -> anyhow::Result<()> {
    if ops.is_empty() {
        return Ok(());
    }
    let entity = who.0.iter().map(|(kind, name)| {
        let part = EntityData::default().with_entity_type(str_bytes(kind));
        part.with_entity_name(name.as_deref().map(str_bytes))
    });
    let entry = EntryData::default()
        .with_entity(entity.collect())
        .with_ops(ops);
    let request = AlterClientQuotasRequest::default()
        .with_entries(vec![entry])
        .with_validate_only(validate_only);
    let response = cluster.wait_and_call(&request).await?;
    let entry = response
        .entries
        .first()
        .context("the AlterClientQuotas response is empty")?;
    let message = entry.error_message.as_deref();
    check(entry.error_code, || who.to_string(), message)?;
    Ok(())
}

async fn delete(cluster: &Cluster, who: &QuotaEntity) -> anyhow::Result<()> {
    let quotas = of_entity(cluster, who).await?;
    ensure!(!quotas.is_empty(), "{who} has no quota");
    remove(cluster, who, &quotas).await
}

/// The quotas of an entity, by name.
pub(crate) async fn of_entity(
    cluster: &Cluster,
    who: &QuotaEntity,
) -> anyhow::Result<Vec<(String, f64)>> {
    let components = who.0.iter().map(|(kind, name)| {
        ComponentData::default()
            .with_entity_type(str_bytes(kind))
            .with_match_type(if name.is_some() {
                MATCH_NAME
            } else {
                MATCH_DEFAULT
            })
            .with_match(name.as_deref().map(str_bytes))
    });
    let request = DescribeClientQuotasRequest::default()
        .with_components(components.collect())
        .with_strict(true);
    let own = describe(cluster, &request).await?.into_iter();
    Ok(own.map(|line| (line.quota, line.value)).collect())
}

pub(crate) async fn remove(
    cluster: &Cluster,
    who: &QuotaEntity,
    quotas: &[(String, f64)],
) -> anyhow::Result<()> {
    let ops = quotas.iter().map(|(name, _)| {
        let op = OpData::default().with_key(str_bytes(name));
        op.with_remove(true)
    });
    alter(cluster, who, ops.collect(), false).await
}

pub(crate) async fn list(cluster: &Cluster) -> anyhow::Result<Vec<QuotaLine>> {
    describe(cluster, &DescribeClientQuotasRequest::default()).await
}

async fn describe(
    cluster: &Cluster,
    request: &DescribeClientQuotasRequest,
) -> anyhow::Result<Vec<QuotaLine>> {
    let response = cluster.wait_and_call(request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || "quotas".to_owned(), message)?;
    let mut quotas = Vec::new();
    for entry in response.entries.into_iter().flatten() {
        let parts = entry.entity.iter().map(|part| {
            let name = part.entity_name.as_ref().map(|name| name.to_string());
            (part.entity_type.to_string(), name)
        });
        let mut who = QuotaEntity(parts.collect());
        // Sort the user first.
        who.0.sort_by(|(one, _), (other, _)| other.cmp(one));
        quotas.extend(entry.values.iter().map(|value| QuotaLine {
            who: who.to_string(),
            quota: value.key.to_string(),
            value: value.value,
        }));
    }
    Ok(quotas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entities_round_trip_through_text() {
        for text in [
            "user:alice",
            "user:*",
            "client:a/b",
            "role:acme",
            "user:CN=a/b:c/client:*",
            "ip:::1",
        ] {
            assert_eq!(text.parse::<QuotaEntity>().unwrap().to_string(), text);
        }
        let both: QuotaEntity = "user:alice/client:*".parse().unwrap();
        let named = |kind: &str, name: Option<&str>| (kind.to_owned(), name.map(str::to_owned));
        assert_eq!(
            both.0,
            [named("user", Some("alice")), named("client-id", None)]
        );
        for bad in ["alice", "group:a"] {
            assert!(bad.parse::<QuotaEntity>().is_err());
        }
        assert_eq!(quota("a=1.5").unwrap(), ("a".to_owned(), 1.5));
        assert!(quota("a=b").is_err());
    }
}
