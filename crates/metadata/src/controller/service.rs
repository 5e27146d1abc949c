//! Handles requests from brokers to the controller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drave_raft::Group;
use kafka_protocol::ResponseError;
use tokio::sync::MutexGuard;

use crate::Metadata;
use crate::controller::capacity::describe_disks;
use crate::controller::drain::plan_drain;
use crate::controller::load::Load;
use crate::controller::member_changes;
use crate::controller::placement;
use crate::controller::planning::{self, ConditionalMove, NewTopic};
use crate::controller::propose::{catch_up, propose, propose_and_wait};
use crate::controller::request::{ATTEMPT_TIMEOUT, Request, Response};
use crate::controller::upgrade;
use crate::limits::PARTITIONS_PER_COMMAND_MAX;
use crate::state::command::{Command, Planned, Refusal, Reply, RequestId};
use crate::state::machine::MetadataMachine;

/// How long placement waits for the brokers of a new cluster. Below [`ATTEMPT_TIMEOUT`].
const BROKERS_WAIT: Duration = Duration::from_secs(2);

/// Registers the service that other brokers call.
pub(crate) fn serve(metadata: &Arc<Metadata>) {
    metadata.serve(|metadata, _, request| async move {
        handle(&metadata, request, ATTEMPT_TIMEOUT).await
    });
}

/// Handles a request as the controller, or replies that this broker does not lead.
pub(crate) async fn handle(metadata: &Metadata, request: Request, timeout: Duration) -> Response {
    let Some(group) = metadata.leading() else {
        return Response::NotLeader;
    };
    let (id, is_retry, request) = match request {
        Request::Once {
            id,
            is_retry,
            request,
        } => (Some(id), is_retry, *request),
        request => (None, false, request),
    };
    // The state machine deduplicates only single commands. It sees neither a request that fails
    // planning nor a multi-step request as a whole. This function therefore looks up and records
    // the replies to those requests.
    let has_steps = matches!(request, Request::Drain { .. } | Request::ChangeMembers(_));
    let recorded = id.filter(|_| is_retry || has_steps);
    let _in_steps = if has_steps {
        let Ok(lock) = tokio::time::timeout(timeout, metadata.in_steps.lock()).await else {
            return Response::NotLeader;
        };
        Some(lock)
    } else {
        None
    };
    let answered = |id| metadata.answered.borrow().reply(id);
    if let Some(id) = recorded {
        let Some(index) = catch_up(metadata, &group, timeout).await else {
            return Response::NotLeader;
        };
        if let Some(reply) = answered(id) {
            return Response::Reply { index, reply };
        }
    }
    match Box::pin(execute(metadata, group.clone(), id, request, timeout)).await {
        // If another attempt has recorded a reply meanwhile, this returns that reply.
        Response::Reply { reply, .. }
            if recorded.is_some_and(|id| answered(id).as_ref() != Some(&reply)) =>
        {
            match propose(&group, once(id, Command::Answer(reply)), timeout).await {
                Response::NotLeader => Response::Unknown,
                response => response,
            }
        }
        response => response,
    }
}

fn once(id: Option<RequestId>, command: Command) -> Command {
    match id {
        Some(id) => Command::Once(id, Box::new(command)),
        None => command,
    }
}

