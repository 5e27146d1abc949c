//! The memory of the syntax tree and of the linked types.

use super::ast::{
    Declarations, Enum, EnumValue, Field, File, ImportKind, Key, Message, Method, Oneof, Options,
    Range, Reserved, Service, Setting, Syntax, Type, Value,
};
use super::types::{EnumType, Extension, FieldType, FileType, MessageType, Symbol, Types};
use crate::heap::{heap_of_fields, heap_of_variants, no_heap};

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

heap_of_variants! {
    Syntax { Edition; Unstated, Proto2, Proto3 }
    Type { Named; Scalar }
    Reserved { Name; Numbers }
    Key { Field, Extension }
    Value { Word, Text, List, Message }
}
