//! The rules for constraints that have no subschema.

use std::cmp::Ordering;

use super::case::Case;
use super::{Comparison, Findings};
use crate::decimal::Decimal;
use crate::json_schema::graph::{Bound, Node, Types, Values};
use crate::json_schema::text::{quote, shorten};

impl<'a> Comparison<'a> {
    pub(super) fn types(&self, reader: Types, case: &Case<'a>) -> Findings {
        let writer = case.presumed_types;
        if writer.without(reader) == Types::NONE {
            return Ok(Vec::new());
        }
        let kind = if writer.overlaps(reader) {
            "TYPE_NARROWED"
        } else {
            "TYPE_CHANGED"
        };
        self.broken(
            kind,
            None,
            format_args!("the writer allows {writer}, but the reader accepts {reader}"),
        )
    }

    pub(super) fn values(&self, reader: &Values, case: &Case<'a>) -> Findings {
        let Some(writer) = case.values()? else {
            let reason =
                format_args!("the reader accepts only listed values, but the writer lists none");
            return self.broken("TYPE_NARROWED", None, reason);
        };
        let is_accepted = |key: &&str| reader.members.contains_key(*key);
        let mut missing = writer.iter().map(|it| it.0).filter(|it| !is_accepted(it));
        let Some(first) = missing.next() else {
            return Ok(Vec::new());
        };
        let (first, others) = (shorten(first), missing.count());
        let has_new_values = reader.members.len() + 1 + others > writer.len();
        let kind = if has_new_values {
            "ENUM_ARRAY_CHANGED"
        } else {
            "ENUM_ARRAY_NARROWED"
        };
        let others = if others > 0 {
            format!(" and {others} more")
        } else {
            String::new()
        };
        self.broken(
            kind,
            None,
            format_args!("the reader lacks the writer's value {first}{others}"),
        )
    }

    pub(super) fn bound(&self, reader: &Bound, case: &Case<'a>) -> Findings {
        let keyword = reader.keyword;
        let is_size = keyword.of != Types::NUMBER;
        if is_size && !keyword.is_upper && reader.limit.sign() != Ordering::Greater {
            return Ok(Vec::new());
        }
        let mut writers = case.facts(select!(Node::Bound(it) => it))?;
        writers.retain(|it| (it.keyword.of, it.keyword.is_upper) == (keyword.of, keyword.is_upper));
        self.budget
            .spend_on(reader.limit.digits(), 1 + writers.len())?;
        for writer in &writers {
            self.budget.spend_on(writer.limit.digits(), 1)?;
        }
        let implies = |writer: &&Bound| {
            reader.admits(&writer.limit)
                || writer.keyword.is_exclusive && writer.limit == reader.limit
        };
        if writers.iter().any(implies) {
            return Ok(Vec::new());
        }
        let reader = shorten(&reader.to_string());
        match writers.first().map(|it| shorten(&it.to_string())) {
            Some(writer) => self.broken(
                keyword.tightened,
                None,
                format_args!("the reader has {reader}, but the writer has {writer}"),
            ),
            None => self.broken(
                keyword.added,
                None,
                format_args!("the reader has {reader}, but the writer has no such limit"),
            ),
        }
    }

    pub(super) fn multiple_of(&self, reader: &Decimal, case: &Case<'a>) -> Findings {
        let writers = case.facts(select!(Node::MultipleOf(it) => it))?;
        self.budget.spend_on(reader.digits(), 8)?;
        for writer in &writers {
            self.budget.spend_on(writer.digits(), 8)?;
            if writer.is_multiple_of(reader)? {
                return Ok(Vec::new());
            }
        }
        let is_expanded = writers
            .first()
            .is_some_and(|it| reader.is_multiple_of(it) == Ok(true));
        let reader = shorten(&reader.to_string());
        let Some(writer) = writers.first().map(|it| shorten(&it.to_string())) else {
            let reason =
                format_args!("the reader has multipleOf {reader}, but the writer has none");
            return self.broken("MULTIPLE_OF_ADDED", None, reason);
        };
        let kind = if is_expanded {
            "MULTIPLE_OF_EXPANDED"
        } else {
            "MULTIPLE_OF_CHANGED"
        };
        self.broken(
            kind,
            None,
            format_args!("the reader's multipleOf {reader} does not divide the writer's {writer}"),
        )
    }

    pub(super) fn pattern(&self, reader: &str, case: &Case<'a>) -> Findings {
        let writers = case.facts(select!(Node::Pattern(it) => it.as_str()))?;
        self.budget.spend_on(reader, writers.len())?;
        if writers.contains(&reader) {
            return Ok(Vec::new());
        }
        let (kind, writer) = match writers.first() {
            Some(writer) => ("PATTERN_CHANGED", quote(writer)),
            None => ("PATTERN_ADDED", "none".to_owned()),
        };
        let reader = quote(reader);
        self.broken(
            kind,
            None,
            format_args!("the reader has the pattern {reader}, but the writer has {writer}"),
        )
    }

    pub(super) fn unique_items(&self, case: &Case<'a>) -> Findings {
        if !case.facts(select!(Node::UniqueItems => ()))?.is_empty() {
            return Ok(Vec::new());
        }
        let reason = format_args!("the reader requires unique items, but the writer does not");
        self.broken("UNIQUE_ITEMS_ADDED", None, reason)
    }

    pub(super) fn unresolved(&self, reader: &str, case: &Case<'a>) -> Findings {
        let writers = case.facts(select!(Node::Unresolved(it) => it.as_str()))?;
        self.budget.spend_on(reader, writers.len())?;
        if writers.contains(&reader) {
            return Ok(Vec::new());
        }
        let reader = quote(reader);
        self.broken(
            "TYPE_CHANGED",
            None,
            format_args!("the reader's $ref {reader} is unknown, and the writer does not have it"),
        )
    }
}