async fn execute(
    metadata: &Metadata,
    group: Group<MetadataMachine>,
    id: Option<RequestId>,
    request: Request,
    timeout: Duration,
) -> Response {
    match request {
        Request::Once { .. } => {
            Response::refused(ResponseError::InvalidRequest, "a request has two ids")
        }
        Request::Submit(command) => {
            if let Command::FenceBroker {
                broker,
                incarnation,
            } = command
            {
                metadata.stopping.add(broker, incarnation);
            }
            propose(&group, once(id, command), timeout).await
        }
        Request::CreateTopics {
            topics,
            validate_only,
        } => create_topics(metadata, &group, id, topics, validate_only, timeout).await,
        Request::CreatePartitions {
            partitions,
            validate_only,
        } => {
            let Some(mut load) = begin_placing(metadata, &group, timeout).await else {
                return Response::NotLeader;
            };
            let image = metadata.image();
            load.update(&image);
            let (counted, max) = (load.partitions(), metadata.settings.partitions_max);
            let mut planner = load.planner(&metadata.capacity.disks.load());
            match planning::plan_partitions(&image, &mut planner, &partitions, counted, max) {
                Err(refusal) => Response::unproposed(Reply::Refused(refusal)),
                Ok(_) if validate_only => Response::unproposed(Reply::Done),
                Ok(command) => propose_and_wait(metadata, &group, once(id, command), timeout).await,
            }
        }
        Request::MoveReplicas(moves) => {
            let moves = moves.into_iter().map(|moved| (moved, None)).collect();
            let request = Request::MoveReplicasIf(moves);
            Box::pin(execute(metadata, group, id, request, timeout)).await
        }
        Request::MoveReplicasIf(moves) => {
            let Some(_placing) = begin_placing(metadata, &group, timeout).await else {
                return Response::NotLeader;
            };
            move_replicas(metadata, &group, id, moves, timeout).await
        }
        Request::Drain { broker } => Box::pin(drain(metadata, &group, broker, timeout)).await,
        Request::ChangeMembers(change) => {
            // Boxed, because the compiler limits the nesting depth of futures.
            Box::pin(member_changes::change(metadata, &group, change, timeout)).await
        }
        Request::RaiseFeatureLevel {
            level,
            validate_only,
        } => upgrade::raise(metadata, &group, level, validate_only, timeout).await,
        Request::CatchUp => match catch_up(metadata, &group, timeout).await {
            Some(index) => Response::Reply {
                index,
                reply: Reply::Done,
            },
            None => Response::NotLeader,
        },
    }
}

/// Takes the placement lock, and waits until all earlier placements are applied. Returns `None` if
/// this broker is not the controller. Waits briefly for the brokers of a new cluster, which get no
/// replicas until they register.
pub(crate) async fn begin_placing<'a>(
    metadata: &'a Metadata,
    group: &Group<MetadataMachine>,
    timeout: Duration,
) -> Option<MutexGuard<'a, Load>> {
    let (mut images, wait) = (metadata.watch(), BROKERS_WAIT.min(timeout / 2));
    let ready = images.wait_for(|image| placement::is_ready(image));
    // After the timeout, a replication factor above the number of registered brokers is refused.
    drop(tokio::time::timeout(wait, ready).await);
    let placing = tokio::time::timeout(timeout, metadata.placing.lock()).await;
    let placing = placing.ok()?;
    catch_up(metadata, group, timeout).await?;
    Some(placing)
}

/// Cordons a broker and starts a batch of reassignments, if all its replicas fit elsewhere.
async fn drain(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    broker: u32,
    timeout: Duration,
) -> Response {
    let Some(_placing) = begin_placing(metadata, group, timeout).await else {
        return Response::NotLeader;
    };
    // Read the image before the disks, so that a reassignment that completes in between is still
    // counted.
    let image = metadata.image();
    let reports = describe_disks(&metadata.raft, true).await.into_iter();
    // A broker is often drained because its disk is slow.
    let reports = reports.filter(|(id, report)| *id != broker || report.is_some());
    let Some(reports) = reports.map(|(id, report)| Some((id, report?))).collect() else {
        // A live broker did not report its disk. The caller retries.
        return Response::NotLeader;
    };
    let hosted = image.placements().filter(|placed| placed.is_on(broker));
    let recovered = metadata.recovered_groups(hosted.collect()).await;
    let moves = match plan_drain(&image, &reports, broker, &metadata.raft.peers(), &recovered) {
        Ok(moves) => planning::planned_from(&image, moves),
        Err(refusal) => return Response::unproposed(Reply::Refused(refusal)),
    };
    let cordon = Command::set_cordon(broker, true);
    match propose_and_wait(metadata, group, cordon, timeout).await {
        Response::Reply { .. } => move_replicas(metadata, group, None, moves, timeout).await,
        failed => failed,
    }
}

