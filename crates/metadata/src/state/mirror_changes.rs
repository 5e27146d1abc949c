//! The commands that change a mirror, and their effect on the image. Each is safe to repeat.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::acls::Acl;
use super::image::Image;
use super::mirrors::{Credentials, Mirror, MirroredTopic, Phase, Promotion, Settings, Verdict};
use super::names::summarize;

/// Persisted: add variants at the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// Creates the mirror.
    Create(Settings, Credentials),
    /// Replaces the settings, and the credentials if there are any.
    Update(Settings, Option<Credentials>),
    /// Pauses or resumes the mirror.
    Pause(bool),
    /// Deletes a mirror whose topics are all promoted or deleted.
    Delete,
    /// Lists topics that do not exist yet: each name with its local id and its id in the source.
    Reserve(Vec<(String, Uuid, Uuid)>),
    /// Begins a planned promotion of these topics.
    Drain(Vec<String>, Promotion),
    /// Decides the planned promotion with this id, for all its topics.
    Decide(Uuid, Verdict),
    /// Promotes these topics without the source.
    Force(Vec<String>),
    /// Makes the topics with these ids writable at this time. All their imports have ended.
    Complete(BTreeSet<Uuid>, i64),
    /// Replaces the ACLs that the mirror has created.
    SetAcls(BTreeSet<Acl>),
    /// Sets or resets configs of the topic with this id, unless its promotion is decided.
    Configure(Uuid, Vec<(String, Option<String>)>),
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    /// No mirror has this name.
    #[error("the mirror does not exist: see `drave mirror list`")]
    Unknown,
    /// Another mirror has this name.
    #[error("the mirror already exists: change it with `drave mirror update`")]
    Exists,
    /// These topics are not promoted.
    #[error("the mirror still has read-only topics ({0}): promote or delete them first")]
    HasTopics(String),
    /// This topic does not belong to the mirror.
    #[error("the mirror has no topic {0}")]
    UnknownTopic(String),
    /// A planned promotion is not decided yet.
    #[error("a promotion is in progress: wait for its outcome")]
    Draining,
    /// A planned promotion needs the source.
    #[error("the mirror is paused: resume it first")]
    Paused,
}

impl MirrorError {
    /// Kafka's error.
    pub fn error(&self) -> ResponseError {
        match self {
            MirrorError::Unknown | MirrorError::UnknownTopic(_) => ResponseError::ResourceNotFound,
            MirrorError::Exists => ResponseError::DuplicateResource,
            _ => ResponseError::PolicyViolation,
        }
    }
}

impl Image {
    /// Applies a change to the mirror with this name and id.
    pub(crate) fn change_mirror(
        &mut self,
        name: &str,
        id: Uuid,
        change: MirrorChange,
    ) -> Result<(), MirrorError> {
        let mut mirror = match (self.mirrors.by_name.get(name), &change) {
            (Some(known), _) if known.id == id => Mirror::clone(known),
            (Some(_), MirrorChange::Create(..)) => return Err(MirrorError::Exists),
            (None, MirrorChange::Create(settings, credentials)) => Mirror {
                id,
                settings: settings.clone(),
                credentials: credentials.clone(),
                is_paused: false,
                promotion: None,
                acls: BTreeSet::new(),
            },
            (_, MirrorChange::Delete) => return Ok(()),
            _ => return Err(MirrorError::Unknown),
        };
        let latest = mirror.promotion.as_ref().map(|it| it.id);
        let is_draining = (mirror.promotion.as_ref()).is_some_and(|it| it.verdict.is_none());
        match change {
            MirrorChange::Create(..) => {}
            MirrorChange::Drain(_, promotion) if latest == Some(promotion.id) => {}
            MirrorChange::Update(..) | MirrorChange::Drain(..) if is_draining => {
                return Err(MirrorError::Draining);
            }
            MirrorChange::Drain(..) if mirror.is_paused => return Err(MirrorError::Paused),
            MirrorChange::Update(settings, credentials) => {
                mirror.settings = settings;
                mirror.credentials = credentials.unwrap_or(mirror.credentials);
            }
            MirrorChange::Pause(is_paused) => {
                mirror.is_paused = is_paused;
                if is_paused {
                    self.decide(name, &mut mirror, refused("the mirror was paused"));
                }
            }
            MirrorChange::Delete => return self.delete_mirror(name),
            MirrorChange::Reserve(_) if mirror.is_paused => return Err(MirrorError::Paused),
            MirrorChange::Reserve(topics) => self.reserve(name, topics),
            MirrorChange::Drain(topics, promotion) => {
                let ids = self.mirrored_ids(name, &topics)?;
                self.advance(name, Phase::Mirroring, Some(&ids), |it| {
                    it.phase = Phase::Draining
                });
                mirror.promotion = Some(promotion);
            }
            MirrorChange::Decide(id, verdict) if latest == Some(id) => {
                self.decide(name, &mut mirror, verdict)
            }
            MirrorChange::Decide(..) => {}
            MirrorChange::Force(topics) => {
                let ids = self.mirrored_ids(name, &topics)?;
                self.decide(
                    name,
                    &mut mirror,
                    refused("`promote --now` has replaced it"),
                );
                self.advance(name, Phase::Mirroring, Some(&ids), |it| {
                    it.phase = Phase::Promoting
                });
            }
            MirrorChange::Complete(ids, now_ms) => {
                self.advance(name, Phase::Promoting, Some(&ids), |it| {
                    (it.phase, it.promoted_at_ms) = (Phase::Promoted, Some(now_ms));
                })
            }
            MirrorChange::Configure(topic, changes) => self.configure_mirrored(topic, changes),
            MirrorChange::SetAcls(acls) => self.set_mirrored_acls(&mut mirror, acls),
        }
        self.mirrors
            .by_name
            .insert(name.to_owned(), Arc::new(mirror));
        Ok(())
    }

