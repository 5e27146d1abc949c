//! A schema as a graph of constraints, which is the same for all drafts.
//!
//! A schema object is a [`Node::All`] of its keywords, and `$ref` is an edge. The graph can have
//! cycles, and paths of any length.

use std::collections::HashSet;
use std::ops::{BitAnd, BitOr};
use std::{fmt, mem};

use indexmap::{IndexMap, IndexSet};

use super::pattern::Patterns;
use crate::Error;
use crate::decimal::Decimal;
use crate::heap::{heap_of_fields, heap_of_variants};
use crate::json::Json;

/// An index into [`Graph::nodes`].
pub(super) type Id = usize;

/// The schema `true`.
pub(super) const ANYTHING: Id = 0;
/// The schema `false`.
pub(super) const NOTHING: Id = 1;

pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) root: Id,
    pub(super) patterns: Patterns,
    /// The schemas that have a `default`.
    pub(super) defaults: HashSet<Id>,
    pub(super) has_unevaluated: bool,
}

pub(super) enum Node {
    All(Vec<Id>),
    AnyOf(Vec<Id>),
    OneOf(Vec<Id>),
    Not(Id),
    Conditional(Conditional),
    Types(Types),
    /// `enum` or `const`.
    Values(Box<Values>),
    Bound(Bound),
    MultipleOf(Decimal),
    Pattern(String),
    Properties(Box<Properties>),
    Required(Box<Required>),
    PropertyNames(Id),
    /// The schemas that apply to an object if it has a certain property.
    Dependencies(Box<IndexMap<String, Id>>),
    Items(Items),
    /// `additionalItems` without a tuple. It constrains no value, but Confluent compares it.
    UnusedAdditionalItems(Id),
    UniqueItems,
    Contains(Contains),
    /// It follows all other keywords of its owner.
    Unevaluated(Unevaluated),
    /// A `$ref` of a stored schema whose target is unknown.
    Unresolved(String),
}

impl Node {
    /// The types that the node constrains. Values of other types satisfy it.
    pub(super) fn applies_to(&self) -> Types {
        match self {
            Node::Bound(bound) => bound.keyword.of,
            Node::Unevaluated(unevaluated) => unevaluated.of,
            Node::MultipleOf(_) => Types::NUMBER,
            Node::Pattern(_) => Types::STRING,
            Node::Properties(_)
            | Node::Required(_)
            | Node::PropertyNames(_)
            | Node::Dependencies(_) => Types::OBJECT,
            Node::Items(_)
            | Node::UnusedAdditionalItems(_)
            | Node::UniqueItems
            | Node::Contains(_) => Types::ARRAY,
            _ => Types::ALL,
        }
    }
}

heap_of_variants! {
    Node {
        All, AnyOf, OneOf, Values, Bound, MultipleOf, Pattern, Unresolved, Properties, Required,
        Dependencies, Items;
        Not, Conditional, Types, PropertyNames, UnusedAdditionalItems, UniqueItems, Contains,
        Unevaluated
    }
}

heap_of_fields! {
    Bound { limit; keyword }
    Graph { nodes, patterns, defaults; root, has_unevaluated }
    Values { members; types }
    Properties { named, patterns; rest }
    Required { names; properties }
    Items { prefix; rest }
}

pub(super) struct Conditional {
    pub(super) condition: Id,
    pub(super) then: Id,
    pub(super) otherwise: Id,
}

pub(super) struct Values {
    /// By [`identity`].
    pub(super) members: IndexMap<String, Json>,
    pub(super) types: Types,
}

#[derive(Clone, Default)]
pub(super) struct Properties {
    pub(super) named: IndexMap<String, Id>,
    pub(super) patterns: IndexMap<String, Id>,
    pub(super) rest: Option<Id>,
}

impl Properties {
    /// The schemas that apply to a property. `matches` tests its name against a pattern.
    pub(super) fn schemas_of(
        &self,
        name: &str,
        matches: impl Fn(&str) -> Result<bool, Error>,
    ) -> Result<Vec<Id>, Error> {
        let mut schemas = Vec::from_iter(self.named.get(name).copied());
        for (pattern, &schema) in &self.patterns {
            if matches(pattern)? {
                schemas.push(schema);
            }
        }
        if schemas.is_empty() {
            schemas.extend(self.rest);
        }
        Ok(schemas)
    }
}

pub(super) struct Required {
    pub(super) names: IndexSet<String>,
    /// The [`Node::Properties`] of the same schema, if that has the keyword `properties`.
    pub(super) properties: Option<Id>,
}

#[derive(Clone)]
pub(super) struct Items {
    pub(super) prefix: Vec<Id>,
    pub(super) rest: Option<Id>,
}

impl Items {
    pub(super) fn schema_of(&self, position: usize) -> Option<Id> {
        self.prefix.get(position).copied().or(self.rest)
    }
}

pub(super) struct Contains {
    pub(super) schema: Id,
    pub(super) min: usize,
    pub(super) max: usize,
    /// Whether `unevaluatedItems` skips the matching items, as it does since draft 2020-12.
    pub(super) evaluates: bool,
}

pub(super) struct Unevaluated {
    /// Objects or arrays.
    pub(super) of: Types,
    pub(super) owner: Id,
    pub(super) schema: Id,
}

/// A limit on a number, or on the size of a string, an array or an object.
pub(super) struct Bound {
    pub(super) keyword: &'static BoundKeyword,
    pub(super) limit: Decimal,
}

impl Bound {
    pub(super) fn admits(&self, measure: &Decimal) -> bool {
        if *measure == self.limit {
            return !self.keyword.is_exclusive;
        }
        (*measure < self.limit) == self.keyword.is_upper
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.keyword.name, self.limit)
    }
}