async fn create_topics(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    id: Option<RequestId>,
    topics: Vec<NewTopic>,
    validate_only: bool,
    timeout: Duration,
) -> Response {
    let Some(mut load) = begin_placing(metadata, group, timeout).await else {
        return Response::NotLeader;
    };
    let image = metadata.image();
    load.update(&image);
    let mut planner = load.planner(&metadata.capacity.disks.load());
    let voters = metadata.quorum().voters.into_iter();
    let voters = voters.filter(|it| !image.is_cordoned(it.broker)).count();
    let mut accepted = Vec::new();
    // A log index at or after the commit of a retried request's earlier attempt.
    let mut earlier_index = None;
    let mut names = BTreeMap::new();
    let mut partitions = 0;
    let mut of_tenants = BTreeMap::new();
    let mut outcomes = Vec::with_capacity(topics.len());
    for topic in topics {
        let planned = planning::plan_topic(&image, &mut planner, voters, topic);
        let planned = planned.and_then(|topic| {
            partitions += topic.placements.len();
            planning::check_count(partitions)?;
            if !image.topics.contains_key(&topic.name) {
                let partitions_max = metadata.settings.partitions_max;
                planning::check_total(load.partitions(), partitions, partitions_max)?;
                let added = topic.placements.len();
                if !image.remote.is_restoring(&topic.name, topic.id) {
                    planning::check_tenant(&image, &topic.name, added, &mut of_tenants)?;
                }
            }
            Ok(topic)
        });
        outcomes.push(planned.and_then(|topic| {
            if validate_only {
                return planning::validate_topic(&image, &mut names, &topic).map(Some);
            }
            // An earlier attempt has created the topic. Proposing it again could undo a deletion.
            let is_repeated = image.topic_names.get(&topic.id) == Some(&topic.name)
                || metadata.deleted.has_topic(topic.id);
            if is_repeated && !image.remote.is_restoring(&topic.name, topic.id) {
                earlier_index = group.status().applied;
                return Ok(Some((&topic).into()));
            }
            accepted.push(topic);
            Ok(None)
        }));
    }
    if accepted.is_empty() {
        let outcomes = outcomes.into_iter().filter_map(Result::transpose).collect();
        return Response::Reply {
            index: earlier_index.unwrap_or(0),
            reply: Reply::Topics(outcomes),
        };
    }
    let command = Command::CreateTopics(accepted);
    propose_planned(metadata, group, id, outcomes, command, timeout).await
}

/// Proposes the items that planning has accepted, and responds with the outcomes of all items.
async fn propose_planned(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    id: Option<RequestId>,
    planned: Vec<Planned>,
    command: Command,
    timeout: Duration,
) -> Response {
    if id.is_some() {
        // The recorded reply must be complete, because another attempt may be planned differently.
        let command = once(id, Command::Planned(planned, Box::new(command)));
        return propose_and_wait(metadata, group, command, timeout).await;
    }
    match propose_and_wait(metadata, group, command, timeout).await {
        Response::Reply { index, reply } => Response::Reply {
            index,
            reply: reply.merge(planned),
        },
        other => other,
    }
}

pub(crate) async fn move_replicas(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    id: Option<RequestId>,
    moves: Vec<ConditionalMove>,
    timeout: Duration,
) -> Response {
    let image = metadata.image();
    if moves.len() > PARTITIONS_PER_COMMAND_MAX {
        let why =
            format!("At most {PARTITIONS_PER_COMMAND_MAX} partitions can be reassigned at once.");
        return Response::refused(ResponseError::PolicyViolation, why);
    }
    let mut accepted = Vec::new();
    let mut plan = |(wanted, expected): ConditionalMove| {
        let change = planning::plan_move(&image, wanted)?;
        if let Some(expected) = &expected {
            image.check_expected(&change, expected)?;
        }
        accepted.push((change, expected));
        Ok(())
    };
    let planned: Vec<Result<(), Refusal>> = moves.into_iter().map(&mut plan).collect();
    if accepted.is_empty() {
        return Response::unproposed(Reply::Moves(planned));
    }
    let planned = planned.into_iter().map(|it| it.map(|()| None)).collect();
    let command = Command::MoveReplicasIf(accepted);
    propose_planned(metadata, group, id, planned, command, timeout).await
}
