//! Exposes mirrors as a config resource type; see [`drave_metadata::mirror_api`].

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use drave_auth::authorizer::Resource;
use drave_extensions::RESOURCE_MESSAGE;
use drave_metadata::mirror_api::{Action, Query};
use drave_metadata::state::acls::Operation;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::mirror_schemas::is_valid_url;
use drave_partition::Partition;
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::handlers::context::Context;
use crate::limits::MIRROR_REQUEST_BYTES_MAX;

/// The tagged fields of a resource.
pub(crate) type Tags = BTreeMap<i32, Bytes>;

/// Parses the tagged message. The error omits the parser's text, which can quote a credential.
pub(super) fn message<T: DeserializeOwned>(tags: &Tags) -> Result<T, Refusal> {
    let invalid = |message: String| Refusal::new(ResponseError::InvalidRequest, message);
    let field = tags.get(&RESOURCE_MESSAGE).cloned().unwrap_or_default();
    if field.len() > MIRROR_REQUEST_BYTES_MAX {
        return Err(invalid(format!(
            "The mirror request exceeds {MIRROR_REQUEST_BYTES_MAX} bytes."
        )));
    }
    serde_json::from_slice(&field).map_err(|_| {
        invalid("The mirror request is malformed: use `drave mirror` of this version.".to_owned())
    })
}

/// Describes a change for the audit log, without credentials.
pub(crate) fn audited(tags: &Tags) -> Value {
    match message(tags) {
        Ok(Action::Create { settings, .. }) => json!({ "create": settings.redacted() }),
        Ok(Action::Update {
            settings,
            credentials,
        }) => json!({ "update": settings.redacted(), "new_credentials": credentials.is_some() }),
        Ok(Action::CreateWithSchemas { settings, url, .. }) => {
            json!({ "create": settings.redacted(), "schema_registry": redacted(&url) })
        }
        Ok(Action::UpdateWithSchemas {
            settings,
            credentials,
            url,
        }) => json!({
            "update": settings.redacted(),
            "new_credentials": credentials.is_some(),
            "schema_registry": url.as_deref().map(redacted),
        }),
        Ok(
            action @ (Action::Pause
            | Action::Resume
            | Action::Delete
            | Action::Arm { .. }
            | Action::AcceptUnknown { .. }
            | Action::Rebind { .. }
            | Action::Resync { .. }
            | Action::DeleteWithTopics { .. }
            | Action::Promote { .. }
            | Action::PromoteNow { .. }),
        ) => json!(action),
        Err(_) => Value::Null,
    }
}

/// Hides a malformed URL, which can contain a password.
fn redacted(url: &str) -> &str {
    if is_valid_url(url) { url } else { "[invalid]" }
}

/// Whether the principal has Delete on the topics whose records a change discards.
pub(crate) fn may_discard(context: &Context, tags: &Tags) -> bool {
    let topics = match message(tags) {
        Ok(Action::DeleteWithTopics { topics }) => topics,
        Ok(Action::Resync { topic, .. }) => vec![topic],
        _ => Vec::new(),
    };
    topics.iter().all(|it| {
        context
            .permissions
            .authorize(Operation::Delete, Resource::Topic(it))
    })
}

/// Returns the JSON response to a query.
pub(super) async fn query(
    broker: &Broker,
    context: &Context,
    resource: &DescribeConfigsResource,
) -> Result<Bytes, Refusal> {
    let (mirrors, name) = (&broker.mirrors, resource.resource_name.as_str());
    let response = match message(&resource.unknown_tagged_fields)? {
        Query::Describe => serde_json::to_vec(&mirrors.describe(name).await?),
        Query::Verify {
            topic,
            partition,
            from,
        } => {
            authorize_read(context, &topic)?;
            let read_tier = |replica: Arc<Partition>, range| {
                let reader = broker.remote.reader.clone();
                async move {
                    Some(
                        reader
                            .load(&replica, range)
                            .await?
                            .map_err(io::Error::other),
                    )
                }
                .boxed()
            };
            let verified = mirrors.verify(name, &topic, partition, from, &read_tier);
            serde_json::to_vec(&verified.await?)
        }
        Query::VerifyKeys {
            topic,
            partition,
            is_continued,
        } => {
            authorize_read(context, &topic)?;
            serde_json::to_vec(&mirrors.verify_keys(name, &topic, partition, is_continued)?)
        }
    };
    Ok(response.expect("all map keys are numbers").into())
}

fn authorize_read(context: &Context, topic: &str) -> Result<(), Refusal> {
    let permissions = &context.permissions;
    if permissions.authorize(Operation::Read, Resource::Topic(topic)) {
        return Ok(());
    }
    Err(Refusal::new(
        ResponseError::TopicAuthorizationFailed,
        "Verifying a mirror needs Read on the topic.",
    ))
}
