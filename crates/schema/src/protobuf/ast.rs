//! The syntax tree of one `.proto` file, which keeps everything except comments and formatting.
//!
//! Names are as written. Messages keep their order, because message indexes depend on it.

use super::scalar::Scalar;
use crate::Error;
use crate::limits::check_size;

pub(super) const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;
/// The length of an identifier or of a type's full name.
const NAME_BYTES_MAX: usize = 1_024;
/// Maximum nesting depth of messages in an option, counting both its name and its value.
pub(super) const OPTION_DEPTH_MAX: usize = 32;
/// The names of the editions, and their numbers in a descriptor.
pub(super) const EDITIONS: [(&str, i32); 3] = [("2023", 1_000), ("2024", 1_001), ("2026", 1_002)];

#[derive(Clone)]
pub(super) struct File {
    pub(super) syntax: Syntax,
    pub(super) package: String,
    pub(super) imports: Vec<(ImportKind, String)>,
    pub(super) options: Options,
    pub(super) declarations: Declarations,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Means proto2.
    Unstated,
    Proto2,
    Proto3,
    Edition(String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImportKind {
    Plain,
    Public,
    Weak,
    Option,
}

/// What both a file and a message can declare.
#[derive(Clone)]
pub(super) struct Declarations {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) extensions: Vec<Field>,
}

/// The discriminants are those of `SymbolVisibility`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Visibility {
    Local = 1,
    Export = 2,
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) name: String,
    pub(super) origin: Origin,
    pub(super) visibility: Option<Visibility>,
    pub(super) options: Options,
    /// The items of each `reserved` statement.
    pub(super) reserved: Vec<Vec<Reserved>>,
    /// Includes the members of the oneofs.
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<Oneof>,
    pub(super) extension_ranges: Vec<(Range, Options)>,
    pub(super) nested: Declarations,
}

/// The statement that declares a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A `message` statement, even if it has the option `map_entry`.
    Message,
    MapField,
    GroupField,
}

#[derive(Clone)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) label: Label,
    pub(super) kind: Type,
    pub(super) form: Form,
    pub(super) oneof: Option<usize>,
    /// Empty unless the field is an extension.
    pub(super) extendee: String,
    /// Includes `default` and `json_name`.
    pub(super) options: Options,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Label {
    None,
    Optional,
    Required,
    Repeated,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Type {
    Scalar(Scalar),
    Named(String),
}

/// A map or a group also declares a message, with this index among the messages of its scope.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Map(usize),
    Group(usize),
}

#[derive(Clone)]
pub(super) struct Oneof {
    pub(super) name: String,
    pub(super) options: Options,
}

/// Includes both ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Range {
    pub(super) first: i32,
    pub(super) last: i32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reserved {
    Numbers(Range),
    Name(String),
}

#[derive(Clone)]
pub(super) struct Enum {
    pub(super) name: String,
    pub(super) visibility: Option<Visibility>,
    pub(super) options: Options,
    pub(super) reserved: Vec<Vec<Reserved>>,
    pub(super) values: Vec<EnumValue>,
}

#[derive(Clone)]
pub(super) struct EnumValue {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Options,
}

#[derive(Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Options,
    pub(super) methods: Vec<Method>,
}

#[derive(Clone)]
pub(super) struct Method {
    pub(super) name: String,
    pub(super) input: String,
    pub(super) output: String,
    pub(super) streams_input: bool,
    pub(super) streams_output: bool,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Options {
    pub(super) settings: Vec<Setting>,
    /// The encoded options message from a descriptor. It is kept until the imports that name its
    /// fields are linked.
    pub(super) encoded: Vec<u8>,
}

/// One option. Its name is a path, such as `(rules).string.min_len`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) name: Vec<Key>,
    pub(super) value: Value,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Field(String),
    Extension(String),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// A number or an identifier, as written.
    Word(String),
    /// The content of a string literal.
    Text(Vec<u8>),
    List(Vec<Value>),
    Message(Vec<(Key, Value)>),
}

impl Key {
    pub(super) fn is_field(&self, name: &str) -> bool {
        matches!(self, Key::Field(field) if field == name)
    }
}

impl Value {
    /// The content of a word or of a string. Confluent's parser accepts `"true"` for `true`.
    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Value::Word(word) => Some(word),
            Value::Text(text) => std::str::from_utf8(text).ok(),
            Value::List(_) | Value::Message(_) => None,
        }
    }
}

impl Setting {
    pub(super) fn new(name: &str, value: Value) -> Setting {
        let name = vec![Key::Field(name.to_owned())];
        Setting { name, value }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        matches!(&self.name[..], [key] if key.is_field(name))
    }

    /// Whether a descriptor has this option in the field itself, and not in its options message.
    pub(super) fn is_pseudo(&self) -> bool {
        self.is_named("default") || self.is_named("json_name")
    }
}

