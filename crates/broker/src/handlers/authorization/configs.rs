//! Authorization of DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources.
//!
//! Topic and group configs need a permission on the topic or group. All other configs, and
//! ListConfigResources, need a permission on the cluster.

use drave_auth::authorizer::Resource;
use drave_metadata::state::acls::Operation;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_response as incremental;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse,
};

use super::super::context::Context;
use super::{Authorize, CLUSTER_DENIED, GROUP_DENIED, TOPIC_DENIED, Verdict, message, take_denied};
use crate::handlers::configs::resources::{GROUP, TOPIC};

/// The resource to authorize, and the error code for a denial.
fn resource(of: i8, name: &str) -> (Resource<'_>, i16) {
    match of {
        TOPIC => (Resource::Topic(name), TOPIC_DENIED),
        GROUP => (Resource::Group(name), GROUP_DENIED),
        _ => (Resource::Cluster, CLUSTER_DENIED),
    }
}

fn may_alter(context: &Context, of: i8, name: &str) -> bool {
    let (resource, _) = resource(of, name);
    context
        .permissions
        .authorize(Operation::AlterConfigs, resource)
}

impl Authorize for ListConfigResourcesRequest {
    fn guard(&mut self, context: &Context) -> Verdict<ListConfigResourcesResponse> {
        let is_allowed = context
            .permissions
            .authorize(Operation::DescribeConfigs, Resource::Cluster);
        Verdict::of(is_allowed, || {
            ListConfigResourcesResponse::default().with_error_code(CLUSTER_DENIED)
        })
    }
}

impl Authorize for DescribeConfigsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<DescribeConfigsResponse> {
        let denied = take_denied(&mut self.resources, |it| {
            let (resource, _) = resource(it.resource_type, &it.resource_name);
            context
                .permissions
                .authorize(Operation::DescribeConfigs, resource)
        });
        let denied = denied.into_iter().map(|it| {
            let (_, code) = resource(it.resource_type, &it.resource_name);
            DescribeConfigsResult::default()
                .with_error_code(code)
                .with_error_message(message(code))
                .with_resource_type(it.resource_type)
                .with_resource_name(it.resource_name)
        });
        let denied: Vec<_> = denied.collect();
        Verdict::partly(|response: &mut DescribeConfigsResponse| response.results.extend(denied))
    }
}

impl Authorize for AlterConfigsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<AlterConfigsResponse> {
        let denied = take_denied(&mut self.resources, |it| {
            may_alter(context, it.resource_type, &it.resource_name)
        });
        let denied = denied.into_iter().map(|it| {
            let (_, code) = resource(it.resource_type, &it.resource_name);
            AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message(code))
                .with_resource_type(it.resource_type)
                .with_resource_name(it.resource_name)
        });
        let denied: Vec<_> = denied.collect();
        Verdict::partly(|response: &mut AlterConfigsResponse| response.responses.extend(denied))
    }
}

impl Authorize for IncrementalAlterConfigsRequest {
    fn guard(&mut self, context: &Context) -> Verdict<IncrementalAlterConfigsResponse> {
        let denied = take_denied(&mut self.resources, |it| {
            may_alter(context, it.resource_type, &it.resource_name)
        });
        let denied = denied.into_iter().map(|it| {
            let (_, code) = resource(it.resource_type, &it.resource_name);
            incremental::AlterConfigsResourceResponse::default()
                .with_error_code(code)
                .with_error_message(message(code))
                .with_resource_type(it.resource_type)
                .with_resource_name(it.resource_name)
        });
        let denied: Vec<_> = denied.collect();
        Verdict::partly(|response: &mut IncrementalAlterConfigsResponse| {
            response.responses.extend(denied);
        })
    }
}
