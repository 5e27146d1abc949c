//! Collects warnings about the differences that remain after a copy, one for each kind.

use std::collections::BTreeMap;
use std::fmt::Display;

/// The number of cases that a message names.
pub(super) const EXAMPLES_MAX: usize = 5;

/// The number of cases of each kind, and the first ones.
#[derive(Default)]
pub(super) struct Warnings(BTreeMap<&'static str, (usize, Vec<String>)>);

impl Warnings {
    pub(super) fn add(&mut self, kind: &'static str, case: impl Display) {
        let (count, examples) = self.0.entry(kind).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(case.to_string());
        }
    }

    pub(super) fn into_sentences(self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (kind, (count, mut examples)) in self.0 {
            if count > examples.len() {
                examples.push(format!("and {} more", count - examples.len()));
            }
            sentences.push(format!("{kind}: {}", examples.join(", ")));
        }
        sentences
    }
}
