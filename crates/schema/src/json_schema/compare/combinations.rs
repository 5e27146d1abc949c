//! The rules for `anyOf`, `oneOf`, `not` and `if`.

use std::collections::HashSet;

use super::case::Case;
use super::{Comparison, Findings};
use crate::Error;
use crate::json_schema::graph::{Conditional, Id, Node, Types};

impl<'a> Comparison<'a> {
    /// Requires that the reader's node accepts every alternative of the writer's union.
    pub(super) fn each_alternative(&mut self, reader: Id, case: &Case<'a>, union: Id) -> Findings {
        let (Node::AnyOf(branches) | Node::OneOf(branches)) = &case.graph.nodes[union] else {
            unreachable!("a case lists only unions as unions");
        };
        self.each(branches, |this, &branch| {
            let alternative = this.cases.branch(case, Some(union), branch)?;
            this.goal(None, reader, &alternative)
        })
    }

    /// Requires that one of the reader's alternatives accepts the case, or that some alternative
    /// accepts each of the case's types.
    pub(super) fn union(&mut self, id: Id, branches: &[Id], case: &Case<'a>) -> Findings {
        let cursor = (case.side.other(), id);
        if self.any(cursor, branches, |this, &branch| this.holds(branch, case))? {
            return Ok(Vec::new());
        }
        let types = case.presumed_types;
        if case.unions.is_empty() && types.each().count() > 1 {
            return self.each(types.each(), |this, types| {
                let narrowed = this.cases.narrow(case, types)?;
                this.goal(None, id, &narrowed)
            });
        }
        let mut candidates = Vec::new();
        if self.is_explaining() && case.unions.is_empty() {
            for &branch in branches {
                let alternative = self.cases.of(case.side.other(), &[branch])?;
                if alternative.types.overlaps(types) {
                    candidates.push((self.similarity(&alternative, case)?, branch));
                }
            }
        }
        let Some(&(_, closest)) = candidates.iter().rev().max_by_key(|it| it.0) else {
            let reason = format_args!(
                "the writer allows {types}, but none of the reader's alternatives does"
            );
            return self.broken("SUM_TYPE_NARROWED", None, reason);
        };
        let mut findings = Vec::new();
        if candidates.len() > 1 {
            let reason = format_args!(
                "none of the reader's alternatives accepts every {types} that the writer allows"
            );
            findings = self.broken("COMBINED_TYPE_SUBSCHEMAS_CHANGED", None, reason)?;
        }
        findings.extend(self.goal(None, closest, case)?);
        Ok(findings)
    }

    /// Ranks the reader's alternatives for an explanation: first those that can match at all, then
    /// by the number of properties that both declare.
    fn similarity(&mut self, reader: &Case<'a>, writer: &Case<'a>) -> Result<(bool, usize), Error> {
        let (written, mut shared) = (writer.properties()?, 0);
        for name in reader.properties()?.iter().flat_map(|it| it.named.keys()) {
            self.budget.spend_on(name, written.len())?;
            shared += usize::from(written.iter().any(|it| it.named.contains_key(name)));
        }
        Ok((!self.are_disjoint(writer, reader)?, shared))
    }

    /// Whether the writer has an `anyOf`, and the reader a `oneOf` whose alternatives can overlap.
    pub(super) fn makes_any_of_exclusive(
        &mut self,
        id: Id,
        case: &Case<'a>,
    ) -> Result<bool, Error> {
        let Node::OneOf(branches) = &self.reader(case).nodes[id] else {
            return Ok(false);
        };
        let is_any_of = |&id: &Id| matches!(&case.graph.nodes[id], Node::AnyOf(it) if it.len() > 1);
        if case.unions.is_empty() || !case.unions.iter().all(is_any_of) {
            return Ok(false);
        }
        let mut seen = Types::NONE;
        for &branch in branches {
            let types = self.cases.of(case.side.other(), &[branch])?.types;
            if types.overlaps(seen) {
                return Ok(true);
            }
            seen = seen | types;
        }
        Ok(false)
    }

    /// Requires that the writer excludes everything that the reader excludes.
    pub(super) fn not(&mut self, reader: Id, case: &Case<'a>) -> Findings {
        let excluded = self.cases.of(case.side.other(), &[reader])?;
        let writers = case.facts(select!(Node::Not(it) => *it))?;
        for writer in writers {
            if self.holds(writer, &excluded)? {
                return Ok(Vec::new());
            }
        }
        if self.are_disjoint(case, &excluded)? {
            return Ok(Vec::new());
        }
        let reason = format_args!("the reader's `not` excludes values that the writer allows");
        self.broken("NOT_TYPE_EXTENDED", None, reason)
    }

    /// Requires a conditional of the writer with the same condition, unless the facts suffice.
    pub(super) fn conditional(&mut self, reader: &Conditional, case: &Case<'a>) -> Findings {
        let condition = self.cases.of(case.side.other(), &[reader.condition])?;
        let writers = case.facts(select!(Node::Conditional(it) => it))?;
        let mut closest = None;
        // Node ids count up from 0, so these cursors count down.
        let cursor = (case.side, usize::MAX - case.id);
        let is_matched = self.any(cursor, &writers, |this, writer| {
            let written = this.cases.of(case.side, &[writer.condition])?;
            if !this.holds(reader.condition, &written)?
                || !this.holds(writer.condition, &condition)?
            {
                return Ok(false);
            }
            let pairs = [
                (reader.then, writer.then),
                (reader.otherwise, writer.otherwise),
            ];
            let findings = this.each(pairs, |this, (reader, writer)| {
                let alone = this.cases.of(case.side, &[writer])?;
                if this.holds(reader, &alone)? {
                    return Ok(Vec::new());
                }
                let branch = this.cases.branch(case, None, writer)?;
                this.goal(None, reader, &branch)
            })?;
            Ok(closest.insert(findings).is_empty())
        })?;
        if is_matched
            || (self.are_disjoint(case, &condition)? || self.holds(reader.then, case)?)
                && (self.holds(reader.otherwise, case)? || self.holds(reader.condition, case)?)
        {
            return Ok(Vec::new());
        }
        let reason =
            format_args!("the reader's `if` adds constraints that the writer does not have");
        closest.map_or_else(|| self.broken("CONDITIONAL_CHANGED", None, reason), Ok)
    }

    /// Whether types, listed values or a required property show that no value is in both cases.
    fn are_disjoint(&mut self, writer: &Case<'a>, other: &Case<'a>) -> Result<bool, Error> {
        if writer.presumed_types & other.types != Types::OBJECT {
            return have_disjoint_values(writer, other);
        }
        let models = (writer.properties()?, other.properties()?);
        for case in [writer, other] {
            for name in case
                .facts(select!(Node::Required(it) => &it.names))?
                .into_iter()
                .flatten()
            {
                self.budget.spend(1)?;
                let written = self.property(writer, &models.0, name)?;
                if have_disjoint_values(&written, &*self.property(other, &models.1, name)?)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn have_disjoint_values(writer: &Case, other: &Case) -> Result<bool, Error> {
    if !writer.presumed_types.overlaps(other.types) {
        return Ok(true);
    }
    let (Some(written), Some(others)) = (writer.values()?, other.values()?) else {
        return Ok(false);
    };
    let others: HashSet<&str> = others.iter().map(|it| it.0).collect();
    Ok(!written.iter().any(|it| others.contains(it.0)))
}