impl Options {
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        let setting = self.settings.iter().rfind(|it| it.is_named(name));
        setting.map(|it| &it.value)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str()
    }

    /// Reads `features.NAME = VALUE` or `features = { NAME: VALUE }`.
    pub(super) fn feature(&self, name: &str) -> Option<&str> {
        let mut settings = self.settings.iter().rev();
        settings.find_map(|setting| match (&setting.name[..], &setting.value) {
            ([first, ..], _) if !first.is_field("features") => None,
            ([_, key], value) if key.is_field(name) => value.as_str(),
            ([_], Value::Message(entries)) => {
                let (_, value) = entries.iter().rfind(|(key, _)| key.is_field(name))?;
                value.as_str()
            }
            _ => None,
        })
    }
}

impl Message {
    /// The key and the value, if this is a well-formed entry of a map.
    pub(super) fn map_entry(&self) -> Option<[&Field; 2]> {
        let [key, value] = &self.fields[..] else {
            return None;
        };
        let is_singular = |it: &Field| matches!(it.label, Label::None | Label::Optional);
        let is_entry = self.options.text("map_entry") == Some("true")
            && (key.number, value.number) == (1, 2)
            && matches!(key.kind, Type::Scalar(scalar) if scalar.can_be_map_key())
            && is_singular(key)
            && is_singular(value);
        is_entry.then_some([key, value])
    }
}

pub(super) fn full_name(scope: &str, name: &str) -> String {
    let dot = if scope.is_empty() { "" } else { "." };
    [scope, dot, name].concat()
}

pub(super) fn check_name_length(name: &str) -> Result<(), Error> {
    check_size("a name", name.len(), NAME_BYTES_MAX)
}

/// The JSON name of a field without the option `json_name`.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut result = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        result.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        result.push_str(letters.as_str());
    }
    result
}

/// The kind of declaration that has options.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    File,
    Message,
    Field,
    Oneof,
    ExtensionRange,
    Enum,
    EnumValue,
    Service,
    Method,
}

/// A part of the tree that [`File::visit`] reaches.
pub(super) enum Node<'a> {
    /// Visited after the nodes inside it.
    Message(&'a mut Message),
    Enum(&'a mut Enum),
    Field(&'a mut Field),
    TypeName(&'a mut String),
    Options(Owner, &'a mut Options),
}

type Visitor<'a> = dyn FnMut(&str, Node<'_>) -> Result<(), Error> + 'a;

impl File {
    /// Calls `visit` for each node, with the scope in which its names are resolved.
    pub(super) fn visit(&mut self, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let scope = &self.package;
        visit(scope, Node::Options(Owner::File, &mut self.options))?;
        self.declarations.visit(scope, visit)?;
        for service in &mut self.services {
            visit(scope, Node::Options(Owner::Service, &mut service.options))?;
            for method in &mut service.methods {
                visit(scope, Node::TypeName(&mut method.input))?;
                visit(scope, Node::TypeName(&mut method.output))?;
                visit(scope, Node::Options(Owner::Method, &mut method.options))?;
            }
        }
        Ok(())
    }
}

impl Declarations {
    fn visit(&mut self, scope: &str, visit: &mut Visitor<'_>) -> Result<(), Error> {
        for message in &mut self.messages {
            let inner = full_name(scope, &message.name);
            check_name_length(&inner)?;
            visit(scope, Node::Options(Owner::Message, &mut message.options))?;
            for (_, options) in &mut message.extension_ranges {
                visit(scope, Node::Options(Owner::ExtensionRange, options))?;
            }
            for oneof in &mut message.oneofs {
                visit(&inner, Node::Options(Owner::Oneof, &mut oneof.options))?;
            }
            for field in &mut message.fields {
                field.visit(&inner, visit)?;
            }
            message.nested.visit(&inner, visit)?;
            visit(scope, Node::Message(message))?;
        }
        for choice in &mut self.enums {
            visit(scope, Node::Options(Owner::Enum, &mut choice.options))?;
            for value in &mut choice.values {
                visit(scope, Node::Options(Owner::EnumValue, &mut value.options))?;
            }
            visit(scope, Node::Enum(choice))?;
        }
        for field in &mut self.extensions {
            visit(scope, Node::TypeName(&mut field.extendee))?;
            field.visit(scope, visit)?;
        }
        Ok(())
    }
}

impl Field {
    fn visit(&mut self, scope: &str, visit: &mut Visitor<'_>) -> Result<(), Error> {
        if let Type::Named(name) = &mut self.kind {
            visit(scope, Node::TypeName(name))?;
        }
        visit(scope, Node::Options(Owner::Field, &mut self.options))?;
        visit(scope, Node::Field(self))
    }
}
