//! Lists ACLs.

use anyhow::bail;
use drave_client::{Cluster, check, str_bytes};
use drave_metadata::state::acls::{Acl, Operation, PatternType, Permission, ResourceType};
use kafka_protocol::messages::DescribeAclsRequest;

/// Kafka's code for a field of an ACL filter that matches any value.
pub const ANYTHING: i8 = 1;
/// Kafka's pattern type filter for all patterns that match a resource name.
const MATCH: i8 = 2;

/// Lists all ACLs, or the ACLs that apply to the resource with this type and name.
pub async fn list(
    cluster: &Cluster,
    about: Option<(ResourceType, &str)>,
) -> anyhow::Result<Vec<Acl>> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(about.map_or(ANYTHING, |(of, _)| of.number()))
        .with_resource_name_filter(about.map(|(_, name)| str_bytes(name)))
        .with_pattern_type_filter(if about.is_some() { MATCH } else { ANYTHING })
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANYTHING)
        .with_permission_type(ANYTHING);
    let response = cluster.wait_and_call(&request).await?;
    let message = response.error_message.as_deref();
    check(response.error_code, || "ACLs".to_owned(), message)?;
    let mut found = Vec::new();
    for resource in response.resources {
        let of = ResourceType::by_number(resource.resource_type);
        let pattern = PatternType::by_number(resource.pattern_type);
        for acl in resource.acls {
            let operation = Operation::by_number(acl.operation);
            let permission = Permission::by_number(acl.permission_type);
            let (Some(resource_type), Some(pattern), Some(operation), Some(permission)) =
                (of, pattern, operation, permission)
            else {
                bail!(
                    "the cluster has ACLs that this version of drave cannot decode: \
                     use a newer version"
                );
            };
            found.push(Acl {
                resource_type,
                pattern,
                name: resource.resource_name.to_string(),
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation,
                permission,
            });
        }
    }
    Ok(found)
}
