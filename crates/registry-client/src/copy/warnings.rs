//! Collects warnings about the differences that remain after a copy, one for each kind.

use std::collections::BTreeMap;
use std::fmt::Display;

/// The number of cases that a message names.
pub(super) const EXAMPLES_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Warnings {
    /// The number of cases of each kind, and the first ones.
    kinds: BTreeMap<&'static str, (usize, Vec<String>)>,
    /// Whether the target lacks a part of the source.
    pub(super) has_omissions: bool,
}

impl Warnings {
    /// Adds a difference that makes the copy incomplete.
    pub(super) fn add_omission(&mut self, kind: &'static str, case: impl Display) {
        self.has_omissions = true;
        self.add(kind, case);
    }

    pub(super) fn add(&mut self, kind: &'static str, case: impl Display) {
        let (count, examples) = self.kinds.entry(kind).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(case.to_string());
        }
    }

    pub(super) fn into_sentences(self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (kind, (count, mut examples)) in self.kinds {
            if count > examples.len() {
                examples.push(format!("and {} more", count - examples.len()));
            }
            sentences.push(format!("{kind}: {}", examples.join(", ")));
        }
        sentences
    }
}
