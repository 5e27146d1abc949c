//! The members of a JSON object, in their order.
//!
//! Most objects have few members. A list of them needs no hashing, and a third of the memory of a
//! hash table.

use indexmap::IndexMap;

use crate::heap::Heap;

/// The number of members up to which a search compares all keys.
pub(super) const LISTED_MAX: usize = 16;

/// A repeated key keeps its first position and its last value.
#[derive(Clone, Debug)]
pub struct Members<V>(Storage<V>);

#[derive(Clone, Debug)]
enum Storage<V> {
    List(Vec<(String, V)>),
    Table(Box<IndexMap<String, V>>),
}

impl<V> Members<V> {
    pub(crate) fn new() -> Self {
        Members(Storage::List(Vec::new()))
    }

    pub(super) fn insert(&mut self, key: String, value: V) {
        match &mut self.0 {
            Storage::Table(table) => _ = table.insert(key, value),
            Storage::List(list) => match list.iter().position(|it| it.0 == key) {
                Some(index) => list[index].1 = value,
                None if list.len() < LISTED_MAX => list.push((key, value)),
                None => {
                    let table = list.drain(..).chain([(key, value)]).collect();
                    self.0 = Storage::Table(Box::new(table));
                }
            },
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        match &mut self.0 {
            Storage::List(list) => list.retain(|it| it.0 != key),
            Storage::Table(table) => _ = table.shift_remove(key),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        match &self.0 {
            Storage::List(list) => list.iter().find(|it| it.0 == key).map(|it| &it.1),
            Storage::Table(table) => table.get(key),
        }
    }

    pub(crate) fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Storage::List(list) => list.len(),
            Storage::Table(table) => table.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Panics if there is no member at `index`.
    pub(crate) fn at(&self, index: usize) -> (&String, &V) {
        match &self.0 {
            Storage::List(list) => (&list[index].0, &list[index].1),
            Storage::Table(table) => table.get_index(index).expect("a valid index"),
        }
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &V)> {
        (0..self.len()).map(|index| self.at(index))
    }

    /// The keys, in their order.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.iter().map(|it| it.0)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|it| it.1)
    }

    pub(crate) fn update_values(&mut self, update: fn(&mut V)) {
        match &mut self.0 {
            Storage::List(list) => list.iter_mut().map(|it| &mut it.1).for_each(update),
            Storage::Table(table) => table.values_mut().for_each(update),
        }
    }

    pub(super) fn sort_keys(&mut self) {
        match &mut self.0 {
            Storage::List(list) => list.sort_unstable_by(|a, b| a.0.cmp(&b.0)),
            Storage::Table(table) => table.sort_keys(),
        }
    }

    pub(super) fn shrink_list(&mut self) {
        if let Storage::List(list) = &mut self.0 {
            list.shrink_to_fit();
        }
    }
}

impl<V> FromIterator<(String, V)> for Members<V> {
    fn from_iter<I: IntoIterator<Item = (String, V)>>(entries: I) -> Self {
        let mut members = Members::new();
        for (key, value) in entries {
            members.insert(key, value);
        }
        members.shrink_list();
        members
    }
}

/// Ignores the order.
impl<V: PartialEq> PartialEq for Members<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(key, it)| other.get(key) == Some(it))
    }
}

impl<V: Eq> Eq for Members<V> {}

impl<V: Heap> Heap for Members<V> {
    fn heap_bytes(&self) -> usize {
        match &self.0 {
            Storage::List(list) => list.heap_bytes(),
            Storage::Table(table) => table.heap_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_keeps_its_first_position_and_its_last_value_at_every_size() {
        for count in 1..2 * LISTED_MAX {
            let entries = (0..2 * count).map(|it| ((it % count).to_string(), it));
            let mut members: Members<usize> = entries.clone().collect();
            let mut expected: IndexMap<String, usize> = entries.collect();
            assert!(members.iter().eq(&expected));
            members.sort_keys();
            members.remove("0");
            expected.sort_keys();
            expected.shift_remove("0");
            assert!(members.iter().eq(&expected));
            assert_eq!(members, expected.into_iter().rev().collect());
        }
    }
}
