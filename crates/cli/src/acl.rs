//! `drave acl`: manages ACLs, like `kafka-acls.sh`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use drave_admin::inspect::acls::{self, ANYTHING};
use drave_client::{Cluster, check, str_bytes};
use drave_metadata::state::acls::{
    ANY, Acl, AclDecision, Acls, AddressRange, CLUSTER, Operation, PatternType, Permission,
    ResourceType, Subject,
};
use drave_metadata::state::roles::{self, Roles};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};
use serde::Serialize;
use serde_json::json;

use super::output::{OutputArgs, count, print_done, print_list};
use super::{ClientArgs, Connect};

/// Subcommands of `drave acl`.
#[derive(Subcommand)]
pub enum AclCommand {
    /// Add ACLs that allow operations on a resource
    Allow(Rule),
    /// Add ACLs that deny operations on a resource; they override ACLs that allow them
    Deny(Rule),
    /// Remove the allow and deny ACLs that match the arguments exactly
    Remove(Rule),
    /// List all ACLs
    List(ClientArgs),
    /// Check whether ACLs allow an operation, and show the ACL that decides
    Check {
        /// The principal: a user name or Role:NAME
        user: User,
        /// read, write, create, delete, alter, describe, …
        #[arg(value_parser = operation)]
        operation: Operation,
        /// topic:NAME, group:NAME, transactional-id:NAME, token:ID, user:NAME or cluster
        resource: Pattern,
        /// IP address of the client
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1")]
        host: IpAddr,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Arguments that specify one ACL for each operation.
#[derive(Args)]
pub struct Rule {
    /// The principal: a user name, Role:NAME, or * for all users
    user: User,
    /// Comma-separated operations: read, write, create, delete, alter, describe, describe-configs,
    /// alter-configs, all, …
    #[arg(value_delimiter = ',', value_parser = operation)]
    operations: Vec<Operation>,
    /// topic:NAME, group:NAME, transactional-id:NAME, token:ID, user:NAME or cluster; NAME* matches
    /// all names with that prefix
    resource: Pattern,
    /// Apply only to clients at this IP address, or in a CIDR range such as 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    host: Option<String>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// A principal, including its type prefix (`User:` or `Role:`).
#[derive(Clone)]
pub struct User(String);

impl FromStr for User {
    type Err = String;

    fn from_str(text: &str) -> Result<User, String> {
        match roles::name(text) {
            Some(role) if !role.is_empty() => Ok(User(text.to_owned())),
            _ => user(text).map(User),
        }
    }
}

/// Parses a user name into a `User:` principal.
pub(crate) fn user(text: &str) -> Result<String, String> {
    match text.strip_prefix("User:").unwrap_or(text) {
        "" => Err("expected a user name".to_owned()),
        name => Ok(format!("User:{name}")),
    }
}

/// Returns the principal without its `User:` prefix.
pub(crate) fn short(principal: &str) -> String {
    principal
        .strip_prefix("User:")
        .unwrap_or(principal)
        .to_owned()
}

fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) if AddressRange::parse(text).is_some() => Ok(text.to_owned()),
        Err(_) => Err("expected an IP address, or a CIDR range such as 10.0.0.0/8".to_owned()),
    }
}

fn operation(text: &str) -> Result<Operation, String> {
    let name = text.replace('-', "_");
    let mut all = Operation::ALL.iter();
    let found = all.find(|it| it.name().eq_ignore_ascii_case(&name));
    found.copied().ok_or_else(|| {
        let known = Operation::ALL
            .iter()
            .map(|it| it.name().to_lowercase().replace('_', "-"));
        format!("expected one of {}", known.collect::<Vec<_>>().join(", "))
    })
}

