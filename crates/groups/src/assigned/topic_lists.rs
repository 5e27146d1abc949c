//! Lists of subscribed topics. Most members of a group have the same list, and share one copy.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Sorted topic names, persisted as a plain list. Copies compare in constant time.
#[derive(Clone, Debug, Default, Eq, Serialize, Deserialize)]
#[serde(from = "Arc<[String]>", into = "Arc<[String]>")]
pub struct TopicList {
    names: Arc<[String]>,
    bytes: usize,
}

impl TopicList {
    /// Sorts the names and drops duplicates.
    pub(crate) fn new(mut names: Vec<String>) -> TopicList {
        names.sort();
        names.dedup();
        Arc::<[String]>::from(names).into()
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.binary_search_by(|name| name.as_str().cmp(topic))
            .is_ok()
    }

    /// Estimated memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl From<Arc<[String]>> for TopicList {
    fn from(names: Arc<[String]>) -> TopicList {
        let bytes = size_of_val(&*names) + names.iter().map(String::len).sum::<usize>();
        TopicList { names, bytes }
    }
}

impl From<TopicList> for Arc<[String]> {
    fn from(list: TopicList) -> Arc<[String]> {
        list.names
    }
}

impl Deref for TopicList {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.names
    }
}

impl Ord for TopicList {
    fn cmp(&self, other: &TopicList) -> Ordering {
        if Arc::ptr_eq(&self.names, &other.names) {
            return Ordering::Equal;
        }
        (self.bytes, &self.names).cmp(&(other.bytes, &other.names))
    }
}

impl PartialOrd for TopicList {
    fn partial_cmp(&self, other: &TopicList) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for TopicList {
    fn eq(&self, other: &TopicList) -> bool {
        self.cmp(other).is_eq()
    }
}

/// The distinct lists of a group, each with its number of subscribers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TopicLists {
    subscribers: BTreeMap<TopicList, usize>,
    bytes: usize,
}

impl TopicLists {
    /// Counts a subscriber, and replaces its list with the shared copy.
    pub(crate) fn add(&mut self, list: &mut TopicList) {
        match self.subscribers.get_key_value(list) {
            Some((shared, _)) => *list = shared.clone(),
            None => self.bytes += list.bytes,
        }
        *self.subscribers.entry(list.clone()).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, list: &TopicList) {
        let count = self.subscribers.get_mut(list);
        let count = count.expect("the list of every member is counted");
        *count -= 1;
        if *count == 0 {
            self.subscribers.remove(list);
            self.bytes -= list.bytes;
        }
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.subscribers.keys().any(|list| list.has(topic))
    }

    /// Estimated memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimated memory after one member has changed its list.
    pub(crate) fn bytes_after(&self, before: &TopicList, after: &TopicList) -> usize {
        let is_dropped = before != after && self.subscribers.get(before) == Some(&1);
        let is_added = !self.subscribers.contains_key(after);
        self.bytes + usize::from(is_added) * after.bytes - usize::from(is_dropped) * before.bytes
    }
}
