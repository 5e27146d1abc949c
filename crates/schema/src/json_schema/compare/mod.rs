//! Decides whether a reader accepts every value that a writer allows.
//!
//! A goal asks whether a node of the reader accepts a `case`, which is what the writer guarantees
//! about a value. Each constraint of the reader must follow from the writer's facts, or else from
//! each alternative of one of the writer's unions. What cannot be shown this way is incompatible.
//!
//! Goals depend on each other in cycles. Each is assumed to hold until it is refuted, and a
//! refutation reopens the goals that relied on it. A goal is refuted at most once. A second pass
//! follows the refuted goals from the root and collects the reasons.
//!
//! For the same verdicts as Confluent's registry, some changes pass although a value could fail:
//!
//! - A newly required property has a `default`, or is missing from the `properties` beside it.
//! - A writer without `type` gains the type that its keywords are meant for.
//! - An alternative of `oneOf` overlaps another.
//! - A new pattern in `patternProperties` overlaps another.

/// A closure that picks one kind of node.
macro_rules! select {
    ($pattern:pat => $result:expr) => {
        |node| match node {
            $pattern => Some($result),
            _ => None,
        }
    };
}

mod case;
mod combinations;
mod members;
mod scalars;

use std::collections::{HashMap, HashSet, VecDeque};
use std::{fmt, iter, mem};

use indexmap::IndexMap;

use self::case::{Case, Cases, Side};
use super::graph::{Graph, Id, Node, Types};
use super::text::{path, shorten};
use super::validate::is_valid;
use crate::budget::Budget;
use crate::limits::INCOMPATIBILITIES_MAX;
use crate::{Error, Incompatibility};

/// Goals that are nested more deeply wait in a queue.
const DEPTH_MAX: usize = 24;
/// The steps that pay for the memory of a goal or a reason.
const GOAL_STEPS: usize = 16;
const STEPS_PER_NODE: usize = 32;
/// Limits the memory of a comparison.
const EXTRA_STEPS_MAX: usize = 32_000_000;

pub(super) fn compare(reader: &Graph, writer: &Graph) -> Result<Vec<Incompatibility>, Error> {
    let steps = STEPS_PER_NODE * (reader.nodes.len() + writer.nodes.len());
    let budget = Budget::json_schema("comparing the schemas", steps.min(EXTRA_STEPS_MAX));
    let mut comparison = Comparison {
        budget: &budget,
        cases: Cases::new(reader, writer, &budget),
        goals: IndexMap::new(),
        queue: VecDeque::new(),
        current: None,
        depth: 0,
        cursors: HashMap::new(),
    };
    let case = comparison.cases.of(Side::Writer, &[writer.root])?;
    comparison.holds(reader.root, &case)?;
    comparison.settle()?;
    if comparison.holds(reader.root, &case)? {
        return Ok(Vec::new());
    }
    // The result is final, even if the budget runs out before all reasons are collected.
    let mut found = Vec::new();
    let is_complete = comparison
        .explain((reader.root, case.id), &mut found)
        .is_ok();
    debug_assert!(
        !is_complete || !found.is_empty(),
        "a refuted goal has a reason"
    );
    if found.is_empty() {
        found.push(Incompatibility {
            kind: "TYPE_CHANGED",
            path: "/".to_owned(),
            reason: "the reader differs from the writer in too many ways to list".to_owned(),
        });
    }
    Ok(found)
}

/// A node of the reader, and the id of a case of the writer.
type Goal = (Id, usize);

#[derive(Default)]
struct Verdict {
    is_refuted: bool,
    is_queued: bool,
    /// The indexes of the goals that have assumed this one to hold.
    dependents: Vec<usize>,
}

/// Why a goal is refuted.
struct Finding {
    /// The property or item, if the finding is not about the value itself.
    segment: Option<String>,
    cause: Cause,
}

enum Cause {
    Rule { kind: &'static str, reason: String },
    Goal(Goal),
}

/// Empty if the reader accepts the case.
type Findings = Result<Vec<Finding>, Error>;

struct Comparison<'a> {
    budget: &'a Budget,
    cases: Cases<'a>,
    goals: IndexMap<Goal, Verdict>,
    /// The indexes of the goals to evaluate.
    queue: VecDeque<usize>,
    /// The goal that is being evaluated. `None` in the second pass.
    current: Option<usize>,
    depth: usize,
    /// Where the last search in a list has succeeded.
    cursors: HashMap<(Side, usize), usize>,
}

