//! The rules for the properties of objects and the items of arrays.
//!
//! One rule covers open, closed and partially open content models: for every member, each of the
//! reader's schemas must accept what the writer's schemas allow together. An undeclared member has
//! the schema `true` in an open model, and `false` in a closed one.

use std::borrow::Cow;
use std::rc::Rc;

use indexmap::{IndexMap, IndexSet};

use super::case::{self, Case};
use super::{Comparison, Findings, unless_unsupported};
use crate::Error;
use crate::json_schema::graph::{
    ANYTHING, Contains, Graph, Id, NOTHING, Node, Properties, Required, Types,
};

/// The path segment for all other properties or items.
const REST: &str = "*";
/// How many `$ref`s the search for a property's `default` follows.
const DEFAULT_DISTANCE_MAX: usize = 16;

/// The kinds of incompatibility for properties or for items.
struct Kinds {
    noun: &'static str,
    added_to_open: &'static str,
    added_not_covered: &'static str,
    removed_from_closed: &'static str,
    removed_not_covered: &'static str,
    rest_removed: &'static str,
    rest_narrowed: &'static str,
}

const PROPERTY: Kinds = Kinds {
    noun: "property",
    added_to_open: "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
    added_not_covered: "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_from_closed: "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    removed_not_covered: "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    rest_removed: "ADDITIONAL_PROPERTIES_REMOVED",
    rest_narrowed: "ADDITIONAL_PROPERTIES_NARROWED",
};

const ITEM: Kinds = Kinds {
    noun: "item",
    added_to_open: "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
    added_not_covered: "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    removed_from_closed: "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    removed_not_covered: "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
    rest_removed: "ADDITIONAL_ITEMS_REMOVED",
    rest_narrowed: "ADDITIONAL_ITEMS_NARROWED",
};

/// Which schemas name a member or its pattern.
#[derive(Clone, Copy, Default)]
struct Declared {
    by_reader: bool,
    by_writer: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn properties(&mut self, node: &'a Node, case: &Case<'a>) -> Findings {
        let graph = self.reader(case);
        let Some(reader) = case::properties(graph, node, self.budget)? else {
            return Ok(Vec::new());
        };
        let writers = case.properties()?;
        let is_open = reader.rest.is_none() && reader.patterns.is_empty();
        let others = if is_open { &[] } else { &writers[..] };

        let names = others
            .iter()
            .flat_map(|it| it.named.keys())
            .map(|it| (it, false));
        let names = reader.named.keys().map(|it| (it, true)).chain(names);
        let mut findings = self.each(names, |this, (name, by_reader)| {
            this.budget.spend_on(name, 1)?;
            if !by_reader && reader.named.contains_key(name) {
                return Ok(Vec::new());
            }
            let writer = this.property(case, &writers, name)?;
            let declared = Declared {
                by_reader,
                by_writer: writers.iter().any(|it| it.named.contains_key(name)),
            };
            this.each(this.schemas_of(graph, &reader, name)?, |this, schema| {
                this.member(&PROPERTY, name, declared, schema, &writer)
            })
        })?;

        let patterns = others.iter().flat_map(|it| it.patterns.keys());
        findings.extend(
            self.each(reader.patterns.keys().chain(patterns), |this, pattern| {
                this.budget.spend_on(pattern, 1 + writers.len())?;
                let schema_in = |it: &Properties| it.patterns.get(pattern).copied().or(it.rest);
                let schemas: Vec<Id> = writers.iter().filter_map(|it| schema_in(it)).collect();
                let writer = this.cases.of(case.side, &schemas)?;
                let declared = Declared {
                    by_reader: reader.patterns.contains_key(pattern),
                    by_writer: writers.iter().any(|it| it.patterns.contains_key(pattern)),
                };
                this.each(schema_in(&reader), |this, schema| {
                    this.member(&PROPERTY, pattern, declared, schema, &writer)
                })
            })?,
        );

        let rests: Vec<Id> = writers.iter().filter_map(|it| it.rest).collect();
        findings.extend(self.rest(&PROPERTY, reader.rest, &rests, case)?);
        Ok(findings)
    }

