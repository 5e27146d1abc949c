//! DescribeAcls, CreateAcls and DeleteAcls.
//!
//! Without an authorizer, these requests fail with the same error as on a Kafka broker without one.
//! Tools that use ACLs only incidentally, such as MirrorMaker, tolerate that error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_config::AuthorizerMode;
use drave_config::authorization::mode_of;
use drave_kafka_server::CloseConnection;
use drave_metadata::limits::ACLS_MAX;
use drave_metadata::state::acls::{
    Acl, AddressRange, CLUSTER, Filter, Operation, PatternFilter, PatternType, Permission,
    ResourceType,
};
use drave_metadata::state::command::{Command, Refusal};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::broker::Broker;
use crate::handlers::bulk;
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::context::Context;
use crate::handlers::outcome::{done_or_refusal, error_fields, nullable_text};

/// The timeout for this broker's image to catch up with ACL changes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Kafka's codes in ACL filters.
const ANY: i8 = 1;
const MATCH: i8 = 2;

fn check_authorizer(broker: &Broker) -> Result<(), Refusal> {
    if broker.authorizer.mode() == AuthorizerMode::Off {
        let message = "No Authorizer is configured on the broker: see `authorizer`.";
        return Err(Refusal::new(ResponseError::SecurityDisabled, message));
    }
    Ok(())
}

/// Waits until this broker has all ACLs that existed when the request arrived.
async fn catch_up(broker: &Broker) -> Result<(), Refusal> {
    check_authorizer(broker)?;
    let caught_up = broker.metadata.catch_up(CATCH_UP_TIMEOUT).await;
    caught_up.map(drop).map_err(|error| error.refusal())
}

pub(crate) async fn describe_acls(
    broker: Arc<Broker>,
    _context: Context,
    request: DescribeAclsRequest,
) -> Result<DescribeAclsResponse, CloseConnection> {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let filter = match catch_up(&broker).await.and_then(|()| read_filter(&filter)) {
        Ok(filter) => filter,
        Err(refusal) => {
            return Ok(DescribeAclsResponse::default()
                .with_error_code(refusal.code)
                .with_error_message(nullable_text(refusal.message)));
        }
    };
    let acls = broker.metadata.image().acls.clone();
    let count = acls.len();
    bulk::run(&broker.partitions, count, move || {
        described(acls.matching(&filter))
    })
    .await
}

