//! The outcome of a pass of the controller.

use std::collections::BTreeMap;

use drave_api::mirror::{Finding, FindingKind, Problem};

use super::readiness::{self, Bounds};
use crate::TopicPartition;

pub(super) type SourceBounds = BTreeMap<TopicPartition, Result<Bounds, Problem>>;

#[derive(Default)]
pub(super) struct Report {
    pub problems: Vec<Problem>,
    pub findings: Vec<Finding>,
    pub bounds: SourceBounds,
    /// The offset at which each group resumes.
    pub positions: BTreeMap<TopicPartition, Vec<(String, i64)>>,
}

impl Report {
    pub(super) fn fail(&mut self, topic: Option<&str>, problem: Problem) {
        self.findings.push(readiness::of_problem(topic, &problem));
        self.problems.push(problem);
    }

    pub(super) fn add(
        &mut self,
        kind: FindingKind,
        topic: Option<&str>,
        message: impl Into<String>,
    ) {
        self.findings.push(readiness::finding(kind, topic, message));
    }
}
