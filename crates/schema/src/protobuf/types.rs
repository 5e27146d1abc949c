//! The messages, enums and extensions of a schema and its imports, with resolved names.
//!
//! The descriptor pool of `prost-reflect` is not used. It does not know editions, and refuses
//! schemas that registries accept, such as two enums with a common value name.

use std::collections::HashMap;

use super::ast::{Origin, Range, Type, full_name};
use super::scalar::Scalar;
use super::wire::{self, Wire};
use crate::Error;
use crate::budget::Budget;

/// The index of the schema's own file.
pub(super) const ROOT: usize = 0;

/// Each `usize` that refers to a file, message, enum or extension is an index into these lists.
#[derive(Default)]
pub(super) struct Types {
    pub(super) files: Vec<FileType>,
    pub(super) messages: Vec<MessageType>,
    pub(super) enums: Vec<EnumType>,
    pub(super) extensions: Vec<Extension>,
    /// The files that declare each full name. A type can be in several files.
    pub(super) symbols: HashMap<String, Vec<(usize, Symbol)>>,
    /// The extensions, by the full name of the extended message and the field number.
    pub(super) extension_numbers: HashMap<String, HashMap<u32, usize>>,
}

pub(super) struct FileType {
    pub(super) path: String,
    pub(super) package: String,
    pub(super) messages: Vec<usize>,
    pub(super) public_imports: Vec<usize>,
    /// For each file, whether this file can use its types.
    pub(super) sees: Vec<bool>,
}

#[derive(Clone, Copy)]
pub(super) enum Symbol {
    Type(Kind),
    Extension(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Scalar(Scalar),
    Enum(usize),
    Message(usize),
}

pub(super) struct MessageType {
    pub(super) full_name: String,
    pub(super) file: usize,
    pub(super) origin: Origin,
    /// If so, `fields` has exactly the key and the value.
    pub(super) is_map_entry: bool,
    pub(super) nested: Vec<usize>,
    pub(super) oneofs: Vec<String>,
    pub(super) extension_ranges: Vec<Range>,
    /// Sorted by number.
    pub(super) fields: Vec<FieldType>,
    /// The index of each field, by its name or else by its JSON name. Options use this order.
    pub(super) field_names: HashMap<String, usize>,
    /// In a record, a JSON name takes precedence over another field's name.
    pub(super) json_names: HashMap<String, usize>,
    /// The indexes of the fields that have a value even if they are absent on the wire.
    pub(super) without_presence: Vec<usize>,
    pub(super) required: Vec<usize>,
}

pub(super) struct FieldType {
    pub(super) name: String,
    pub(super) json_name: String,
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) cardinality: Cardinality,
    pub(super) is_packed: bool,
    /// Whether the message is encoded as a group.
    pub(super) is_delimited: bool,
    pub(super) oneof: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cardinality {
    /// The default value is not written.
    Implicit,
    Optional,
    Required,
    Repeated,
}

pub(super) struct EnumType {
    pub(super) full_name: String,
    /// The first name of each number.
    pub(super) names: HashMap<i32, String>,
    pub(super) numbers: HashMap<String, i32>,
}

pub(super) struct Extension {
    pub(super) full_name: String,
    /// The extended message and the field. A stored schema can lack their types.
    pub(super) resolved: Option<(usize, FieldType)>,
}

/// A declaration that a name refers to.
pub(super) struct Found<T> {
    pub(super) item: T,
    pub(super) file: usize,
}

impl Types {
    /// Resolves a name that `file` uses in `scope`, from the innermost scope outwards. A file that
    /// is not imported is the last resort.
    pub(super) fn find<T>(
        &self,
        (file, scope): (usize, &str),
        name: &str,
        budget: &Budget,
        select: impl Fn(Symbol) -> Option<T>,
    ) -> Result<Option<Found<T>>, Error> {
        let (mut scope, name) = name.strip_prefix('.').map_or((scope, name), |it| ("", it));
        let mut hidden = None;
        loop {
            let candidate = full_name(scope, name);
            let declarations = self.symbols.get(&candidate).map_or(&[][..], Vec::as_slice);
            budget.spend(candidate.len() + declarations.len())?;
            let matches = declarations.iter().filter_map(|&(file, symbol)| {
                let item = select(symbol)?;
                Some(Found { item, file })
            });
            let sees = |found: &Found<T>| self.files[file].sees[found.file];
            match matches.min_by_key(|it| (it.file != file, !sees(it))) {
                Some(found) if sees(&found) => return Ok(Some(found)),
                found => hidden = hidden.or(found),
            }
            if scope.is_empty() {
                return Ok(hidden);
            }
            scope = scope.rsplit_once('.').map_or("", |(outer, _)| outer);
        }
    }

    pub(super) fn find_type(
        &self,
        place: (usize, &str),
        name: &str,
        budget: &Budget,
    ) -> Result<Option<Found<Kind>>, Error> {
        self.find(place, name, budget, |symbol| match symbol {
            Symbol::Type(kind) => Some(kind),
            Symbol::Extension(_) => None,
        })
    }