    pub(super) fn items(&mut self, node: &'a Node, case: &Case<'a>) -> Findings {
        let Some(reader) = case::items(self.reader(case), node, self.budget)? else {
            return Ok(Vec::new());
        };
        let writers = case.items()?;
        let written = writers.iter().map(|it| it.prefix.len()).max().unwrap_or(0);
        let mut findings = self.each(0..reader.prefix.len().max(written), |this, position| {
            let schemas: Vec<Id> = writers
                .iter()
                .filter_map(|it| it.schema_of(position))
                .collect();
            this.budget.spend(writers.len())?;
            let writer = this.cases.of(case.side, &schemas)?;
            let declared = Declared {
                by_reader: position < reader.prefix.len(),
                by_writer: position < written,
            };
            this.each(reader.schema_of(position), |this, schema| {
                this.member(&ITEM, &position.to_string(), declared, schema, &writer)
            })
        })?;
        let rests: Vec<Id> = writers.iter().filter_map(|it| it.rest).collect();
        findings.extend(self.rest(&ITEM, reader.rest, &rests, case)?);
        Ok(findings)
    }

    pub(super) fn unused_additional_items(&mut self, reader: Id, case: &Case<'a>) -> Findings {
        let mut rests = case.facts(select!(Node::UnusedAdditionalItems(it) => *it))?;
        let tuples = case.facts(select!(Node::Items(it) => it))?;
        rests.extend(
            tuples
                .iter()
                .filter(|it| !it.prefix.is_empty())
                .filter_map(|it| it.rest),
        );
        self.rest(&ITEM, Some(reader), &rests, case)
    }

    fn rest(
        &mut self,
        kinds: &Kinds,
        reader: Option<Id>,
        writers: &[Id],
        case: &Case<'a>,
    ) -> Findings {
        let Some(reader) = reader else {
            return Ok(Vec::new());
        };
        let writer = self.cases.of(case.side, writers)?;
        self.member(kinds, REST, Declared::default(), reader, &writer)
    }

    /// Compares one member, and names a failure after the content models.
    fn member(
        &mut self,
        kinds: &Kinds,
        name: &str,
        declared: Declared,
        reader: Id,
        writer: &Case<'a>,
    ) -> Findings {
        let details = self.goal(Some(name), reader, writer)?;
        if details.is_empty() || !self.is_explaining() {
            return Ok(details);
        }
        let (noun, is_closed, is_open) = (kinds.noun, reader == NOTHING, writer.is_unconstrained());
        let (kind, reason) = match (declared.by_reader, declared.by_writer) {
            (true, false) if is_open => (
                kinds.added_to_open,
                format!(
                    "the reader adds this {noun}, but the writer's open content model allows \
                     any value for it"
                ),
            ),
            (true, false) => (
                kinds.added_not_covered,
                format!(
                    "the reader adds this {noun}, but the writer's partially open content model \
                     allows other values for it"
                ),
            ),
            (false, true) if is_closed => (
                kinds.removed_from_closed,
                format!(
                    "the writer has this {noun}, but the reader's closed content model does not"
                ),
            ),
            (false, true) => (
                kinds.removed_not_covered,
                format!(
                    "the writer has this {noun}, and the reader's partially open content model \
                     does not accept it"
                ),
            ),
            (false, false) if is_closed => (
                kinds.rest_removed,
                format!("the writer allows an additional {noun}, but the reader does not"),
            ),
            (false, false) if is_open => (
                kinds.rest_narrowed,
                format!(
                    "the reader constrains an additional {noun}, but the writer allows any value"
                ),
            ),
            _ => return Ok(details),
        };
        let mut findings = self.broken(kind, Some(name), format_args!("{reason}"))?;
        if !is_closed && !is_open {
            findings.extend(details);
        }
        Ok(findings)
    }