    /// Lets a mirror copy a deleted topic again, unless the topic was promoted.
    pub(crate) fn forget_mirrored(&mut self, topic: &str, id: Uuid) {
        if self
            .mirrors
            .phase(topic, id)
            .is_some_and(Phase::follows_source)
        {
            self.mirrors.topics.remove(topic);
        }
    }

    fn reserve(&mut self, mirror: &str, topics: Vec<(String, Uuid, Uuid)>) {
        for (name, id, source_id) in topics {
            if !self.topics.contains_key(&name) {
                self.mirrors.topics.entry(name).or_insert(MirroredTopic {
                    mirror: mirror.to_owned(),
                    id,
                    source_id,
                    phase: Phase::Mirroring,
                    promoted_at_ms: None,
                });
            }
        }
    }

    fn configure_mirrored(&mut self, id: Uuid, changes: Vec<(String, Option<String>)>) {
        let follows = |name: &&String| {
            self.mirrors
                .phase(name, id)
                .is_some_and(Phase::follows_source)
        };
        let Some(name) = self.topic_names.get(&id).filter(follows) else {
            return;
        };
        let configs = &mut Arc::make_mut(&mut self.topics[name]).configs;
        for (key, value) in changes {
            configs.remove(&key);
            configs.extend(value.map(|value| (key, value)));
        }
    }

    fn delete_mirror(&mut self, name: &str) -> Result<(), MirrorError> {
        let read_only = (self.mirrors.topics_of(name))
            .filter(|(_, it)| it.phase != Phase::Promoted && self.topic_names.contains_key(&it.id));
        let (count, names) = summarize(read_only.map(|(topic, _)| topic.clone()));
        if count > 0 {
            return Err(MirrorError::HasTopics(names));
        }
        for (topic, _) in self.mirrors.clone().topics_of(name) {
            self.mirrors.topics.remove(topic);
        }
        self.mirrors.by_name.remove(name);
        Ok(())
    }

    fn mirrored_ids(&self, mirror: &str, topics: &[String]) -> Result<BTreeSet<Uuid>, MirrorError> {
        let id = |topic: &String| match self.mirrors.topics.get(topic) {
            Some(it) if it.mirror == mirror && self.topic_names.contains_key(&it.id) => Ok(it.id),
            _ => Err(MirrorError::UnknownTopic(topic.clone())),
        };
        topics.iter().map(id).collect()
    }

    /// Ends the planned promotion, if one is in progress.
    fn decide(&mut self, name: &str, mirror: &mut Mirror, verdict: Verdict) {
        let phase = match verdict {
            Verdict::Accepted { .. } => Phase::Promoting,
            Verdict::Refused { .. } => Phase::Mirroring,
        };
        self.advance(name, Phase::Draining, None, |it| it.phase = phase);
        if let Some(promotion) = &mut mirror.promotion {
            promotion.verdict.get_or_insert(verdict);
        }
    }

    /// Changes the mirror's topics in phase `from`: all of them, or those with these ids.
    fn advance(
        &mut self,
        mirror: &str,
        from: Phase,
        ids: Option<&BTreeSet<Uuid>>,
        change: impl Fn(&mut MirroredTopic),
    ) {
        for (name, topic) in self.mirrors.clone().topics_of(mirror) {
            if topic.phase == from && ids.is_none_or(|ids| ids.contains(&topic.id)) {
                change(&mut self.mirrors.topics[name]);
            }
        }
    }

    fn set_mirrored_acls(&mut self, mirror: &mut Mirror, acls: BTreeSet<Acl>) {
        for acl in std::mem::take(&mut mirror.acls) {
            self.acls.remove(&acl);
        }
        for acl in acls {
            let count = self.acls.len();
            self.acls.insert(acl.clone());
            if self.acls.len() > count {
                mirror.acls.insert(acl);
            }
        }
    }
}

fn refused(reason: &str) -> Verdict {
    let reason = reason.to_owned();
    Verdict::Refused { reason }
}