    /// The type of a field in the schema's own file.
    pub(super) fn kind(
        &self,
        scope: &str,
        written: &Type,
        budget: &Budget,
    ) -> Result<Option<Kind>, Error> {
        Ok(match written {
            Type::Scalar(scalar) => Some(Kind::Scalar(*scalar)),
            Type::Named(name) => self
                .find_type((ROOT, scope), name, budget)?
                .map(|it| it.item),
        })
    }

    /// The full name of a type, or the keyword of a scalar.
    pub(super) fn name(&self, kind: Kind) -> &str {
        match kind {
            Kind::Scalar(scalar) => scalar.name(),
            Kind::Enum(index) => &self.enums[index].full_name,
            Kind::Message(index) => &self.messages[index].full_name,
        }
    }

    /// The name of a message without its package.
    pub(super) fn local_name(&self, message: usize) -> &str {
        let message = &self.messages[message];
        let name = &message.full_name[self.files[message.file].package.len()..];
        name.trim_start_matches('.')
    }

    /// The message that the type URL of an `Any` names.
    pub(super) fn packed(&self, url: &str) -> Option<usize> {
        match self.symbols.get(url.rsplit_once('/')?.1)?.first()? {
            (_, Symbol::Type(Kind::Message(index))) => Some(*index),
            _ => None,
        }
    }

    /// A field or an extension of a message.
    pub(super) fn field<'a>(&'a self, of: &'a MessageType, number: u32) -> Option<&'a FieldType> {
        of.field(number).or_else(|| {
            let index = self.extension_numbers.get(&of.full_name)?.get(&number)?;
            Some(&self.extensions[*index].resolved.as_ref()?.1)
        })
    }

    /// In JSON, the name of an extension is its full name in brackets.
    pub(super) fn member<'a>(&'a self, of: &'a MessageType, name: &str) -> Option<&'a FieldType> {
        let by_json_name = of.json_names.get(name).map(|index| &of.fields[*index]);
        let by_name = of.field_named(name).filter(|it| it.name == name);
        by_json_name.or(by_name).or_else(|| {
            let declarations = self.symbols.get(name.trim_matches(['[', ']']))?;
            let (_, Symbol::Extension(index)) = declarations.first()? else {
                return None;
            };
            let (_, extension) = self.extensions[*index].resolved.as_ref()?;
            (self.field(of, extension.number)).filter(|it| it.json_name == name)
        })
    }

    /// The key and the value of a map field.
    pub(super) fn map_entry(&self, field: &FieldType) -> Option<[&FieldType; 2]> {
        let Kind::Message(entry) = field.kind else {
            return None;
        };
        let entry = &self.messages[entry];
        (entry.is_map_entry && field.is_repeated()).then(|| [&entry.fields[0], &entry.fields[1]])
    }

    /// The file that message indexes refer to. A file without messages stands for the file that it
    /// re-exports.
    pub(super) fn main_file(&self) -> usize {
        let root = &self.files[ROOT];
        let exported = root.public_imports.first();
        *exported
            .filter(|_| root.messages.is_empty())
            .unwrap_or(&ROOT)
    }

    /// The messages of the main file that can be records, each before those nested in it.
    pub(super) fn records(&self) -> impl Iterator<Item = usize> {
        let file = self.main_file();
        (0..self.messages.len()).filter(move |index| {
            let message = &self.messages[*index];
            message.file == file && !message.is_map_entry
        })
    }
}

impl MessageType {
    pub(super) fn field(&self, number: u32) -> Option<&FieldType> {
        let index = self.fields.binary_search_by_key(&number, |it| it.number);
        Some(&self.fields[index.ok()?])
    }

    pub(super) fn field_named(&self, name: &str) -> Option<&FieldType> {
        self.field_names.get(name).map(|index| &self.fields[*index])
    }
}

impl FieldType {
    pub(super) fn is_repeated(&self) -> bool {
        self.cardinality == Cardinality::Repeated
    }

    /// The wire type of one value.
    pub(super) fn wire_type(&self) -> u64 {
        match self.kind {
            Kind::Scalar(scalar) => scalar.wire_type(),
            Kind::Enum(_) => wire::VARINT,
            Kind::Message(_) if self.is_delimited => wire::GROUP_START,
            Kind::Message(_) => wire::LENGTH,
        }
    }

    pub(super) fn accepts(&self, wire_type: u64) -> bool {
        match (self.kind, wire_type) {
            (Kind::Message(_), wire::LENGTH | wire::GROUP_START) => true,
            (_, wire::LENGTH) if self.is_repeated() => true,
            _ => wire_type == self.wire_type(),
        }
    }

    /// The items in one occurrence of a repeated field. A malformed item is `None`.
    pub(super) fn unpack<'a>(&self, found: Wire<'a>) -> impl Iterator<Item = Option<Wire<'a>>> {
        let is_packed = self.kind.is_numeric() && matches!(found, Wire::Bytes(_));
        let mut packed = if is_packed { found.bytes() } else { &[] };
        let next = move || (!packed.is_empty()).then(|| wire::value(self.wire_type(), &mut packed));
        std::iter::from_fn(next).chain((!is_packed).then_some(Some(found)))
    }
}

impl Kind {
    /// Whether a repeated field of this type can be packed.
    pub(super) fn is_numeric(self) -> bool {
        !matches!(
            self,
            Kind::Scalar(Scalar::String | Scalar::Bytes) | Kind::Message(_)
        )
    }
}