/// A resource pattern in command-line syntax, such as `topic:orders*`.
#[derive(Clone)]
pub struct Pattern {
    of: ResourceType,
    pattern: PatternType,
    name: String,
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Pattern, String> {
        if text == "cluster" {
            return Ok(Pattern {
                of: ResourceType::Cluster,
                pattern: PatternType::Literal,
                name: CLUSTER.to_owned(),
            });
        }
        let expected = "expected topic:NAME, group:NAME, transactional-id:NAME, token:ID, \
                        user:NAME or cluster";
        let (of, name) = text.split_once(':').ok_or(expected)?;
        let of = match of {
            "topic" => ResourceType::Topic,
            "group" => ResourceType::Group,
            "transactional-id" => ResourceType::TransactionalId,
            "token" => ResourceType::DelegationToken,
            "user" => ResourceType::User,
            _ => return Err(expected.to_owned()),
        };
        let (pattern, name) = match name.strip_suffix('*') {
            Some("") => (PatternType::Literal, ANY),
            Some(beginning) => (PatternType::Prefixed, beginning),
            None => (PatternType::Literal, name),
        };
        if name.is_empty() {
            return Err(expected.to_owned());
        }
        // ACLs name users as principals, including the type.
        let name = match of {
            ResourceType::User if name != ANY => user(name)?,
            _ => name.to_owned(),
        };
        Ok(Pattern { of, pattern, name })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = match self.of {
            ResourceType::Cluster => return f.write_str("cluster"),
            ResourceType::DelegationToken => "token".to_owned(),
            of => of.name().to_lowercase().replace('_', "-"),
        };
        let name = match self.of {
            ResourceType::User => short(&self.name),
            _ => self.name.clone(),
        };
        let star = match self.pattern {
            PatternType::Prefixed => "*",
            PatternType::Literal => "",
        };
        write!(f, "{of}:{name}{star}")
    }
}

#[derive(Serialize)]
struct AclLine {
    permission: String,
    user: String,
    operation: String,
    resource: String,
    host: String,
}

impl AclLine {
    fn of(acl: Acl) -> AclLine {
        let resource = Pattern {
            of: acl.resource_type,
            pattern: acl.pattern,
            name: acl.name,
        };
        AclLine {
            permission: acl.permission.name().to_lowercase(),
            user: short(&acl.principal),
            operation: acl.operation.name().to_lowercase().replace('_', "-"),
            resource: resource.to_string(),
            host: acl.host,
        }
    }

    fn cells(&self) -> Vec<String> {
        let cells = [
            &self.permission,
            &self.user,
            &self.operation,
            &self.resource,
            &self.host,
        ];
        cells.map(String::clone).into()
    }
}

/// Runs a `drave acl` subcommand.
pub async fn run(command: AclCommand) -> anyhow::Result<()> {
    match command {
        AclCommand::Allow(rule) => add(rule, Permission::Allow).await,
        AclCommand::Deny(rule) => add(rule, Permission::Deny).await,
        AclCommand::Remove(rule) => remove(rule).await,
        AclCommand::List(ClientArgs { connect, output }) => {
            let all = connect
                .run(async |cluster| acls::list(cluster, None).await)
                .await?;
            let lines: Vec<AclLine> = all.into_iter().map(AclLine::of).collect();
            let heads = ["PERMISSION", "USER", "OPERATION", "RESOURCE", "HOST"];
            print_list(output, &lines, &heads, AclLine::cells)
        }
        AclCommand::Check {
            user,
            operation,
            resource,
            host,
            client,
        } => {
            ensure!(
                resource.pattern == PatternType::Literal,
                "a prefix cannot be checked: specify the full resource name"
            );
            let about = async |cluster: &Cluster| -> anyhow::Result<_> {
                let acls = acls::list(cluster, Some((resource.of, resource.name.as_str()))).await?;
                Ok((acls, super::roles::all(cluster).await?))
            };
            let (acls, known) = client.connect.run(about).await?;
            let (acls, known): (Acls, Roles) = (acls.into_iter().collect(), known.into());
            let roles = known.of(&user.0);
            let subject = Subject {
                principal: user.0.as_str().into(),
                host,
                roles: Default::default(),
            };
            let requested = (resource.of, &*resource.name);
            match acls.decide(&subject, roles, operation, requested) {
                AclDecision::Allowed(acl) => {
                    let done = json!({ "allowed": true, "by": acl.to_string() });
                    print_done(client.output, &format!("allowed by {acl}"), done)
                }
                AclDecision::Denied(acl) => bail!("denied by {acl}"),
                AclDecision::NoMatchingAcl | AclDecision::WithoutAcls => {
                    bail!(
                        "denied: no ACL allows it (this check ignores super.users and \
                         allow.everyone.if.no.acl.found)"
                    )
                }
            }
        }
    }
}

