//! Checks a value against a schema. `format` and the `content` keywords are annotations, and are
//! not checked.

use std::collections::HashSet;
use std::ptr;

use indexmap::IndexMap;

use super::graph::{Conditional, Contains, Graph, Id, Items, Node, Properties, Types, identity};
use super::text::{path, quote, shorten};
use crate::Error;
use crate::budget::Budget;
use crate::decimal::Decimal;
use crate::json::{Json, Object};
use crate::limits::{charge, charge_work, temporarily};

/// The number of nested constraints. A level of a recursive schema takes about five.
const DEPTH_MAX: usize = 700;
/// Deeper validation needs the whole stack of a thread, so it is never brief.
const BRIEF_DEPTH_MAX: usize = 100;
/// The memory of a string in a hash set, apart from its text.
const SET_ENTRY_BYTES: usize = 96;
const VALUES_LISTED_MAX: usize = 10;

pub(super) fn validate(graph: &Graph, value: &Json, budget: &Budget) -> Result<(), Error> {
    let Some(violation) = Validator::new(graph, budget).violation(graph.root, value)? else {
        return Ok(());
    };
    let segments = violation.path.iter().map(|segment| match segment {
        Segment::Name(name) => shorten(name),
        Segment::Index(index) => index.to_string(),
    });
    let (path, reason) = (path(segments), violation.reason(graph));
    Err(Error::Invalid(format!("{path}: {reason}")))
}

/// Fails if the value cannot be checked.
pub(super) fn is_valid(
    graph: &Graph,
    id: Id,
    value: &Json,
    budget: &Budget,
) -> Result<bool, Error> {
    Ok(Validator::new(graph, budget)
        .violation(id, value)?
        .is_none())
}

enum Segment<'a> {
    Name(&'a str),
    Index(usize),
}

/// Most violations only rule out an alternative, so the message is written later.
struct Violation<'a> {
    /// Innermost segment first.
    path: Vec<Segment<'a>>,
    node: Id,
    types: Types,
    detail: Detail<'a>,
}

enum Detail<'a> {
    None,
    Property(&'a str),
    Count(usize),
}

enum Failure<'a> {
    Violation(Box<Violation<'a>>),
    Unchecked(Box<Error>),
}

impl From<Error> for Failure<'_> {
    fn from(error: Error) -> Self {
        Failure::Unchecked(Box::new(error))
    }
}

/// Small, because each level of the recursion holds several.
type Outcome<'a> = Result<(), Failure<'a>>;

fn violate<'a>(node: Id, value: &Json, detail: Detail<'a>) -> Outcome<'a> {
    let (path, types) = (Vec::new(), Types::of(value));
    Err(Failure::Violation(Box::new(Violation {
        path,
        node,
        types,
        detail,
    })))
}

impl Violation<'_> {
    fn reason(&self, graph: &Graph) -> String {
        match (&graph.nodes[self.node], &self.detail) {
            (Node::Types(Types::NONE), _) => "the schema allows no value here".to_owned(),
            (Node::Types(types), _) => format!("expected {types}, found {}", self.types),
            (Node::Values(values), _) => {
                let listed = values.members.keys().take(VALUES_LISTED_MAX);
                let mut listed: Vec<String> = listed.map(|it| shorten(it)).collect();
                if values.members.len() > listed.len() {
                    listed.push("...".to_owned());
                }
                format!("expected one of [{}]", listed.join(", "))
            }
            (Node::Bound(bound), _) => {
                format!("the value violates {}", shorten(&bound.to_string()))
            }
            (Node::MultipleOf(it), _) => {
                format!("expected a multiple of {}", shorten(&it.to_string()))
            }
            (Node::Pattern(it), _) => {
                format!("the string does not match the pattern {}", quote(it))
            }
            (Node::Required(_), Detail::Property(name)) => {
                format!("the required property {} is missing", quote(name))
            }
            (_, Detail::Property(name)) => {
                format!("the name {} violates propertyNames", quote(name))
            }
            (Node::UniqueItems, Detail::Count(index)) => {
                format!("item {index} repeats an earlier item")
            }
            (Node::Contains(it), Detail::Count(count)) if *count < it.min => {
                format!("{count} items match `contains`; the minimum is {}", it.min)
            }
            (Node::Contains(it), Detail::Count(count)) => {
                format!("{count} items match `contains`; the maximum is {}", it.max)
            }
            (Node::OneOf(_), Detail::Count(_)) => {
                "the value matches more than one alternative of oneOf".to_owned()
            }
            (Node::Not(_), _) => "the value matches the schema in `not`".to_owned(),
            _ => "the value matches none of the alternatives".to_owned(),
        }
    }
}

