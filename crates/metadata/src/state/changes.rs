//! Computes the differences between two metadata images.
//!
//! A task that follows the metadata keeps the last image that it saw and compares the next one with
//! it. Intermediate images may be skipped. Images share their unchanged parts, and the comparison
//! skips those parts, so its cost does not grow with the number of unchanged topics.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use uuid::Uuid;

use crate::state::image::{Image, Place, Placement, Topic};

/// A topic that was created, changed or deleted. A recreated topic has a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicChange<'a> {
    /// The topic in the older image; `None` if that image has no topic with this name.
    pub before: Option<&'a Arc<Topic>>,
    /// The topic in the newer image; `None` if that image has no topic with this name.
    pub now: Option<&'a Arc<Topic>>,
}

impl<'a> TopicChange<'a> {
    /// The deleted topic, even if it was recreated under the same name.
    pub fn deleted(&self) -> Option<&'a Arc<Topic>> {
        let now = self.now.map(|topic| topic.id);
        self.before.filter(|before| Some(before.id) != now)
    }
}

impl Image {
    /// The topics that differ from an older image, ordered by name. Takes time proportional to
    /// their number.
    pub fn topics_since<'a>(&'a self, before: &'a Image) -> impl Iterator<Item = TopicChange<'a>> {
        let difference = before.topics.diff(&self.topics);
        difference.map(|item| {
            let (before, now) = match item {
                DiffItem::Add(_, now) => (None, Some(now)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, before) => (Some(before), None),
            };
            TopicChange { before, now }
        })
    }

    /// The placements of the topics and coordinators that differ from an older image.
    pub(crate) fn placements_since<'a>(
        &'a self,
        before: &'a Image,
    ) -> impl Iterator<Item = PlacementsChange<'a>> {
        let coordinators = PlacementsChange {
            topic: None,
            before: &before.coordinators,
            now: &self.coordinators,
        };
        let differ = !Arc::ptr_eq(&before.coordinators, &self.coordinators);
        let topics = self.topics_since(before).map(|change| {
            let of = |topic: Option<&'a Arc<Topic>>| topic.map_or(&[][..], |it| &it.partitions);
            PlacementsChange {
                topic: change.now.map(|topic| topic.id),
                before: of(change.before),
                now: of(change.now),
            }
        });
        differ.then_some(coordinators).into_iter().chain(topics)
    }
}

/// Placements of a topic, or of the coordinators, that may have changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlacementsChange<'a> {
    /// `None` for the coordinators, and for a deleted topic.
    topic: Option<Uuid>,
    pub before: &'a [Placement],
    now: &'a [Placement],
}

impl<'a> PlacementsChange<'a> {
    /// The current placements.
    pub(crate) fn now(self) -> impl Iterator<Item = (Place, &'a Placement)> {
        let place = move |index| match self.topic {
            Some(topic) => Place::Partition { topic, index },
            None => Place::Coordinator(index),
        };
        (0..).map(place).zip(self.now)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::broker::replacement::tests::new_topic;

    fn topic(name: &str, id: u128) -> Arc<Topic> {
        Arc::new(new_topic(Uuid::from_u128(id), name, vec![]))
    }

    #[test]
    fn a_recreated_topic_is_reported_as_deleted() {
        let (one, other) = (topic("a", 1), topic("a", 2));
        let deleted = |before, now| TopicChange { before, now }.deleted().cloned();
        assert_eq!(deleted(Some(&one), None), Some(one.clone()));
        assert_eq!(deleted(Some(&one), Some(&other)), Some(one.clone()));
        assert_eq!(deleted(Some(&one), Some(&one)), None, "only altered");
        assert_eq!(deleted(None, Some(&one)), None);
    }

    proptest! {
        /// Each round creates, replaces or deletes some of 400 topics.
        #[test]
        fn applying_the_changes_yields_all_topics_even_if_images_are_skipped(
            rounds in proptest::collection::vec(
                proptest::collection::vec((0u32..400, proptest::option::of(0u128..3)), 0..60),
                1..12,
            ),
            sees in proptest::collection::vec(any::<bool>(), 12),
        ) {
            let (mut image, mut seen) = (Image::default(), Image::default());
            let mut followed: BTreeMap<String, Arc<Topic>> = BTreeMap::new();
            for (round, sees) in rounds.into_iter().zip(sees) {
                for (number, id) in round {
                    let name = format!("topic-{number}");
                    match id {
                        Some(id) => image.topics.insert(name.clone(), topic(&name, id)),
                        None => image.topics.remove(&name),
                    };
                }
                if !sees {
                    continue;
                }
                for change in image.topics_since(&seen) {
                    prop_assert_ne!(change.before, change.now);
                    if let Some(before) = change.before {
                        let known = followed.remove(&before.name);
                        prop_assert_eq!(known.as_ref(), Some(before));
                    }
                    if let Some(now) = change.now {
                        prop_assert_eq!(followed.insert(now.name.clone(), now.clone()), None);
                    }
                }
                seen = image.clone();
                prop_assert!(followed.iter().eq(image.topics.iter()));
            }
        }
    }
}
