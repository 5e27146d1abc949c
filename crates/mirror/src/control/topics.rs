//! Creates the source's matching topics here, and follows their partition counts and configs.

use drave_api::mirror::{FindingKind, Problem, TopicStatus};
use drave_metadata::audit_topic::AUDIT_TOPIC;
use drave_metadata::controller::planning::{Assignment, NewPartitions, NewTopic};
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::{Image, Topic};
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::{SUBMIT_TIMEOUT, done_or_refusal};
use tokio::time::Instant;
use uuid::Uuid;

use super::Control;
use super::report::Report;
use crate::configs::{self, Configs};
use crate::problems;
use crate::source::Layout;

const EXCLUDE: &str = "leave it out with `drave mirror update --exclude-topics`";

impl Control<'_> {
    pub(super) async fn copy_topics(
        &mut self,
        layout: &Layout,
        report: &mut Report,
    ) -> Result<(), Problem> {
        let metadata = &self.link.broker.metadata;
        let names = self.select(layout, &metadata.image(), report);
        let all = configs::read(&self.source, layout, &names).await;
        let (mut new, mut earlier) = (Vec::new(), std::mem::take(&mut self.unconfirmed));
        for (name, configs) in names.into_iter().zip(all) {
            let partitions = layout.topics[name].partitions.len() as u32;
            let image = metadata.image();
            let outcome = match (image.topics.get(name), image.mirrors.topics.get(name)) {
                (None, _) => configs
                    .available()
                    .map(|it| new.push((name, partitions, it))),
                (Some(topic), Some(known))
                    if known.id == topic.id && known.phase.follows_source() =>
                {
                    let complete = configs.complete();
                    let mut changes = complete.clone().unwrap_or_default();
                    changes.retain(|(name, value)| topic.configs.get(name) != value.as_ref());
                    if known.source_id.is_nil() && !changes.is_empty() {
                        let same = earlier.remove(&topic.id).filter(|it| it.0 == changes);
                        let read_at = same.map_or_else(Instant::now, |it| it.1);
                        self.unconfirmed
                            .insert(topic.id, (std::mem::take(&mut changes), read_at));
                    }
                    let followed = self.follow(topic, partitions, changes).await;
                    complete.and(followed.map_err(|error| refused(name, &error)))
                }
                _ => Ok(()),
            };
            if let Err(problem) = outcome {
                report.fail(Some(name), problem);
            }
        }
        if !new.is_empty() {
            self.create(layout, new, report).await?;
        }
        Ok(())
    }

    /// Applies pending config changes once every partition has fetched again without stopping.
    /// Without topic ids, the changed configs could otherwise belong to a recreated topic.
    pub(super) async fn confirm_configs(
        &mut self,
        topics: &[TopicStatus],
        requested_at: Instant,
        report: &mut Report,
    ) {
        let image = self.link.broker.metadata.image();
        for topic in topics {
            let id = image
                .topics
                .get(&topic.name)
                .map(|it| it.id)
                .unwrap_or_default();
            let Some((changes, read_at)) = self.unconfirmed.get(&id) else {
                continue;
            };
            let age_ms = requested_at.saturating_duration_since(*read_at).as_millis() as u64;
            let is_confirmed = topic.stopped().next().is_none()
                && topic.partitions.iter().all(|it| {
                    it.as_ref()
                        .and_then(|it| it.contact_ms_ago)
                        .is_some_and(|ms| ms < age_ms)
                });
            if !is_confirmed
                || self
                    .link
                    .change(MirrorChange::Configure(id, changes.clone()))
                    .await
                    .is_err()
            {
                let message = format!(
                    "the changed configs of topic {} are not copied yet",
                    topic.name
                );
                report.add(FindingKind::Pending, Some(&topic.name), message);
            } else {
                self.unconfirmed.remove(&id);
            }
        }
    }

    /// Returns the source topics that are mirrored, or can be.
    fn select<'a>(&self, layout: &'a Layout, image: &Image, report: &mut Report) -> Vec<&'a str> {
        let (mut selected, mirror) = (Vec::new(), &self.link.name);
        for (name, topic) in &layout.topics {
            let matches = self.topics.matches(name)
                && !topic.is_internal
                && ![AUDIT_TOPIC, SCHEMAS_TOPIC].contains(&name.as_str());
            let local_id = image.topics.get(name).map(|it| it.id);
            match image.mirrors.topics.get(name) {
                Some(known) if !known.phase.follows_source() && known.mirror == *mirror => {}
                Some(known) if Some(known.id) == local_id && known.mirror == *mirror => {
                    // A stopped partition freezes the topic's configs and its partition count.
                    let is_stopped = known.is_stopped();
                    selected.extend(
                        layout
                            .original(name, known.source_id)
                            .filter(|_| !is_stopped)
                            .map(|_| &**name),
                    );
                }
                _ if !matches => {}
                _ if !self.topics.selects(name) => {
                    let message =
                        format!("topic {name} is mirrored only if --topics spells out its name");
                    report.add(FindingKind::Warning, Some(name), message);
                }
                _ if topic.error_code != 0 || topic.partitions.is_empty() => {
                    report.fail(
                        Some(name),
                        problems::unavailable(format!("the source does not describe topic {name}")),
                    );
                }
                Some(known) if known.mirror != *mirror => {
                    report.fail(
                        Some(name),
                        problems::conflict(
                            format!("topic {name} belongs to mirror {}", known.mirror),
                            EXCLUDE,
                        ),
                    );
                }
                _ if local_id.is_some() => report.fail(
                    Some(name),
                    problems::conflict(
                        format!(
                            "topic {name} is not mirrored, because a local topic has that name"
                        ),
                        &format!("delete the local topic, or {EXCLUDE}"),
                    ),
                ),
                _ => selected.push(name),
            }
        }
        if selected.is_empty()
            && report.problems.is_empty()
            && image.mirrors.topics_of(mirror).next().is_none()
        {
            report.fail(
                None,
                problems::conflict(
                    format!(
                        "no source topic matches `{}`",
                        self.link.mirror.settings.topics
                    ),
                    "check the pattern, and that the mirror's principal has Read on the topics",
                ),
            );
        }
        selected
    }

    async fn create(
        &self,
        layout: &Layout,
        new: Vec<(&str, u32, Configs)>,
        report: &mut Report,
    ) -> Result<(), Problem> {
        let broker = &self.link.broker;
        let image = broker.metadata.image();
        let unlisted: Vec<_> = (new.iter())
            .filter(|(name, ..)| !image.mirrors.topics.contains_key(*name))
            .map(|(name, ..)| {
                (
                    name.to_string(),
                    Uuid::new_v4(),
                    layout.topics[*name].topic_id,
                )
            })
            .collect();
        if !unlisted.is_empty() {
            self.link
                .change(MirrorChange::Reserve(unlisted))
                .await
                .map_err(problems::local)?;
        }
        let image = broker.metadata.image();
        let topics = new.into_iter().filter_map(|(name, partitions, configs)| {
            let reserved = image.mirrors.topics.get(name);
            let reserved =
                reserved.filter(|it| it.mirror == self.link.name && it.phase.follows_source())?;
            let replication_factor = broker.config.default_replication_factor;
            let configs = configs
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)));
            Some(NewTopic {
                name: name.to_owned(),
                id: reserved.id,
                partitions: Assignment::Automatic {
                    partitions,
                    replication_factor,
                },
                configs: configs.collect(),
            })
        });
        let topics: Vec<NewTopic> = topics.collect();
        let outcomes = broker
            .metadata
            .create_each(topics.clone(), false, SUBMIT_TIMEOUT)
            .await;
        for (topic, outcome) in topics.iter().zip(outcomes) {
            if let Err(error) = outcome {
                report.fail(Some(&topic.name), refused(&topic.name, &error));
            }
        }
        Ok(())
    }

    async fn follow(&self, topic: &Topic, total: u32, changes: Configs) -> Result<(), Refusal> {
        let metadata = &self.link.broker.metadata;
        if !changes.is_empty() {
            let change = MirrorChange::Configure(topic.id, changes);
            self.link.change(change).await?;
        }
        if total as usize > topic.partitions.len() {
            let partitions = NewPartitions {
                topic: topic.id,
                total,
                assigned: None,
            };
            done_or_refusal(
                metadata
                    .create_partitions(partitions, false, SUBMIT_TIMEOUT)
                    .await,
            )?;
        }
        Ok(())
    }
}

fn refused(topic: &str, error: &Refusal) -> Problem {
    problems::local(format!("cannot create or alter topic {topic}: {error}"))
}
