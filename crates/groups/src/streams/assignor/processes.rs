//! Groups the members into processes, and the processes into zones.
//!
//! The members of a process are its threads, and share its state directory. A zone consists of the
//! processes that agree in each rack-aware tag, so that a search can skip all of them at once. Rare
//! values, such as host names, count as equal, because they would result in too many zones.

use std::collections::BTreeMap;

use super::Work;

/// A value is rare if its tag has more values than this, and if less than one in this many
/// processes has the value.
const COMMON_VALUES_MAX: usize = 16;

pub(super) struct Processes {
    /// The process of each member.
    pub of_member: Vec<usize>,
    /// The zone of each process.
    pub zones: Vec<usize>,
    pub zone_count: usize,
    /// Each process's value of each tag, as a number.
    values: Vec<Vec<Option<usize>>>,
    /// The number of distinct values of each tag.
    value_counts: Vec<usize>,
    /// For each tag, whether each of its values is rare.
    rare: Vec<Vec<bool>>,
}

/// Numbers keys in the order of their first appearance.
fn number<K: Ord>(known: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = known.len();
    *known.entry(key).or_insert(next)
}

impl Processes {
    pub(super) fn of(work: &Work<'_>) -> Processes {
        let mut known_processes = BTreeMap::new();
        let mut known_values = vec![BTreeMap::new(); work.tags.len()];
        let (mut of_member, mut values) = (Vec::new(), Vec::<Vec<_>>::new());
        for client in work.members.iter().map(|it| it.client) {
            let process = number(&mut known_processes, &client.process_id);
            of_member.push(process);
            if process == values.len() {
                let tags = work.tags.iter().zip(&mut known_values);
                let own = tags.map(|(tag, known)| Some(number(known, client.tags.get(*tag)?)));
                values.push(own.collect());
            }
        }
        let value_counts: Vec<usize> = known_values.iter().map(BTreeMap::len).collect();
        let rare = value_counts.iter().enumerate().map(|(tag, count)| {
            let mut uses = vec![0; *count];
            values
                .iter()
                .filter_map(|it| it[tag])
                .for_each(|it| uses[it] += 1);
            let is_rare =
                |uses| *count > COMMON_VALUES_MAX && uses * COMMON_VALUES_MAX < values.len();
            uses.into_iter().map(is_rare).collect()
        });
        let rare: Vec<Vec<bool>> = rare.collect();
        let mut known_zones = BTreeMap::new();
        let zones = values.iter().map(|values| {
            let tags = values.iter().zip(&rare);
            let common = tags.map(|(value, rare)| value.map(|it| (!rare[it]).then_some(it)));
            number(&mut known_zones, Vec::from_iter(common))
        });
        Processes {
            of_member,
            zones: zones.collect(),
            zone_count: known_zones.len(),
            values,
            value_counts,
            rare,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.zones.len()
    }

    /// Whether `member` runs in another process than each of `others`.
    pub(super) fn is_apart(&self, member: usize, others: &[usize]) -> bool {
        let process = self.of_member[member];
        others.iter().all(|it| self.of_member[*it] != process)
    }

    /// The number of tags for which `member` has a value that none of `others` has.
    pub(super) fn diversity(&self, member: usize, others: &[usize]) -> usize {
        let tags = 0..self.value_counts.len();
        tags.filter(|tag| self.is_new(*tag, member, others)).count()
    }

    /// An upper bound of any member's [`Processes::diversity`].
    pub(super) fn diversity_max(&self, others: &[usize]) -> usize {
        let tags = self.value_counts.iter().enumerate();
        let with_unused_values = tags.filter(|(tag, count)| {
            let used =
                (0..others.len()).filter(|at| self.is_new(*tag, others[*at], &others[..*at]));
            used.count() < **count
        });
        with_unused_values.count()
    }

    /// An upper bound of the diversity of the members in the zone of `member`.
    pub(super) fn zone_diversity_max(&self, member: usize, others: &[usize]) -> usize {
        let is_rare = |tag: usize| self.value(tag, member).is_some_and(|it| self.rare[tag][it]);
        let tags = 0..self.value_counts.len();
        tags.filter(|tag| is_rare(*tag) || self.is_new(*tag, member, others))
            .count()
    }

    fn value(&self, tag: usize, member: usize) -> Option<usize> {
        self.values[self.of_member[member]][tag]
    }

    fn is_new(&self, tag: usize, member: usize, others: &[usize]) -> bool {
        let value = self.value(tag, member);
        value.is_some() && others.iter().all(|it| self.value(tag, *it) != value)
    }
}
