//! Creates the internal topics that a Streams application lacks.

use std::time::Duration;

use drave_groups::streams::topology::InternalTopic;
use drave_metadata::controller::planning::{Assignment, NewTopic};
use drave_metadata::protected_topics::check_creation;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;
use tokio::time::Instant;
use uuid::Uuid;

use crate::broker::Broker;
use crate::handlers::authorization::may_create;
use crate::handlers::changes::Operator;
use crate::handlers::context::Context;

/// Creates the topics. Returns the reason if a topic can't be created.
pub(super) async fn create(
    broker: &Broker,
    (operator, context): (&Operator, &Context),
    topics: Vec<InternalTopic>,
    timeout: Duration,
) -> Option<String> {
    if topics.is_empty() {
        return None;
    }
    let names = topics.iter().map(|topic| &*topic.name);
    let forbidden: Vec<&str> = names
        .filter(|name| !may_create(&context.permissions, name))
        .collect();
    if !forbidden.is_empty() {
        let forbidden = forbidden.join(", ");
        return Some(format!("Unauthorized to CREATE on topics {forbidden}."));
    }
    let deadline = Instant::now() + timeout;
    let metadata = &broker.metadata;
    let topics = topics.into_iter().map(|topic| new_topic(broker, topic));
    let topics = match topics.collect::<Result<Vec<NewTopic>, Refusal>>() {
        Ok(topics) => topics,
        Err(refusal) => return Some(refusal.message),
    };
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    if let Some(name) = metadata.image().mirrors.followed(names.iter()).first() {
        return Some(format!(
            "Topic {name} matches a mirror, and is not created automatically."
        ));
    }
    let used = names.iter().zip(&topics);
    let used = used.map(|(name, topic)| (&**name, topic.partitions.count()));
    let used = used.collect();
    let mut outcomes = Vec::new();
    let create = async {
        outcomes = metadata.create_each(topics, false, timeout).await;
        let codes = outcomes.iter().map(|outcome| outcome.as_ref().err());
        codes
            .map(|refusal| refusal.map_or(0, |refusal| refusal.code))
            .collect()
    };
    if let Err(refusal) =
        (operator.auto_create_used_topics(context, "StreamsGroupHeartbeat", used, create)).await
    {
        return Some(refusal.message);
    }
    broker.partitions.wait_for_leaders(&names, deadline).await;
    let refusals = outcomes.into_iter().filter_map(Result::err);
    // Another member's heartbeat may have created the topics meanwhile.
    let exists = ResponseError::TopicAlreadyExists.code();
    let mut refusals = refusals.filter(|refusal| refusal.code != exists);
    refusals.next().map(|refusal| refusal.message)
}

fn new_topic(broker: &Broker, topic: InternalTopic) -> Result<NewTopic, Refusal> {
    let config = &broker.config;
    check_creation(config, &topic.name)?;
    let configs = broker.metadata.check_topic_configs(topic.configs, config)?;
    let invalid = |_| {
        let message = format!("{} has {} partitions", topic.name, topic.partitions);
        Refusal::new(ResponseError::InvalidPartitions, message)
    };
    Ok(NewTopic {
        partitions: Assignment::Automatic {
            partitions: u32::try_from(topic.partitions).map_err(invalid)?,
            replication_factor: match u16::try_from(topic.replication_factor) {
                Ok(0) | Err(_) => config.default_replication_factor,
                Ok(factor) => factor,
            },
        },
        id: Uuid::new_v4(),
        configs,
        name: topic.name,
    })
}
