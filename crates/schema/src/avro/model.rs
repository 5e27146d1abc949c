//! A schema as a graph of types, with everything that its canonical text contains.

use std::ops::Index;

use indexmap::{IndexMap, IndexSet};

use crate::heap::{heap_of_fields, heap_of_variants, no_heap};
use crate::json::{Json, Object};

/// The position of a type in its [`Model`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TypeId(pub(super) usize);

pub(super) struct Model {
    pub(super) types: Vec<Type>,
    pub(super) root: TypeId,
    /// Referenced schemas define the types before this one.
    pub(super) first_own: TypeId,
}

impl Index<TypeId> for Model {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id.0]
    }
}

impl Model {
    /// Confluent's serializers write top-level bytes without a length, whatever the logical type.
    pub(super) fn is_raw_bytes(&self) -> bool {
        matches!(self[self.root].kind, Kind::Primitive(Primitive::Bytes))
    }
}

pub(super) struct Type {
    pub(super) kind: Kind,
    /// The attributes that do not define the type's structure, including the logical type.
    pub(super) properties: Object,
}

impl Type {
    /// The specification says to ignore an invalid logical type.
    pub(super) fn decimal(&self) -> Option<Decimal> {
        let is_binary = matches!(
            self.kind,
            Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_)
        );
        if !is_binary || self.properties.get("logicalType")?.as_str()? != "decimal" {
            return None;
        }
        let precision = self.properties.get("precision")?.as_usize()?;
        let scale = (self.properties.get("scale")).map_or(Some(0), Json::as_usize)?;
        (precision > 0 && scale <= precision).then_some(Decimal { precision, scale })
    }

    /// The logical type of a timestamp, and its units per second.
    pub(super) fn timestamp(&self) -> Option<(&str, i64)> {
        let name = self.properties.get("logicalType")?.as_str()?;
        match name.strip_prefix("local-").unwrap_or(name) {
            "timestamp-millis" => Some((name, 1_000)),
            "timestamp-micros" => Some((name, 1_000_000)),
            "timestamp-nanos" => Some((name, 1_000_000_000)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
}

pub(super) enum Kind {
    Primitive(Primitive),
    Array(TypeId),
    Map(TypeId),
    /// No branch is a union.
    Union(Vec<TypeId>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(Box<Fixed>),
}

impl Kind {
    pub(super) fn named(&self) -> Option<&Named> {
        match self {
            Kind::Record(it) => Some(&it.named),
            Kind::Enum(it) => Some(&it.named),
            Kind::Fixed(it) => Some(&it.named),
            _ => None,
        }
    }

    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Kind::Primitive(primitive) => primitive.keyword(),
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    /// The name that identifies a branch in a union.
    pub(super) fn label(&self) -> &str {
        self.named().map_or(self.keyword(), |it| it.name.full())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Primitive {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
}

impl Primitive {
    /// In the order of declaration.
    pub(super) const ALL: [(Primitive, &'static str); 8] = [
        (Primitive::Null, "null"),
        (Primitive::Boolean, "boolean"),
        (Primitive::Int, "int"),
        (Primitive::Long, "long"),
        (Primitive::Float, "float"),
        (Primitive::Double, "double"),
        (Primitive::Bytes, "bytes"),
        (Primitive::String, "string"),
    ];

    pub(super) fn of(keyword: &str) -> Option<Primitive> {
        let found = Primitive::ALL.iter().find(|it| it.1 == keyword);
        found.map(|it| it.0)
    }

    pub(super) fn keyword(self) -> &'static str {
        Primitive::ALL[self as usize].1
    }
}

/// A full name: an optional namespace with a dot, and a simple name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Name {
    full: String,
    simple_start: usize,
}

impl Name {
    /// A name with a dot has its own namespace, which is empty in `.Order`.
    pub(super) fn new(name: &str, namespace: &str) -> Name {
        let (namespace, simple) = name.rsplit_once('.').unwrap_or((namespace, name));
        let dot = if namespace.is_empty() { "" } else { "." };
        Name {
            full: [namespace, dot, simple].concat(),
            simple_start: namespace.len() + dot.len(),
        }
    }

    pub(super) fn full(&self) -> &str {
        &self.full
    }

    pub(super) fn simple(&self) -> &str {
        &self.full[self.simple_start..]
    }

    pub(super) fn namespace(&self) -> &str {
        &self.full[..self.simple_start.saturating_sub(1)]
    }
}

/// The attributes of all named types.
pub(super) struct Named {
    pub(super) name: Name,
    pub(super) doc: Option<String>,
    pub(super) aliases: IndexSet<Name>,
}

pub(super) struct Record {
    pub(super) named: Named,
    /// Declared with the type `error`, which differs from `record` only in protocols.
    pub(super) is_error: bool,
    pub(super) fields: IndexMap<String, Field>,
}

pub(super) struct Field {
    pub(super) type_id: TypeId,
    pub(super) doc: Option<String>,
    /// Not necessarily a valid value of the type.
    pub(super) default: Option<Json>,
    /// `None` is ascending.
    pub(super) order: Option<&'static str>,
    pub(super) aliases: IndexSet<String>,
    pub(super) properties: Object,
}

pub(super) struct Enum {
    pub(super) named: Named,
    pub(super) symbols: IndexSet<String>,
    /// One of the symbols.
    pub(super) default: Option<String>,
}

pub(super) struct Fixed {
    pub(super) named: Named,
    pub(super) size: usize,
}

no_heap!(TypeId);

heap_of_fields! {
    Model { types; root, first_own }
    Type { kind, properties }
    Name { full; simple_start }
    Named { name, doc, aliases }
    Record { named, fields; is_error }
    Field { doc, default, aliases, properties; type_id, order }
    Enum { named, symbols, default }
    Fixed { named; size }
}

heap_of_variants! { Kind { Union, Record, Enum, Fixed; Primitive, Array, Map } }
