//! Validates an operator's changes to a mirror, and submits them to the controller.

use drave_auth::client_properties;
use drave_base::limits::MIRRORS_MAX;
use drave_base::pattern::Pattern;
use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::mirror_api::Action;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::feature_level::MIRRORS;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::mirrors::{Credentials, Promotion, Settings};
use drave_metadata::state::names::topic_name_fault;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::Mirroring;

impl Mirroring {
    /// Changes a mirror, and waits until the brokers have the change.
    pub fn act<'a>(&'a self, name: &'a str, action: Action) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            self.metadata.wait_for_feature(MIRRORS).await?;
            let caught_up = self.metadata.catch_up(SUBMIT_TIMEOUT).await;
            caught_up.map_err(|error| error.refusal())?;
            let id = match action {
                Action::Create { .. } => self.check_new(name).map(|()| Uuid::new_v4())?,
                _ => self.mirror(name)?.id,
            };
            self.change(name, id, self.validate(name, action)?).await
        })
    }

    fn check_new(&self, name: &str) -> Result<(), Refusal> {
        let image = self.metadata.image();
        if image.feature_level < MIRRORS {
            let message = "mirrors need feature level 9: run `drave cluster upgrade finalize`";
            return Err(Refusal::new(ResponseError::UnsupportedVersion, message));
        }
        if topic_name_fault(name).is_some() {
            return Err(invalid(
                "a mirror name has 1 to 249 ASCII letters, digits, '.', '_' and '-'",
            ));
        }
        if image.mirrors.by_name.len() >= MIRRORS_MAX {
            return Err(invalid(format!(
                "a cluster can have at most {MIRRORS_MAX} mirrors"
            )));
        }
        Ok(())
    }

    fn validate(&self, name: &str, action: Action) -> Result<MirrorChange, Refusal> {
        Ok(match action {
            Action::Create {
                settings,
                credentials,
            } => {
                check(&settings, Some(&credentials))?;
                MirrorChange::Create(settings, credentials)
            }
            Action::Update {
                settings,
                credentials,
            } => {
                check(&settings, credentials.as_ref())?;
                let known = self.mirror(name)?;
                let is_moved = known.settings.bootstrap != settings.bootstrap;
                // Otherwise an operator could have the stored password sent to any server.
                if is_moved && credentials.is_none() && !known.credentials.0.is_empty() {
                    return Err(invalid("new bootstrap servers need --mirror-config again"));
                }
                MirrorChange::Update(settings, credentials)
            }
            Action::Pause => MirrorChange::Pause(true),
            Action::Resume => MirrorChange::Pause(false),
            Action::Delete => MirrorChange::Delete,
            Action::Promote {
                id,
                topics,
                quiet_ms,
                timeout_ms,
            } => {
                let deadline_ms =
                    self.partitions.now_ms() + i64::from(quiet_ms) + i64::from(timeout_ms);
                MirrorChange::Drain(
                    topics,
                    Promotion {
                        id,
                        quiet_ms,
                        deadline_ms,
                        verdict: None,
                    },
                )
            }
            Action::PromoteNow { topics } => MirrorChange::Force(topics),
        })
    }
}

fn check(settings: &Settings, credentials: Option<&Credentials>) -> Result<(), Refusal> {
    for address in settings.bootstrap.split(',') {
        let parts = address.trim().rsplit_once(':');
        if parts.is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err()) {
            return Err(invalid(format!(
                "the source address `{address}` is not HOST:PORT"
            )));
        }
    }
    for pattern in [&settings.topics, &settings.groups]
        .into_iter()
        .chain(&settings.exclude_topics)
    {
        if Pattern::parse(pattern).is_err() {
            return Err(invalid(format!(
                "`{pattern}` is not a valid regular expression, such as `orders.*`"
            )));
        }
    }
    if settings.bytes_per_second == Some(0) {
        return Err(invalid(
            "the byte rate must be positive: pause the mirror instead",
        ));
    }
    if let Some(Credentials(properties)) = credentials {
        client_properties::security(properties).map_err(|error| invalid(format!("{error:#}")))?;
    }
    Ok(())
}

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}