async fn add(rule: Rule, permission: Permission) -> anyhow::Result<()> {
    let host = rule.host.as_deref().unwrap_or(ANY);
    let creations = rule.operations.iter().map(|operation| {
        AclCreation::default()
            .with_resource_type(rule.resource.of.number())
            .with_resource_pattern_type(rule.resource.pattern.number())
            .with_resource_name(str_bytes(&rule.resource.name))
            .with_principal(str_bytes(&rule.user.0))
            .with_host(str_bytes(host))
            .with_operation(operation.number())
            .with_permission_type(permission.number())
    });
    let creations: Vec<AclCreation> = creations.collect();
    let about = rule.resource.to_string();
    let create = async |cluster: &Cluster| create(cluster, creations.clone(), &about).await;
    rule.connect.run(create).await?;
    let done = json!({ "added": rule.operations.len() });
    print_done(
        rule.output,
        &format!("added {}", count(rule.operations.len(), "ACL")),
        done,
    )
}

/// Creates ACLs. `about` describes the resource in error messages.
pub(crate) async fn create(
    cluster: &Cluster,
    creations: Vec<AclCreation>,
    about: &str,
) -> anyhow::Result<()> {
    let request = CreateAclsRequest::default().with_creations(creations);
    for result in cluster.wait_and_call(&request).await?.results {
        let message = result.error_message.as_deref();
        check(result.error_code, || about.to_owned(), message)?;
    }
    Ok(())
}

/// Removes all ACLs of a principal.
pub(crate) async fn delete_all_of(cluster: &Cluster, principal: &str) -> anyhow::Result<()> {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANYTHING)
        .with_pattern_type_filter(ANYTHING)
        .with_resource_name_filter(None)
        .with_principal_filter(Some(str_bytes(principal)))
        .with_host_filter(None)
        .with_operation(ANYTHING)
        .with_permission_type(ANYTHING);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    for result in cluster.wait_and_call(&request).await?.filter_results {
        let message = result.error_message.as_deref();
        check(result.error_code, || principal.to_owned(), message)?;
    }
    Ok(())
}

async fn remove(rule: Rule) -> anyhow::Result<()> {
    let host = rule.host.as_deref().unwrap_or(ANY);
    let filters = rule.operations.iter().map(|operation| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(rule.resource.of.number())
            .with_pattern_type_filter(rule.resource.pattern.number())
            .with_resource_name_filter(Some(str_bytes(&rule.resource.name)))
            .with_principal_filter(Some(str_bytes(&rule.user.0)))
            .with_host_filter(Some(str_bytes(host)))
            .with_operation(operation.number())
            .with_permission_type(ANYTHING)
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let delete = async |cluster: &Cluster| -> anyhow::Result<usize> {
        let mut removed = 0;
        for result in cluster.wait_and_call(&request).await?.filter_results {
            let message = result.error_message.as_deref();
            check(result.error_code, || rule.resource.to_string(), message)?;
            removed += result.matching_acls.len();
        }
        Ok(removed)
    };
    let removed = rule.connect.run(delete).await?;
    ensure!(removed > 0, "no matching ACLs: see `drave acl list`");
    let done = json!({ "removed": removed });
    let sentence = format!("removed {}", count(removed, "ACL"));
    print_done(rule.output, &sentence, done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_patterns_round_trip_through_text() {
        for text in [
            "topic:orders",
            "group:team.*",
            "topic:*",
            "transactional-id:a",
            "token:a",
            "user:alice",
            "user:*",
            "cluster",
        ] {
            assert_eq!(text.parse::<Pattern>().unwrap().to_string(), text);
        }
        for bad in ["orders", "topic:", "users:alice", ""] {
            assert!(bad.parse::<Pattern>().is_err(), "{bad}");
        }
        assert_eq!(
            operation("describe-configs"),
            Ok(Operation::DescribeConfigs)
        );
        assert!(operation("look").unwrap_err().contains("two-phase-commit"));
    }
}
