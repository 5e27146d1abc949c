//! Submits the ACLs, users and configs of a restore, and records each in the audit log.

use std::net::Ipv4Addr;

use drave_auth::audit::event::{Author, Change, Event, acl_text, text};
use drave_metadata::done_or_refusal;
use drave_metadata::state::clients::{Entity, USER};
use drave_metadata::state::command::{Command, ConfigResource};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::unavailable;
use crate::Remote;
use crate::error::RemoteError;

/// Maximum number of events that are queued at once.
const EVENTS_MAX: usize = 256;

pub(super) async fn submit(remote: &Remote, commands: &[Command]) -> Result<(), RemoteError> {
    if remote.audit.is_strict() {
        let requested = commands
            .iter()
            .flat_map(changes)
            .map(Event::ChangeRequested)
            .collect();
        if !write(remote, requested).await {
            return Err(unavailable(
                "the audit log is unavailable (audit.failure.policy=reject)",
            ));
        }
    }
    let outcomes = join_all(
        commands
            .iter()
            .map(|it| remote.metadata.submit_as_controller(it.clone())),
    )
    .await;
    let outcomes = Vec::from_iter(outcomes.into_iter().map(done_or_refusal));
    let mut events = Vec::new();
    for (command, outcome) in commands.iter().zip(&outcomes) {
        // A failed command can still take effect, and is then not repeated.
        let result = if outcome.is_ok() {
            "NONE"
        } else {
            "UNKNOWN_SERVER_ERROR"
        };
        events.extend(changes(command).into_iter().map(|change| Event::Change {
            change,
            result: result.to_owned(),
        }));
    }
    write(remote, events).await;
    Ok(outcomes.into_iter().collect::<Result<(), _>>()?)
}

/// Returns whether all events are in the topic. Waits so that the queue does not overflow.
async fn write(remote: &Remote, events: Vec<Event>) -> bool {
    let mut is_written = true;
    for events in events.chunks(EVENTS_MAX) {
        if is_written {
            is_written = remote.audit.write(events).await;
        } else {
            events.iter().for_each(|it| remote.audit.add(it));
        }
    }
    is_written
}

fn changes(command: &Command) -> Vec<Change> {
    match command {
        Command::AlterAcls { add, .. } => (add.iter())
            .map(|it| change("ACL", &it.principal, acl_text(it).into()))
            .collect(),
        Command::AlterConfigs {
            resource, changes, ..
        } => (changes.iter())
            .map(|(key, value)| config_change(resource, key, value.as_deref()))
            .collect(),
        _ => Vec::new(),
    }
}

/// Omits the values of credentials and of broker configs, which can be secret.
fn config_change(resource: &ConfigResource, key: &str, value: Option<&str>) -> Change {
    let (shown, hidden) = (
        json!({ text(key): value.map(text) }),
        json!({ "set": text(key) }),
    );
    match resource {
        ConfigResource::Role(name) => change("ROLE", name, shown),
        ConfigResource::Group(name) => change("GROUP", name, shown),
        ConfigResource::Topic(id) => change("TOPIC", &id.to_string(), shown),
        ConfigResource::Broker(name) => match serde_json::from_str::<Entity>(name) {
            Ok(entity) if key.starts_with("SCRAM-") => {
                let user = entity.get(USER).and_then(Option::as_ref);
                change("USER", user.unwrap_or(name), hidden)
            }
            Ok(entity) => {
                let parts = entity.iter().map(|(kind, name)| {
                    format!("{kind}={}", name.as_deref().unwrap_or("<default>"))
                });
                change("QUOTA", &Vec::from_iter(parts).join(","), shown)
            }
            Err(_) => change("BROKER", name, hidden),
        },
    }
}

/// Builds an audit change. The principal and the source are in the restore request's own event.
fn change(resource_type: &'static str, resource: &str, after: Value) -> Change {
    Change {
        by: Author {
            principal: "Restore".to_owned(),
            client: Ipv4Addr::UNSPECIFIED.into(),
            client_id: String::new(),
            listener: String::new(),
        },
        api: "Restore".to_owned(),
        resource_type,
        resource: text(resource),
        allowed_by: "drave remote restore".to_owned(),
        before: Value::Null,
        after,
    }
}