struct Validator<'a> {
    graph: &'a Graph,
    budget: &'a Budget,
    /// The checks in progress, outermost first, each with the length of `evaluated` at its start.
    active: Vec<(Id, *const Json, usize)>,
    /// The positions of the properties or items that successful checks have covered.
    evaluated: Vec<usize>,
}

impl<'a> Validator<'a> {
    fn new(graph: &'a Graph, budget: &'a Budget) -> Validator<'a> {
        Validator {
            graph,
            budget,
            active: Vec::new(),
            evaluated: Vec::new(),
        }
    }

    fn violation(&mut self, id: Id, value: &'a Json) -> Result<Option<Box<Violation<'a>>>, Error> {
        match self.check(id, value) {
            Ok(()) => Ok(None),
            Err(Failure::Violation(violation)) => Ok(Some(violation)),
            Err(Failure::Unchecked(error)) => Err(*error),
        }
    }

    fn check(&mut self, id: Id, value: &'a Json) -> Outcome<'a> {
        let start = self.evaluated.len();
        if !self.enter(id, value)? {
            return Ok(());
        }
        let outcome = match (&self.graph.nodes[id], value) {
            (Node::All(parts), _) => self.all(parts, value),
            (Node::AnyOf(branches) | Node::OneOf(branches), _) => self.union(id, branches, value),
            (Node::Not(schema), _) => self.not(id, *schema, value),
            (Node::Conditional(conditional), _) => self.conditional(conditional, value),
            (Node::Properties(it), Json::Object(object)) => self.properties(it, object),
            (Node::PropertyNames(schema), Json::Object(_)) => self.names(id, *schema, value),
            (Node::Dependencies(it), Json::Object(_)) => self.dependencies(it, value),
            (Node::Items(it), Json::Array(array)) => self.items(it, array),
            (Node::Contains(it), Json::Array(array)) => self.contains(id, it, array, value),
            (Node::Unevaluated(it), _) if it.of == Types::of(value) => {
                self.unevaluated(it.schema, value)
            }
            _ => self.assertion(id, value),
        };
        self.active.pop();
        if outcome.is_err() {
            self.evaluated.truncate(start);
        }
        outcome
    }

    /// Returns `false` if the same check is in progress. A schema that includes itself adds no
    /// constraint.
    fn enter(&mut self, id: Id, value: &Json) -> Result<bool, Failure<'a>> {
        if let Json::Number(number) = value {
            self.budget.spend_on(number.as_str(), 2)?;
        }
        let mut same_value = self
            .active
            .iter()
            .rev()
            .take_while(|it| ptr::eq(it.1, value));
        self.budget.spend(2 + same_value.clone().count() / 4)?;
        if same_value.any(|it| it.0 == id) {
            return Ok(false);
        }
        if self.active.len() >= DEPTH_MAX {
            let problem = format!("validation nests more than {DEPTH_MAX} constraints");
            return Err(Error::Limit(problem).into());
        }
        if self.active.len() == BRIEF_DEPTH_MAX {
            charge_work(0, usize::MAX)?;
        }
        self.active.push((id, value, self.evaluated.len()));
        Ok(true)
    }

    /// Checks a property or an item.
    fn member(
        &mut self,
        id: Id,
        value: &'a Json,
        position: usize,
        name: Option<&'a str>,
    ) -> Outcome<'a> {
        let start = self.evaluated.len();
        let mut outcome = self.check(id, value);
        self.evaluated.truncate(start);
        match &mut outcome {
            Ok(()) if self.graph.has_unevaluated => {
                if self.evaluated.len() == self.evaluated.capacity() {
                    charge(size_of_val(&self.evaluated[..]))?;
                }
                self.evaluated.push(position);
            }
            Err(Failure::Violation(violation)) => {
                violation
                    .path
                    .push(name.map_or(Segment::Index(position), Segment::Name));
            }
            _ => {}
        }
        outcome
    }

    fn all(&mut self, parts: &[Id], value: &'a Json) -> Outcome<'a> {
        for &part in parts {
            self.check(part, value)?;
        }
        Ok(())
    }

    fn union(&mut self, id: Id, branches: &[Id], value: &'a Json) -> Outcome<'a> {
        let is_exclusive = matches!(self.graph.nodes[id], Node::OneOf(_));
        let (mut matches, mut plausible, mut last) = (0, 0, None);
        for &branch in branches {
            match self.violation(branch, value)? {
                None if is_exclusive || self.graph.has_unevaluated => matches += 1,
                None => return Ok(()),
                Some(violation) if self.is_for_another_kind(&violation) => {}
                violation => (plausible, last) = (plausible + 1, violation),
            }
        }
        match (matches, last) {
            (0, Some(violation)) if plausible == 1 => Err(Failure::Violation(violation)),
            (0, _) => violate(id, value, Detail::None),
            (2.., _) if is_exclusive => violate(id, value, Detail::Count(matches)),
            _ => Ok(()),
        }
    }

    /// Whether an alternative failed on the value's type, or on a discriminator constant.
    fn is_for_another_kind(&self, violation: &Violation) -> bool {
        match &self.graph.nodes[violation.node] {
            Node::Types(_) => violation.path.is_empty(),
            Node::Values(values) => values.members.len() == 1 && violation.path.len() <= 1,
            _ => false,
        }
    }

    fn not(&mut self, id: Id, schema: Id, value: &'a Json) -> Outcome<'a> {
        match self.violation(schema, value)? {
            Some(_) => Ok(()),
            None => violate(id, value, Detail::None),
        }
    }

    fn conditional(&mut self, conditional: &Conditional, value: &'a Json) -> Outcome<'a> {
        match self.violation(conditional.condition, value)? {
            None => self.check(conditional.then, value),
            Some(_) => self.check(conditional.otherwise, value),
        }
    }

    fn properties(&mut self, properties: &Properties, object: &'a Object) -> Outcome<'a> {
        // Scalars come first. A discriminator then rules out an alternative before its subtrees are
        // checked, which would take exponential time in a recursive union.
        let is_nested = |value: &Json| matches!(value, Json::Object(_) | Json::Array(_));
        let members = |nested| {
            let all = object.iter().enumerate();
            all.filter(move |(_, (_, value))| is_nested(value) == nested)
        };
        self.budget.spend(object.len() / 4)?;
        for (position, (name, value)) in members(false).chain(members(true)) {
            let matches = |pattern: &str| self.graph.patterns.matches(pattern, name, self.budget);
            self.budget.spend_on(name, 1)?;
            for schema in properties.schemas_of(name, matches)? {
                self.member(schema, value, position, Some(name))?;
            }
        }
        Ok(())
    }

    fn names(&mut self, id: Id, schema: Id, value: &'a Json) -> Outcome<'a> {
        let Json::Object(object) = value else {
            return Ok(());
        };
        for name in object.keys() {
            self.budget.spend_on(name, 1)?;
            let text = Json::String(name.clone());
            // The name lives shorter than this validator. The stack is lent for its depth.
            let mut validator = Validator::new(self.graph, self.budget);
            validator.active = std::mem::take(&mut self.active);
            let violation = validator.violation(schema, &text)?;
            self.active = validator.active;
            if violation.is_some() {
                return violate(id, value, Detail::Property(name));
            }
        }
        Ok(())
    }

    fn dependencies(
        &mut self,
        dependencies: &IndexMap<String, Id>,
        value: &'a Json,
    ) -> Outcome<'a> {
        for (name, &schema) in dependencies {
            self.budget.spend_on(name, 1)?;
            if value.get(name).is_some() {
                self.check(schema, value)?;
            }
        }
        Ok(())
    }

    fn items(&mut self, items: &Items, array: &'a [Json]) -> Outcome<'a> {
        for (position, item) in array.iter().enumerate() {
            let Some(schema) = items.schema_of(position) else {
                break;
            };
            self.member(schema, item, position, None)?;
        }
        Ok(())
    }

    fn contains(
        &mut self,
        id: Id,
        contains: &Contains,
        array: &'a [Json],
        value: &Json,
    ) -> Outcome<'a> {
        let (start, mut count) = (self.evaluated.len(), 0);
        for (position, item) in array.iter().enumerate() {
            match self.member(contains.schema, item, position, None) {
                Ok(()) => count += 1,
                Err(Failure::Violation(_)) => {}
                unchecked => return unchecked,
            }
        }
        if !contains.evaluates {
            self.evaluated.truncate(start);
        }
        if count < contains.min || count > contains.max {
            return violate(id, value, Detail::Count(count));
        }
        Ok(())
    }

    fn unevaluated(&mut self, schema: Id, value: &'a Json) -> Outcome<'a> {
        // The last active check is this keyword, and the one before it is its schema.
        let start = self.active.iter().nth_back(1).map_or(0, |it| it.2);
        let count = match value {
            Json::Object(object) => object.len(),
            Json::Array(array) => array.len(),
            _ => 0,
        };
        self.budget.spend(self.evaluated.len() - start + count)?;
        charge(count)?;
        let mut is_evaluated = vec![false; count];
        for &position in &self.evaluated[start..] {
            is_evaluated[position] = true;
        }
        for position in (0..count).filter(|it| !is_evaluated[*it]) {
            match value {
                Json::Object(object) => {
                    let (name, member) = object.at(position);
                    self.member(schema, member, position, Some(name))?;
                }
                Json::Array(array) => self.member(schema, &array[position], position, None)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks a constraint that has no subschema.
    fn assertion(&self, id: Id, value: &Json) -> Outcome<'a> {
        let (node, types) = (&self.graph.nodes[id], Types::of(value));
        let is_valid = match (node, value) {
            _ if !node.applies_to().overlaps(types) => true,
            (Node::Types(allowed), _) => allowed.overlaps(types),
            (Node::Values(values), _) => {
                values.types.overlaps(types) && values.members.contains_key(&self.identity(value)?)
            }
            (Node::Bound(bound), _) => bound.admits(&self.measure(value)?),
            (Node::MultipleOf(divisor), _) => self.measure(value)?.is_multiple_of(divisor)?,
            (Node::Pattern(pattern), Json::String(text)) => {
                self.graph.patterns.matches(pattern, text, self.budget)?
            }
            (Node::Required(required), _) => {
                for name in &required.names {
                    self.budget.spend_on(name, 1)?;
                    if value.get(name).is_none() {
                        return violate(id, value, Detail::Property(name));
                    }
                }
                true
            }
            (Node::UniqueItems, Json::Array(array)) => {
                if let Some(index) = temporarily(|| self.first_repeat(array))? {
                    return violate(id, value, Detail::Count(index));
                }
                true
            }
            (Node::Unresolved(target), _) => {
                let problem = format!("the schema's $ref {} is unknown", quote(target));
                return Err(Error::Invalid(problem).into());
            }
            _ => true,
        };
        if is_valid {
            Ok(())
        } else {
            violate(id, value, Detail::None)
        }
    }

    fn first_repeat(&self, array: &[Json]) -> Result<Option<usize>, Error> {
        let mut seen = HashSet::new();
        for (index, item) in array.iter().enumerate() {
            let identity = self.identity(item)?;
            charge(SET_ENTRY_BYTES + identity.capacity())?;
            if !seen.insert(identity) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    fn identity(&self, value: &Json) -> Result<String, Error> {
        let identity = identity(value);
        self.budget.spend(1 + identity.len() / 2)?;
        Ok(identity)
    }

    /// A number, or the size of any other value.
    fn measure(&self, value: &Json) -> Result<Decimal, Error> {
        Ok(match value {
            Json::Number(number) => Decimal::parse(number.as_str()),
            Json::String(text) => {
                self.budget.spend_on(text, 1)?;
                text.chars().count().into()
            }
            Json::Array(array) => array.len().into(),
            Json::Object(object) => object.len().into(),
            Json::Null | Json::Bool(_) => Decimal::default(),
        })
    }
}
