//! Creates the source's matching topics here, and follows their partition counts and configs.

use drave_metadata::controller::planning::{Assignment, NewPartitions, NewTopic};
use drave_metadata::mirror_api::Problem;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::{Image, Topic};
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::{SUBMIT_TIMEOUT, done_or_refusal};
use uuid::Uuid;

use super::Control;
use super::configs::{self, Configs};
use crate::problems;
use crate::source::Layout;

const EXCLUDE: &str = "leave it out with `drave mirror update --exclude-topics`";

impl Control<'_> {
    /// Returns the problems of single topics.
    pub(super) async fn copy_topics(&self, layout: &Layout) -> Result<Vec<Problem>, Problem> {
        let metadata = &self.link.broker.metadata;
        let mut found = Vec::new();
        let names = self.select(layout, &metadata.image(), &mut found);
        let mut all = configs::read(&self.source, &names).await?;
        let mut new = Vec::new();
        for name in names {
            let partitions = layout.topics[name].partitions.len() as u32;
            let image = metadata.image();
            match (all.remove(name), image.topics.get(name)) {
                (Some(Ok(configs)), None) => new.push((name, partitions, configs)),
                (Some(Ok(configs)), Some(topic))
                    if image
                        .mirrors
                        .phase(name, topic.id)
                        .is_some_and(|it| it.follows_source()) =>
                {
                    let followed = self.follow(topic, partitions, configs).await;
                    found.extend(followed.err().map(|error| refused(name, &error)));
                }
                (Some(Err(problem)), _) => found.push(problem),
                _ => {}
            }
        }
        if !new.is_empty() {
            found.extend(self.create(layout, new).await?);
        }
        Ok(found)
    }

    /// Returns the source topics that are mirrored, or can be.
    fn select<'a>(
        &self,
        layout: &'a Layout,
        image: &Image,
        found: &mut Vec<Problem>,
    ) -> Vec<&'a str> {
        let (mut selected, mirror) = (Vec::new(), &self.link.name);
        for (name, topic) in &layout.topics {
            let is_excluded = self.excluded.as_ref().is_some_and(|it| it.matches(name));
            let matches = self.topics.matches(name)
                && !is_excluded
                && !topic.is_internal
                && !name.starts_with("__");
            let local_id = image.topics.get(name).map(|it| it.id);
            match image.mirrors.topics.get(name) {
                Some(known) if !known.phase.follows_source() && known.mirror == *mirror => {}
                Some(known) if Some(known.id) == local_id && known.mirror == *mirror => {
                    selected.extend(layout.original(name, known.source_id).map(|_| &**name));
                }
                _ if !matches || topic.error_code != 0 || topic.partitions.is_empty() => {}
                Some(known) if known.mirror != *mirror => {
                    found.push(problems::conflict(
                        format!("topic {name} belongs to mirror {}", known.mirror),
                        EXCLUDE,
                    ));
                }
                _ if local_id.is_some() => found.push(problems::conflict(
                    format!("topic {name} is not mirrored, because a local topic has that name"),
                    &format!("delete the local topic, or {EXCLUDE}"),
                )),
                _ => selected.push(name),
            }
        }
        if selected.is_empty()
            && found.is_empty()
            && image.mirrors.topics_of(mirror).next().is_none()
        {
            found.push(problems::conflict(
                format!(
                    "no source topic matches `{}`",
                    self.link.mirror.settings.topics
                ),
                "check the pattern, and that the mirror's principal has Read on the topics",
            ));
        }
        selected
    }

    async fn create(
        &self,
        layout: &Layout,
        new: Vec<(&str, u32, Configs)>,
    ) -> Result<Vec<Problem>, Problem> {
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
        let outcomes = topics.iter().zip(outcomes);
        Ok(outcomes
            .filter_map(|(topic, outcome)| Some(refused(&topic.name, &outcome.err()?)))
            .collect())
    }

    async fn follow(&self, topic: &Topic, total: u32, mut changes: Configs) -> Result<(), Refusal> {
        let metadata = &self.link.broker.metadata;
        changes.retain(|(name, value)| topic.configs.get(name) != value.as_ref());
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
