//! Running totals over the members of a group. One batch can have a heartbeat of every member, so a
//! heartbeat that scanned the members would hold the coordinator's lock for quadratic time.

use std::collections::{BTreeMap, BTreeSet};

use super::stored::Member;

#[derive(Default, PartialEq)]
pub(super) struct MemberIndex {
    /// Number of members by subscribed pattern.
    pub patterns: BTreeMap<String, usize>,
    /// Number of members by preferred assignor.
    pub assignors: BTreeMap<String, usize>,
    /// Member ids by Streams process id.
    pub processes: BTreeMap<String, BTreeSet<String>>,
    /// Number of members with an endpoint for interactive queries.
    pub endpoints: usize,
    /// Sum of [`Member::chosen_bytes`].
    pub chosen_bytes: usize,
}

impl MemberIndex {
    pub(super) fn insert(&mut self, id: &str, member: &Member) {
        for (counts, key) in self.counts_of(member) {
            *counts.entry(key.clone()).or_default() += 1;
        }
        if let Some(client) = &member.streams {
            let threads = self.processes.entry(client.process_id.clone());
            threads.or_default().insert(id.to_owned());
            self.endpoints += usize::from(client.endpoint.is_some());
        }
        self.chosen_bytes += member.chosen_bytes();
    }

    pub(super) fn remove(&mut self, id: &str, member: &Member) {
        for (counts, key) in self.counts_of(member) {
            let count = counts.get_mut(key).expect("every member is indexed");
            *count -= 1;
            if *count == 0 {
                counts.remove(key);
            }
        }
        if let Some(client) = &member.streams {
            let threads = self.processes.get_mut(&client.process_id);
            let threads = threads.expect("every member is indexed");
            threads.remove(id);
            if threads.is_empty() {
                self.processes.remove(&client.process_id);
            }
            self.endpoints -= usize::from(client.endpoint.is_some());
        }
        self.chosen_bytes -= member.chosen_bytes();
    }

    /// The maps that count the member, each with the member's key.
    fn counts_of<'a>(
        &'a mut self,
        member: &'a Member,
    ) -> impl Iterator<Item = (&'a mut BTreeMap<String, usize>, &'a String)> {
        let pattern = Some(&member.subscription.pattern).filter(|it| !it.is_empty());
        let keys = [
            (&mut self.patterns, pattern),
            (&mut self.assignors, member.assignor.as_ref()),
        ];
        keys.into_iter()
            .filter_map(|(counts, key)| Some((counts, key?)))
    }
}