    /// What `case`, which has the content models `models`, allows for a property.
    pub(super) fn property(
        &mut self,
        case: &Case<'a>,
        models: &[Cow<Properties>],
        name: &str,
    ) -> Result<Rc<Case<'a>>, Error> {
        let mut schemas = Vec::new();
        for model in models {
            schemas.extend(self.schemas_of(case.graph, model, name)?);
        }
        self.cases.of(case.side, &schemas)
    }

    fn schemas_of(&self, graph: &Graph, model: &Properties, name: &str) -> Result<Vec<Id>, Error> {
        self.budget.spend_on(name, 1)?;
        model.schemas_of(name, |pattern| {
            unless_unsupported(graph.patterns.matches(pattern, name, self.budget))
        })
    }

    pub(super) fn required(&mut self, reader: &Required, case: &Case<'a>) -> Findings {
        let graph = self.reader(case);
        let listed = (reader.properties.map(|id| &graph.nodes[id]))
            .and_then(select!(Node::Properties(it) => &it.named));
        let required: Vec<&IndexSet<String>> =
            case.facts(select!(Node::Required(it) => &it.names))?;
        let declared = case.facts(select!(Node::Properties(it) => &it.named))?;
        self.each(&reader.names, |this, name| {
            this.budget
                .spend_on(name, 1 + required.len() + declared.len())?;
            let is_declared = declared.iter().any(|it| it.contains_key(name));
            let is_exempt = match listed.map(|it| it.get(name)) {
                Some(Some(&schema)) => has_default(graph, schema),
                Some(None) => !is_declared,
                None => false,
            };
            if is_exempt || required.iter().any(|it| it.contains(name)) {
                return Ok(Vec::new());
            }
            let is_closed = case
                .properties()?
                .iter()
                .any(|it| it.rest.is_some_and(|it| it != ANYTHING));
            let kind = if is_closed && !is_declared {
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
            } else {
                "REQUIRED_ATTRIBUTE_ADDED"
            };
            let reason = format_args!(
                "the reader requires this property and has no default, but the writer can omit it"
            );
            this.broken(kind, Some(name), reason)
        })
    }

    pub(super) fn property_names(&mut self, reader: Id, case: &Case<'a>) -> Findings {
        let writers = case.facts(select!(Node::PropertyNames(it) => *it))?;
        let names = self.cases.of(case.side, &writers)?;
        let names = self.cases.narrow(&names, Types::STRING)?;
        if self.holds(reader, &names)? {
            return Ok(Vec::new());
        }
        let reason =
            format_args!("the writer allows names that the reader's propertyNames does not accept");
        self.broken("PROPERTY_NAMES_NARROWED", None, reason)
    }

    pub(super) fn dependencies(
        &mut self,
        reader: &IndexMap<String, Id>,
        case: &Case<'a>,
    ) -> Findings {
        let (graph, models) = (self.reader(case), case.properties()?);
        let writers = case.facts(select!(Node::Dependencies(it) => it))?;
        self.each(reader, |this, (name, &schema)| {
            this.budget.spend_on(name, writers.len())?;
            let schemas: Vec<Id> = writers
                .iter()
                .filter_map(|it| it.get(name).copied())
                .collect();
            let writer = this.cases.of(case.side, &schemas)?;
            let details = this.goal(None, schema, &writer)?;
            if details.is_empty()
                || this.holds(schema, case)?
                || this.property(case, &models, name)?.types == Types::NONE
            {
                return Ok(Vec::new());
            }
            let kind = match (&graph.nodes[schema], schemas.is_empty()) {
                (Node::Required(_), true) => "DEPENDENCY_ARRAY_ADDED",
                (Node::Required(_), false) => "DEPENDENCY_ARRAY_EXTENDED",
                (_, true) => "DEPENDENCY_SCHEMA_ADDED",
                (_, false) => return Ok(details),
            };
            let reason = format_args!(
                "if this property is present, the reader requires more than the writer"
            );
            this.broken(kind, Some(name), reason)
        })
    }

    pub(super) fn contains(&mut self, reader: &Contains, case: &Case<'a>) -> Findings {
        let mut problem = ("CONTAINS_ADDED", "the writer has no `contains`");
        let (mut has_enough, mut has_few_enough) = (reader.min == 0, reader.max == usize::MAX);
        let matched = self.cases.of(case.side.other(), &[reader.schema])?;
        for writer in case.facts(select!(Node::Contains(it) => it))? {
            let written = self.cases.of(case.side, &[writer.schema])?;
            has_enough =
                has_enough || writer.min >= reader.min && self.holds(reader.schema, &written)?;
            has_few_enough = has_few_enough
                || writer.max <= reader.max && self.holds(writer.schema, &matched)?;
            problem = if writer.min < reader.min {
                (
                    "MIN_CONTAINS_INCREASED",
                    "the writer has a lower minContains",
                )
            } else if writer.max > reader.max {
                (
                    "MAX_CONTAINS_DECREASED",
                    "the writer has a higher maxContains",
                )
            } else {
                ("CONTAINS_CHANGED", "the writer counts other items")
            };
        }
        if has_enough && has_few_enough {
            return Ok(Vec::new());
        }
        let (kind, reason) = problem;
        self.broken(
            kind,
            None,
            format_args!("the reader counts items with `contains`, but {reason}"),
        )
    }
}

/// Whether a schema, or the schema that it only refers to, has a `default`.
fn has_default(graph: &Graph, schema: Id) -> bool {
    let target = |id: &Id| match &graph.nodes[*id] {
        Node::All(parts) if parts.len() == 1 => Some(parts[0]),
        _ => None,
    };
    let mut chain = std::iter::successors(Some(schema), target).take(DEFAULT_DISTANCE_MAX);
    chain.any(|id| graph.defaults.contains(&id))
}
