//! `drave tenant`: manages tenants, which are teams that share a cluster.
//!
//! A tenant is granted all operations on the topics, groups and transactional ids with its name
//! prefix, and none on those of other tenants.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use clap::Subcommand;
use drave_admin::inspect::acls;
use drave_admin::inspect::topics;
use drave_client::{ClientError, Cluster, str_bytes};
use drave_metadata::state::acls::{ANY, Operation, PatternType, Permission, ResourceType};
use drave_metadata::state::roles::{MEMBER, PARTITIONS_MAX, PREFIX, members, principal};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use serde::Serialize;
use serde_json::json;

use super::explained::client_error;
use super::output::{OutputArgs, print_done, print_list, print_message};
use super::{ClientArgs, Connect, acl, quota, roles};

/// The resource types on which a tenant gets all permissions.
const OWN: [ResourceType; 3] = [
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::TransactionalId,
];

/// Subcommands of `drave tenant`.
#[derive(Subcommand)]
pub enum TenantCommand {
    /// Create a tenant or change its limits; a tenant has full access to the topics, groups and
    /// transactional IDs with the prefix `NAME.`
    Add {
        /// Name of the tenant: letters, digits and hyphens
        #[arg(value_parser = tenant)]
        name: String,
        /// Add this user as a member; may be repeated
        #[arg(long, value_name = "USER", value_parser = acl::user)]
        member: Vec<String>,
        /// Maximum total number of partitions in the tenant's topics
        #[arg(long, value_name = "NUMBER")]
        partitions_max: Option<u32>,
        /// Per-broker quota shared by all members, as for `drave quota set`; may be repeated
        #[arg(long, value_name = "QUOTA=NUMBER", value_parser = quota::quota)]
        quota: Vec<(String, f64)>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the tenants with their members and limits
    List(ClientArgs),
    /// Add users to a tenant
    AddMember(Members),
    /// Remove users from a tenant
    RemoveMember(Members),
    /// Remove a tenant with its ACLs and limits; its topics are kept
    Remove {
        /// The tenant
        name: String,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Arguments of `drave tenant add-member` and `remove-member`.
#[derive(clap::Args)]
pub struct Members {
    /// The tenant
    name: String,
    /// The users
    #[arg(required = true, value_name = "USER", value_parser = acl::user)]
    users: Vec<String>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Validates a tenant name. A dot could make one tenant's prefix match another tenant's resources,
/// and Kafka treats `_` like a dot.
fn tenant(text: &str) -> Result<String, String> {
    let is_valid = |it: char| it.is_ascii_alphanumeric() || it == '-';
    if text.is_empty() || !text.chars().all(is_valid) {
        return Err("a tenant name must consist of letters, digits and hyphens".to_owned());
    }
    Ok(text.to_owned())
}

#[derive(Serialize)]
struct TenantLine {
    name: String,
    members: Vec<String>,
    partitions: usize,
    partitions_max: Option<u32>,
    quotas: BTreeMap<String, f64>,
}

impl TenantLine {
    fn cells(&self) -> Vec<String> {
        let partitions = match self.partitions_max {
            Some(most) => format!("{} of {most}", self.partitions),
            None => self.partitions.to_string(),
        };
        let quotas = self.quotas.iter();
        let quotas: Vec<String> = quotas
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        vec![
            self.name.clone(),
            self.members.join(","),
            partitions,
            quotas.join(" "),
        ]
    }
}

/// Runs a `drave tenant` subcommand.
pub async fn run(command: TenantCommand) -> anyhow::Result<()> {
    match command {
        TenantCommand::Add {
            name,
            member,
            partitions_max,
            quota,
            client,
        } => {
            let most = partitions_max.map(|most| (PARTITIONS_MAX.to_owned(), most.to_string()));
            let configs = [(PREFIX.to_owned(), format!("{name}."))].into_iter();
            let configs = configs
                .chain(most)
                .chain(member.iter().map(|it| (key(it), String::new())));
            let configs: Vec<_> = configs.collect();
            let add = async |cluster: &Cluster| -> anyhow::Result<()> {
                // Fail before the first change if a later step would be refused.
                let entity = quota::QuotaEntity::role(&name);
                acls::list(cluster, Some((ResourceType::Topic, name.as_str())))
                    .await
                    .with_context(|| format!("tenant {name} needs ACLs, so nothing was changed"))?;
                quota::validate(cluster, &entity, &quota).await?;
                // Create the ACLs last, so that no member has permissions without the limits.
                roles::set(cluster, &name, &configs).await?;
                quota::set(cluster, &entity, &quota).await?;
                acl::create(cluster, OWN.map(|of| prefix_acl(&name, of)).into(), &name).await
            };
            client.connect.run(add).await?;
            let done = json!({ "tenant": name });
            let text =
                format!("tenant {name} has full access to resources with the prefix `{name}.`");
            print_done(client.output, &text, done)
        }
        TenantCommand::List(ClientArgs { connect, output }) => {
            let tenants = connect.run(list).await?;
            let heads = ["TENANT", "MEMBERS", "PARTITIONS", "QUOTAS"];
            print_list(output, &tenants, &heads, TenantLine::cells)
        }
        TenantCommand::AddMember(members) => change(members, true).await,
        TenantCommand::RemoveMember(members) => change(members, false).await,
        TenantCommand::Remove { name, client } => {
            let remove = async |cluster: &Cluster| remove(cluster, &name).await;
            client.connect.run(remove).await?;
            let done = json!({ "tenant": name });
            print_done(client.output, &format!("removed tenant {name}"), done)
        }
    }
}

/// Returns the role config key that makes a user a member of the tenant.
fn key(user: &str) -> String {
    format!("{MEMBER}{user}")
}

/// An ACL that allows all operations on resources with the tenant's prefix.
fn prefix_acl(tenant: &str, of: ResourceType) -> AclCreation {
    AclCreation::default()
        .with_resource_type(of.number())
        .with_resource_pattern_type(PatternType::Prefixed.number())
        .with_resource_name(str_bytes(&format!("{tenant}.")))
        .with_principal(str_bytes(&principal(tenant)))
        .with_host(str_bytes(ANY))
        .with_operation(Operation::All.number())
        .with_permission_type(Permission::Allow.number())
}

async fn known(cluster: &Cluster, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let known = roles::one(cluster, name).await?;
    known.with_context(|| format!("tenant {name} does not exist"))
}

async fn change(args: Members, are_in: bool) -> anyhow::Result<()> {
    let (name, users) = (&args.name, &args.users);
    let change = async |cluster: &Cluster| -> anyhow::Result<()> {
        let known = known(cluster, name).await?;
        let keys: Vec<String> = users.iter().map(|user| key(user)).collect();
        if are_in {
            let set: Vec<_> = keys.into_iter().map(|key| (key, String::new())).collect();
            return roles::set(cluster, name, &set).await;
        }
        for (user, key) in users.iter().zip(&keys) {
            ensure!(known.contains_key(key), "{user} is not a member of {name}");
        }
        roles::remove(cluster, name, &keys).await
    };
    args.connect.run(change).await?;
    let done = json!({ "tenant": name, "users": users });
    let verb = if are_in { "added to" } else { "removed from" };
    print_done(
        args.output,
        &format!("{} {verb} tenant {name}", users.join(", ")),
        done,
    )
}

async fn remove(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    known(cluster, name).await?;
    // Quotas require different permissions than ACLs and roles, so check them before any change.
    let entity = quota::QuotaEntity::role(name);
    let quotas = quota::of_entity(cluster, &entity).await?;
    quota::validate(cluster, &entity, &quotas).await?;
    let role = principal(name);
    if let Err(error) = acl::delete_all_of(cluster, &role).await {
        let code = client_error(&error).and_then(ClientError::code);
        if code != Some(ResponseError::SecurityDisabled.code()) {
            return Err(error);
        }
        let warning = format!(
            "the broker has no authorizer, so any stored ACLs of {role} remain: \
             check `drave acl list` if you enable it"
        );
        print_message("warning", &warning);
    }
    quota::remove(cluster, &entity, &quotas).await?;
    // A member may have been added meanwhile.
    let keys: Vec<String> = known(cluster, name).await?.into_keys().collect();
    roles::remove(cluster, name, &keys).await
}

async fn list(cluster: &Cluster) -> anyhow::Result<Vec<TenantLine>> {
    let roles = roles::all(cluster).await?;
    let mut quotas: BTreeMap<String, BTreeMap<String, f64>> = BTreeMap::new();
    for line in quota::list(cluster).await? {
        let own = quotas.entry(line.who).or_default();
        own.insert(line.quota, line.value);
    }
    let topics = topics::list(&cluster.metadata_with_retry(None).await?);
    let tenants = roles.into_iter().filter_map(|(name, configs)| {
        let prefix = configs.get(PREFIX)?;
        let rest = topics[topics.partition_point(|it| it.name < *prefix)..].iter();
        let own = rest.take_while(|it| it.name.starts_with(prefix));
        let partitions = own.map(|topic| topic.partitions).sum();
        let who = quota::QuotaEntity::role(&name).to_string();
        let quotas = quotas.remove(&who).unwrap_or_default();
        let members = members(&configs).map(acl::short);
        Some(TenantLine {
            members: members.collect(),
            partitions,
            partitions_max: configs.get(PARTITIONS_MAX).and_then(|it| it.parse().ok()),
            quotas,
            name,
        })
    });
    Ok(tenants.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_prefixes_cannot_overlap() {
        for good in ["acme", "team-7", "A"] {
            assert_eq!(tenant(good).as_deref(), Ok(good));
        }
        for bad in ["", "acme.eu", "a_b", "a b", "ä", "*"] {
            assert!(tenant(bad).is_err(), "{bad}");
        }
    }
}
