//! Validates an operator's changes to a mirror, and submits them to the controller.

use std::collections::BTreeSet;

use drave_api::mirror::{Action, Problem};
use drave_base::pattern::Pattern;
use drave_metadata::SUBMIT_TIMEOUT;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::mirror_changes::{MirrorChange, MirrorError};
use drave_metadata::state::mirror_copies::CopyId;
use drave_metadata::state::mirrors::{Credentials, Mirror, Promotion, Settings};
use drave_metadata::state::names::topic_name_fault;
use drave_raft::GroupId;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::limits::MIRRORS_MAX;
use crate::source::Layout;
use crate::{Mirroring, configs};

impl Mirroring {
    /// Applies an action to a mirror, and waits until the brokers have applied the change.
    pub fn act<'a>(&'a self, name: &'a str, action: Action) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let caught_up = self.metadata.catch_up(SUBMIT_TIMEOUT).await;
            caught_up.map_err(|error| error.refusal())?;
            let id = match action {
                Action::Create { .. } => self.check_new(name).map(|()| Uuid::new_v4())?,
                _ => self.mirror(name)?.id,
            };
            self.change(name, id, self.validate(name, action).await?)
                .await
        })
    }

    fn check_new(&self, name: &str) -> Result<(), Refusal> {
        let image = self.metadata.image();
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

    /// `url` is the URL of the source's schema registry.
    async fn check_source(
        &self,
        settings: &Settings,
        credentials: &Credentials,
        url: Option<&str>,
    ) -> Result<(), Refusal> {
        check(settings)?;
        let refused = |problem: Problem| invalid(problem.to_string());
        self.security(settings, credentials)
            .await
            .map_err(refused)?;
        if let Some(url) = url {
            self.registry_transport(url, credentials)
                .await
                .map_err(refused)?;
        }
        Ok(())
    }

    async fn check_update(
        &self,
        known: &Mirror,
        settings: &Settings,
        credentials: Option<&Credentials>,
        url: Option<&str>,
    ) -> Result<(), Refusal> {
        // Otherwise an operator could have the stored password sent to any server.
        let is_stored = !known.credentials.0.is_empty() && known.credentials.secret().is_none();
        if is_stored && credentials.is_none() {
            if known.settings.bootstrap != settings.bootstrap {
                return Err(invalid("new bootstrap servers need --mirror-config again"));
            }
            if url.is_some() && url != known.registry_url() {
                return Err(invalid("a new schema registry needs --mirror-config again"));
            }
        }
        self.check_source(settings, credentials.unwrap_or(&known.credentials), url)
            .await
    }

    async fn check_source_id(&self, name: &str, id: &str) -> Result<(), Refusal> {
        let failed = |it: Problem| invalid(format!("cannot read the source's cluster id: {it}"));
        let mirror = self.mirror(name)?;
        let source = self.client(name, &mirror).await.map_err(failed)?;
        let layout = Layout::read(&source.with_pinned_id(None), Some(&[])).await;
        match layout.map_err(failed)?.cluster_id {
            found if found == id => Ok(()),
            found => Err(invalid(format!("the source's cluster id is {found}"))),
        }
    }

    /// Plans a resync. The local copy is discarded only if the source is currently readable.
    async fn plan_resync(
        &self,
        name: &str,
        topic: &str,
        indexes: BTreeSet<i32>,
    ) -> Result<MirrorChange, Refusal> {
        let (image, mirror) = (self.metadata.image(), self.mirror(name)?);
        let is_own = image
            .mirrors
            .topics
            .get(topic)
            .is_some_and(|it| it.mirror == name);
        let local = image.topics.get(topic).filter(|_| is_own);
        let local = local.ok_or_else(|| MirrorError::UnknownTopic(topic.to_owned()))?;
        let refuse = |why: &str| {
            Refusal::new(
                ResponseError::PolicyViolation,
                format!("cannot resync topic {topic}: {why}"),
            )
        };
        let failed = |problem: Problem| refuse(&problem.to_string());
        let source = self.client(name, &mirror).await.map_err(failed)?;
        let layout = Layout::read(&source, Some(&[topic]))
            .await
            .map_err(failed)?;
        let remote = layout.original(topic, Uuid::nil());
        let remote = remote
            .ok_or_else(|| refuse("the source does not list it, so this may be its only copy"))?;
        if remote.partitions.len() < local.partitions.len() {
            return Err(refuse(
                "it has fewer partitions in the source: delete the local topic to mirror it again",
            ));
        }
        let configs = configs::read(&source, &layout, &[topic])
            .await
            .remove(0)
            .complete()
            .map_err(failed)?;
        let mut copies = Vec::new();
        for index in indexes {
            let placement = local.partitions.get(index as usize);
            let group = placement
                .ok_or_else(|| refuse(&format!("it has no partition {index}")))?
                .group;
            let term = self.raft.leadership(GroupId(group)).map_or(0, |it| it.term);
            copies.push(CopyId {
                topic: topic.to_owned(),
                index,
                group,
                term,
            });
        }
        Ok(MirrorChange::Resync {
            copies,
            source_id: remote.topic_id,
            configs,
        })
    }

    async fn validate(&self, name: &str, action: Action) -> Result<MirrorChange, Refusal> {
        if let Some(credentials) = action.credentials() {
            let checked = self.check_replication(credentials);
            checked.map_err(|problem| invalid(problem.to_string()))?;
        }
        Ok(match action {
            Action::Create {
                settings,
                credentials,
                url,
            } => {
                self.check_source(&settings, &credentials, url.as_deref())
                    .await?;
                match url {
                    Some(url) => MirrorChange::CreateWithSchemas(settings, credentials, url),
                    None => MirrorChange::Create(settings, credentials),
                }
            }
            Action::Update {
                settings,
                credentials,
            } => {
                let known = self.mirror(name)?;
                let url = known.copied_registry().map(|it| it.url.as_str());
                self.check_update(&known, &settings, credentials.as_ref(), url)
                    .await?;
                MirrorChange::Update(settings, credentials)
            }
            Action::UpdateWithSchemas {
                settings,
                credentials,
                url,
            } => {
                let known = self.mirror(name)?;
                self.check_update(&known, &settings, credentials.as_ref(), url.as_deref())
                    .await?;
                MirrorChange::UpdateWithSchemas(settings, credentials, url)
            }
            Action::Rebind { source_id } => {
                self.check_source_id(name, &source_id).await?;
                MirrorChange::Rebind(source_id)
            }
            Action::AcceptUnknown { topics } => MirrorChange::AcceptUnknown(topics),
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
            Action::Arm { topics, quiet_ms } => MirrorChange::Arm(topics, quiet_ms),
            Action::Resync { topic, partitions } => {
                self.plan_resync(name, &topic, BTreeSet::from_iter(partitions))
                    .await?
            }
            Action::DeleteWithTopics { topics } => {
                if !topics.is_empty() && !self.config.delete_topic_enable {
                    return Err(Refusal::new(
                        ResponseError::TopicDeletionDisabled,
                        "delete.topic.enable is false",
                    ));
                }
                MirrorChange::DeleteWithTopics(topics)
            }
        })
    }
}

fn check(settings: &Settings) -> Result<(), Refusal> {
    for pattern in [&settings.topics, &settings.groups]
        .into_iter()
        .chain(&settings.exclude_topics)
    {
        if let Err(reason) = Pattern::parse_mirror(pattern) {
            return Err(invalid(format!(
                "`{pattern}` is not a valid regular expression, such as `orders.*`: {reason}"
            )));
        }
    }
    if settings.bytes_per_second == Some(0) {
        return Err(invalid(
            "the byte rate must be positive: pause the mirror instead",
        ));
    }
    Ok(())
}

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidConfig, message)
}
