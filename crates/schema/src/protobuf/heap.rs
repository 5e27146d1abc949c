//! The memory of the syntax tree and of the linked types.

use super::ast::{
    Declarations, Enum, EnumValue, Field, File, ImportKind, Key, Message, Method, Oneof, Options,
    Range, Reserved, Service, Setting, Syntax, Type, Value,
};
use super::types::{EnumType, Extension, FieldType, FileType, MessageType, Symbol, Types};
use crate::heap::{Heap, heap_of_fields, no_heap};

no_heap!(ImportKind, Range, Symbol);

heap_of_fields! {
    File { syntax, package, imports, options, declarations, services }
    Declarations { messages, enums, extensions }
    Message {
        name, options, reserved, fields, oneofs, extension_ranges, nested;
        origin, visibility
    }
    Field { name, kind, extendee, options; number, label, form, oneof }
    Oneof { name, options }
    Enum { name, options, reserved, values; visibility }
    EnumValue { name, options; number }
    Service { name, options, methods }
    Method { name, input, output, options; streams_input, streams_output }
    Options { settings, encoded }
    Setting { name, value }

    Types { files, messages, enums, extensions, symbols, extension_numbers }
    FileType { path, package, messages, public_imports, sees }
    MessageType {
        full_name, nested, oneofs, extension_ranges, fields, field_names, json_names,
        without_presence, required;
        file, origin, is_map_entry
    }
    FieldType { name, json_name; number, kind, cardinality, is_packed, is_delimited, oneof }
    EnumType { full_name, names, numbers }
    Extension { full_name, resolved }
}

impl Heap for Syntax {
    fn heap_bytes(&self) -> usize {
        match self {
            Syntax::Unstated | Syntax::Proto2 | Syntax::Proto3 => 0,
            Syntax::Edition(it) => it.heap_bytes(),
        }
    }
}

impl Heap for Type {
    fn heap_bytes(&self) -> usize {
        match self {
            Type::Scalar(_) => 0,
            Type::Named(it) => it.heap_bytes(),
        }
    }
}

impl Heap for Reserved {
    fn heap_bytes(&self) -> usize {
        match self {
            Reserved::Numbers(_) => 0,
            Reserved::Name(it) => it.heap_bytes(),
        }
    }
}

impl Heap for Key {
    fn heap_bytes(&self) -> usize {
        match self {
            Key::Field(it) | Key::Extension(it) => it.heap_bytes(),
        }
    }
}

impl Heap for Value {
    fn heap_bytes(&self) -> usize {
        match self {
            Value::Word(it) => it.heap_bytes(),
            Value::Text(it) => it.heap_bytes(),
            Value::List(it) => it.heap_bytes(),
            Value::Message(it) => it.heap_bytes(),
        }
    }
}