fn described(found: Vec<Acl>) -> DescribeAclsResponse {
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for acl in found {
        let described = AclDescription::default()
            .with_principal(StrBytes::from_string(acl.principal))
            .with_host(StrBytes::from_string(acl.host))
            .with_operation(acl.operation.number())
            .with_permission_type(acl.permission.number());
        let resource = (acl.resource_type, acl.pattern, acl.name);
        resources.entry(resource).or_default().push(described);
    }
    let resources = resources.into_iter().map(|((of, pattern, name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(of.number())
            .with_pattern_type(pattern.number())
            .with_resource_name(StrBytes::from_string(name))
            .with_acls(acls)
    });
    DescribeAclsResponse::default()
        .with_error_message(None)
        .with_resources(resources.collect())
}

pub(crate) async fn create_acls(
    broker: Arc<Broker>,
    _context: Context,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let checked = check_authorizer(&broker);
    let creations = request.creations.iter();
    let acls: Vec<Result<Acl, Refusal>> = creations
        .map(|creation| checked.clone().and_then(|()| read_acl(creation)))
        .collect();
    let valid: Vec<Acl> = acls.iter().flatten().cloned().collect();
    let outcome = alter(&broker, valid, Vec::new()).await;
    let results = acls.into_iter().map(|acl| {
        let (code, message) = error_fields(acl.and_then(|_| outcome.clone()));
        AclCreationResult::default()
            .with_error_code(code)
            .with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

async fn alter(broker: &Broker, add: Vec<Acl>, remove: Vec<Acl>) -> Result<(), Refusal> {
    if add.is_empty() && remove.is_empty() {
        return Ok(());
    }
    if !add.is_empty() && broker.metadata.image().acls.len() + add.len() > ACLS_MAX {
        let message = format!("A cluster can have at most {ACLS_MAX} ACLs.");
        return Err(Refusal::new(ResponseError::PolicyViolation, message));
    }
    // Refusing only the last ACL would not be enough: two concurrent requests could each leave one.
    if !remove.is_empty() && mode_of(&broker.config) == AuthorizerMode::Auto {
        let message = "ACLs cannot be deleted with authorizer=auto, because a cluster without ACLs \
                       would allow everything: set authorizer=on on every broker first.";
        return Err(Refusal::new(ResponseError::PolicyViolation, message));
    }
    let command = Command::AlterAcls { add, remove };
    done_or_refusal(broker.metadata.submit(command).await)
}

/// Deletes the ACLs that match each filter, and returns them.
pub(crate) async fn delete_acls(
    broker: Arc<Broker>,
    _context: Context,
    request: DeleteAclsRequest,
) -> Result<DeleteAclsResponse, CloseConnection> {
    let checked = catch_up(&broker).await;
    let acls = broker.metadata.image().acls.clone();
    let visited_max = acls.len().saturating_mul(request.filters.len());
    let find = move || {
        let filters = request.filters.iter();
        let filters = filters.map(|filter| checked.clone().and_then(|()| read_filter(filter)));
        filters.map(|filter| Ok(acls.matching(&filter?))).collect()
    };
    let found: Vec<Result<Vec<Acl>, Refusal>> =
        bulk::run(&broker.partitions, visited_max, find).await?;
    let remove: Vec<Acl> = found.iter().flatten().flatten().cloned().collect();
    let outcome = alter(&broker, Vec::new(), remove).await;
    let results = found.into_iter().map(|found| {
        match found.and_then(|found| outcome.clone().map(|()| found)) {
            Ok(acls) => DeleteAclsFilterResult::default()
                .with_error_message(None)
                .with_matching_acls(acls.into_iter().map(deleted).collect()),
            Err(refusal) => DeleteAclsFilterResult::default()
                .with_error_code(refusal.code)
                .with_error_message(nullable_text(refusal.message)),
        }
    });
    Ok(DeleteAclsResponse::default().with_filter_results(results.collect()))
}

fn deleted(acl: Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type.number())
        .with_resource_name(StrBytes::from_string(acl.name))
        .with_pattern_type(acl.pattern.number())
        .with_principal(StrBytes::from_string(acl.principal))
        .with_host(StrBytes::from_string(acl.host))
        .with_operation(acl.operation.number())
        .with_permission_type(acl.permission.number())
}

/// Parses an ACL. Unlike in a filter, each field must have a specific value.
pub(crate) fn read_acl(creation: &AclCreation) -> Result<Acl, Refusal> {
    let invalid = |what: &str, value: i8| invalid_request(format!("Invalid {what}: {value}."));
    let resource_type = ResourceType::by_number(creation.resource_type)
        .ok_or_else(|| invalid("resource type", creation.resource_type))?;
    let pattern = PatternType::by_number(creation.resource_pattern_type)
        .ok_or_else(|| invalid("pattern type", creation.resource_pattern_type))?;
    let operation = Operation::by_number(creation.operation)
        .ok_or_else(|| invalid("operation", creation.operation))?;
    let permission = Permission::by_number(creation.permission_type)
        .ok_or_else(|| invalid("permission type", creation.permission_type))?;
    let name = creation.resource_name.to_string();
    if name.is_empty() {
        return Err(invalid_request("Resource name should not be empty."));
    }
    if resource_type == ResourceType::Cluster && name != CLUSTER {
        let message = format!("The only valid name for the CLUSTER resource is {CLUSTER}");
        return Err(invalid_request(message));
    }
    if !creation.principal.contains(':') {
        let message = format!(
            "Principal `{}` must have the form TYPE:NAME, such as User:alice.",
            creation.principal
        );
        return Err(invalid_request(message));
    }
    if creation.host.is_empty() {
        return Err(invalid_request(
            "The host should not be empty; use * for any host.",
        ));
    }
    if creation.host.contains('/') && AddressRange::parse(&creation.host).is_none() {
        let message = format!(
            "Host `{}` is not a valid CIDR range, such as 10.0.0.0/8.",
            creation.host
        );
        return Err(invalid_request(message));
    }
    Ok(Acl {
        resource_type,
        pattern,
        name,
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation,
        permission,
    })
}

pub(crate) fn read_filter(requested: &DeleteAclsFilter) -> Result<Filter, Refusal> {
    fn word<T>(
        what: &str,
        number: i8,
        find: impl Fn(i8) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        match find(number) {
            None if number != ANY => Err(invalid_request(format!("Unknown {what}: {number}."))),
            found => Ok(found),
        }
    }
    let text = |text: &Option<StrBytes>| text.as_ref().map(|text| text.to_string());
    Ok(Filter {
        resource_type: word(
            "resource type",
            requested.resource_type_filter,
            ResourceType::by_number,
        )?,
        pattern: match requested.pattern_type_filter {
            MATCH => PatternFilter::Match,
            number => word("pattern type", number, PatternType::by_number)?
                .map_or(PatternFilter::Any, PatternFilter::Of),
        },
        name: text(&requested.resource_name_filter),
        principal: text(&requested.principal_filter),
        host: text(&requested.host_filter),
        operation: word("operation", requested.operation, Operation::by_number)?,
        permission: word(
            "permission type",
            requested.permission_type,
            Permission::by_number,
        )?,
    })
}