impl<'a> Comparison<'a> {
    /// Whether the goal has not been refuted so far.
    fn holds(&mut self, id: Id, case: &Case<'a>) -> Result<bool, Error> {
        self.budget.spend(2)?;
        let known = self.goals.len();
        let entry = self.goals.entry((id, case.id));
        let index = entry.index();
        entry.or_default();
        if index == known {
            self.budget.spend(GOAL_STEPS)?;
            if self.depth < DEPTH_MAX {
                self.evaluate(index)?;
            } else {
                self.enqueue(index);
            }
        }
        let verdict = &mut self.goals[index];
        if !verdict.is_refuted && verdict.dependents.last() != self.current.as_ref() {
            verdict.dependents.extend(self.current);
        }
        Ok(!verdict.is_refuted)
    }

    fn enqueue(&mut self, index: usize) {
        if !mem::replace(&mut self.goals[index].is_queued, true) {
            self.queue.push_back(index);
        }
    }

    fn settle(&mut self) -> Result<(), Error> {
        while let Some(index) = self.queue.pop_front() {
            self.goals[index].is_queued = false;
            if !self.goals[index].is_refuted {
                self.evaluate(index)?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, index: usize) -> Result<(), Error> {
        let (&goal, _) = self
            .goals
            .get_index(index)
            .expect("goals are never removed");
        let outer = self.current.replace(index);
        self.depth += 1;
        let findings = self.check(goal)?;
        self.depth -= 1;
        self.current = outer;
        if !findings.is_empty() {
            self.goals[index].is_refuted = true;
            for dependent in mem::take(&mut self.goals[index].dependents) {
                self.enqueue(dependent);
            }
        }
        Ok(())
    }

    /// Lists the reasons, each at the shortest path that leads to it.
    fn explain(&mut self, root: Goal, found: &mut Vec<Incompatibility>) -> Result<(), Error> {
        // A path is the index of its last segment, which links to its parent.
        let mut segments: Vec<(Option<usize>, String)> = Vec::new();
        let (mut next, mut seen) = (VecDeque::from([(root, None)]), HashSet::from([root]));
        while let Some((goal, parent)) = next.pop_front() {
            let mut findings = self.check(goal)?;
            // The first pass stops at the first finding, so the second pass can encounter new
            // goals.
            while !self.queue.is_empty() {
                self.settle()?;
                findings = self.check(goal)?;
            }
            for Finding { segment, cause } in findings {
                let at = segment.map_or(parent, |segment| {
                    segments.push((parent, segment));
                    Some(segments.len() - 1)
                });
                match cause {
                    Cause::Goal(goal) => next.extend(seen.insert(goal).then_some((goal, at))),
                    Cause::Rule { kind, reason } => {
                        let chain = iter::successors(at, |&at| segments[at].0);
                        let path = path(chain.map(|at| &segments[at].1));
                        self.budget.spend_on(&path, GOAL_STEPS)?;
                        let incompatibility = Incompatibility { kind, path, reason };
                        if !found.contains(&incompatibility) {
                            found.push(incompatibility);
                        }
                        if found.len() == INCOMPATIBILITIES_MAX {
                            return Ok(());
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn check(&mut self, (id, case): Goal) -> Findings {
        let case = &self.cases.get(case);
        let graph = self.reader(case);
        let Node::All(parts) = &graph.nodes[id] else {
            return self.constraint(id, case);
        };
        self.each(parts, |this, &part| match graph.nodes[part] {
            Node::All(_) => this.goal(None, part, case),
            _ => this.constraint(part, case),
        })
    }

    fn constraint(&mut self, id: Id, case: &Case<'a>) -> Findings {
        if !self.reader(case).nodes[id]
            .applies_to()
            .overlaps(case.types)
        {
            return Ok(Vec::new());
        }
        let is_exclusive = self.makes_any_of_exclusive(id, case)?;
        let is_union = matches!(self.reader(case).nodes[id], Node::AnyOf(_) | Node::OneOf(_));
        // Choosing an alternative of the only union loses no fact, and is linear. Trying each of
        // the reader's alternatives on the whole union would be quadratic.
        if let [union] = case.unions[..]
            && is_union
            && !is_exclusive
        {
            return self.each_alternative(id, case, union);
        }
        let direct = self.follows_from_facts(id, case)?;
        if direct.is_empty() || self.accepts_each_value(id, case)? {
            return Ok(Vec::new());
        }
        if is_exclusive {
            let reason = format_args!(
                "a value of the writer's anyOf can match several alternatives of the reader's oneOf"
            );
            return self.broken("COMBINED_TYPE_CHANGED", None, reason);
        }
        let mut first = None;
        for &union in &case.unions {
            self.budget.spend(1)?;
            let findings = self.each_alternative(id, case, union)?;
            if findings.is_empty() {
                return Ok(findings);
            }
            first.get_or_insert(findings);
        }
        Ok(first.unwrap_or(direct))
    }

    fn follows_from_facts(&mut self, id: Id, case: &Case<'a>) -> Findings {
        let node = &self.reader(case).nodes[id];
        match node {
            Node::All(_) => self.goal(None, id, case),
            Node::AnyOf(branches) | Node::OneOf(branches) => self.union(id, branches, case),
            Node::Not(schema) => self.not(*schema, case),
            Node::Conditional(conditional) => self.conditional(conditional, case),
            Node::Types(types) => self.types(*types, case),
            Node::Values(values) => self.values(values, case),
            Node::Bound(bound) => self.bound(bound, case),
            Node::MultipleOf(divisor) => self.multiple_of(divisor, case),
            Node::Pattern(pattern) => self.pattern(pattern, case),
            Node::UniqueItems => self.unique_items(case),
            Node::Unresolved(target) => self.unresolved(target, case),
            Node::Required(required) => self.required(required, case),
            Node::PropertyNames(schema) => self.property_names(*schema, case),
            Node::Dependencies(dependencies) => self.dependencies(dependencies, case),
            Node::Contains(contains) => self.contains(contains, case),
            Node::UnusedAdditionalItems(schema) => self.unused_additional_items(*schema, case),
            Node::Properties(_) | Node::Items(_) | Node::Unevaluated(_) => {
                match node.applies_to() {
                    Types::OBJECT => self.properties(node, case),
                    _ => self.items(node, case),
                }
            }
        }
    }

    /// Whether the writer lists its values, and all are valid.
    fn accepts_each_value(&self, id: Id, case: &Case<'a>) -> Result<bool, Error> {
        let graph = self.reader(case);
        // This keyword has no meaning without the rest of its schema.
        if matches!(graph.nodes[id], Node::Unevaluated(_)) {
            return Ok(false);
        }
        let Some(values) = case.values()? else {
            return Ok(false);
        };
        for (_, value) in values {
            if !unless_unsupported(is_valid(graph, id, value, self.budget))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The graph that reads a case.
    fn reader(&self, case: &Case) -> &'a Graph {
        self.cases.graph(case.side.other())
    }

    fn is_explaining(&self) -> bool {
        self.current.is_none()
    }

    /// Checks all items of a list. The first pass needs only the first finding.
    fn each<T>(
        &mut self,
        list: impl IntoIterator<Item = T>,
        mut check: impl FnMut(&mut Self, T) -> Findings,
    ) -> Findings {
        let wanted = if self.is_explaining() {
            INCOMPATIBILITIES_MAX
        } else {
            1
        };
        let mut findings = Vec::new();
        for item in list {
            self.budget.spend(1)?;
            findings.extend(check(self, item)?);
            if findings.len() >= wanted {
                break;
            }
        }
        Ok(findings)
    }

    /// Searches a list outwards from its last match. Versions of a schema mostly keep their order,
    /// so matching two long lists takes linear time.
    fn any<T>(
        &mut self,
        cursor: (Side, usize),
        list: &[T],
        mut test: impl FnMut(&mut Self, &T) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let start = self.cursors.get(&cursor).copied().unwrap_or(0);
        for step in 0..list.len() {
            let offset = if step % 2 == 1 {
                step.div_ceil(2)
            } else {
                list.len() - step / 2
            };
            let index = (start + offset) % list.len();
            if test(self, &list[index])? {
                self.cursors.insert(cursor, index);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Requires another goal.
    fn goal(&mut self, segment: Option<&str>, id: Id, case: &Case<'a>) -> Findings {
        if self.holds(id, case)? {
            return Ok(Vec::new());
        }
        let (segment, cause) = (segment.map(shorten), Cause::Goal((id, case.id)));
        Ok(vec![Finding { segment, cause }])
    }

    /// Reports a broken rule. Only the second pass writes the reason.
    fn broken(
        &self,
        kind: &'static str,
        segment: Option<&str>,
        reason: fmt::Arguments,
    ) -> Findings {
        let mut text = String::new();
        if self.is_explaining() {
            text = reason.to_string();
            self.budget.spend_on(&text, GOAL_STEPS)?;
        }
        let cause = Cause::Rule { kind, reason: text };
        Ok(vec![Finding {
            segment: segment.map(shorten),
            cause,
        }])
    }
}

/// An unsupported pattern or an unknown `$ref` matches nothing, instead of ending the comparison.
fn unless_unsupported(matches: Result<bool, Error>) -> Result<bool, Error> {
    match matches {
        Err(Error::Invalid(_)) => Ok(false),
        other => other,
    }
}