pub(super) struct BoundKeyword {
    pub(super) name: &'static str,
    pub(super) of: Types,
    pub(super) is_upper: bool,
    pub(super) is_exclusive: bool,
    /// The kinds of incompatibility.
    pub(super) added: &'static str,
    pub(super) tightened: &'static str,
}

macro_rules! bound {
    ($name:literal, $of:ident, lower, $is_exclusive:literal, $kind:literal) => {
        bound!($name, $of, false, $is_exclusive, $kind, "_INCREASED")
    };
    ($name:literal, $of:ident, upper, $is_exclusive:literal, $kind:literal) => {
        bound!($name, $of, true, $is_exclusive, $kind, "_DECREASED")
    };
    ($name:expr, $of:ident, $is_upper:expr, $is_exclusive:expr, $kind:expr, $change:expr) => {
        BoundKeyword {
            name: $name,
            of: Types::$of,
            is_upper: $is_upper,
            is_exclusive: $is_exclusive,
            added: concat!($kind, "_ADDED"),
            tightened: concat!($kind, $change),
        }
    };
}

pub(super) static BOUND_KEYWORDS: [BoundKeyword; 10] = [
    bound!("minimum", NUMBER, lower, false, "MINIMUM"),
    bound!("maximum", NUMBER, upper, false, "MAXIMUM"),
    bound!("exclusiveMinimum", NUMBER, lower, true, "EXCLUSIVE_MINIMUM"),
    bound!("exclusiveMaximum", NUMBER, upper, true, "EXCLUSIVE_MAXIMUM"),
    bound!("minLength", STRING, lower, false, "MIN_LENGTH"),
    bound!("maxLength", STRING, upper, false, "MAX_LENGTH"),
    bound!("minItems", ARRAY, lower, false, "MIN_ITEMS"),
    bound!("maxItems", ARRAY, upper, false, "MAX_ITEMS"),
    bound!("minProperties", OBJECT, lower, false, "MIN_PROPERTIES"),
    bound!("maxProperties", OBJECT, upper, false, "MAX_PROPERTIES"),
];

/// A set of types. A number is either an integer or a fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const NONE: Types = Types(0);
    pub(super) const NULL: Types = Types(1);
    pub(super) const BOOLEAN: Types = Types(2);
    pub(super) const OBJECT: Types = Types(4);
    pub(super) const ARRAY: Types = Types(8);
    pub(super) const STRING: Types = Types(16);
    pub(super) const INTEGER: Types = Types(32);
    pub(super) const FRACTION: Types = Types(64);
    pub(super) const NUMBER: Types = Types(32 | 64);
    pub(super) const ALL: Types = Types(127);

    const NAMES: [(&str, Types); 7] = [
        ("null", Types::NULL),
        ("boolean", Types::BOOLEAN),
        ("object", Types::OBJECT),
        ("array", Types::ARRAY),
        ("string", Types::STRING),
        ("number", Types::NUMBER),
        ("integer", Types::INTEGER),
    ];

    pub(super) fn named(name: &str) -> Option<Types> {
        Types::NAMES.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    pub(super) fn of(value: &Json) -> Types {
        match value {
            Json::Null => Types::NULL,
            Json::Bool(_) => Types::BOOLEAN,
            Json::Object(_) => Types::OBJECT,
            Json::Array(_) => Types::ARRAY,
            Json::String(_) => Types::STRING,
            Json::Number(it) if Decimal::parse(it.as_str()).is_integer() => Types::INTEGER,
            Json::Number(_) => Types::FRACTION,
        }
    }

    pub(super) fn overlaps(self, other: Types) -> bool {
        self & other != Types::NONE
    }

    pub(super) fn without(self, other: Types) -> Types {
        Types(self.0 & !other.0)
    }

    pub(super) fn each(self) -> impl Iterator<Item = Types> {
        (0..7)
            .map(|bit| Types(1 << bit))
            .filter(move |it| it.overlaps(self))
    }
}

impl BitAnd for Types {
    type Output = Types;

    fn bitand(self, other: Types) -> Types {
        Types(self.0 & other.0)
    }
}

impl BitOr for Types {
    type Output = Types;

    fn bitor(self, other: Types) -> Types {
        Types(self.0 | other.0)
    }
}

impl fmt::Display for Types {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Types::NONE => return out.write_str("no value"),
            Types::ALL => return out.write_str("any type"),
            _ => {}
        }
        let (mut left, mut separator) = (*self, "");
        for (name, types) in Types::NAMES {
            // Integers alone are not called numbers.
            let marker = if types == Types::NUMBER {
                Types::FRACTION
            } else {
                types
            };
            if left.overlaps(marker) {
                write!(out, "{}{name}", mem::replace(&mut separator, " or "))?;
                left = left.without(types);
            }
        }
        Ok(())
    }
}

/// A JSON text that is the same for values that JSON Schema considers equal, such as 1 and 1.0.
pub(super) fn identity(value: &Json) -> String {
    match value {
        Json::Number(number) => Decimal::parse(number.as_str()).to_string(),
        Json::Array(items) => {
            let items: Vec<String> = items.iter().map(identity).collect();
            format!("[{}]", items.join(","))
        }
        Json::Object(object) => {
            let member = |(key, value)| format!("{key:?}:{}", identity(value));
            let mut members: Vec<String> = object.iter().map(member).collect();
            members.sort_unstable();
            format!("{{{}}}", members.join(","))
        }
        _ => value.to_string(),
    }
}
