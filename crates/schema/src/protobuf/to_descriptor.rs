//! Builds the `FileDescriptorProto` that clients request with `format=serialized`.
//!
//! A client loads it into a descriptor pool, so it omits what a pool would refuse and records do
//! not need: imports that are not available, and declarations and options that depend on them.

use std::collections::{HashMap, HashSet};

use prost::Message as _;

use super::ast::*;
use super::compile::interpreter;
use super::descriptor::*;
use super::options::{Interpreter, default_value};
use super::scalar::Scalar;
use super::tokens::octal;
use super::types::{Kind, ROOT, Types};
use crate::Error;

/// A schema has no path. Clients replace this with the name of the reference.
const FILE_NAME: &str = "default";

pub(super) fn write(file: &File, types: &Types) -> Result<Vec<u8>, Error> {
    let writer = Writer {
        interpreter: interpreter(types)?,
        is_proto3: file.syntax == Syntax::Proto3,
    };
    let scope = &file.package;
    let declarations = &file.declarations;
    let mut proto = FileProto {
        name: FILE_NAME.to_owned(),
        package: scope.clone(),
        message_type: writer.messages(scope, declarations)?,
        enum_type: convert(&declarations.enums, |it| writer.choice(scope, it))?,
        service: convert(&file.services, |it| writer.service(scope, it))?,
        extension: writer.fields(scope, &declarations.extensions)?,
        options: writer.options(Owner::File, scope, &file.options)?,
        ..FileProto::default()
    };
    match &file.syntax {
        Syntax::Unstated | Syntax::Proto2 => {}
        Syntax::Proto3 => proto.syntax = "proto3".to_owned(),
        Syntax::Edition(name) => {
            proto.syntax = "editions".to_owned();
            let known = EDITIONS.iter().find(|(known, _)| known == name);
            proto.edition = known.map(|(_, number)| *number);
        }
    }
    let available: HashSet<&str> = types.files[1..].iter().map(|it| &*it.path).collect();
    let mut indexes = HashMap::new();
    for (kind, path) in file.imports.iter().filter(|it| available.contains(&*it.1)) {
        if *kind == ImportKind::Option {
            proto.option_dependency.push(path.clone());
            continue;
        }
        let index = *indexes.entry(path).or_insert_with(|| {
            proto.dependency.push(path.clone());
            proto.dependency.len() as i32 - 1
        });
        match kind {
            ImportKind::Public => proto.public_dependency.push(index),
            ImportKind::Weak => proto.weak_dependency.push(index),
            ImportKind::Plain | ImportKind::Option => {}
        }
    }
    Ok(proto.encode_to_vec())
}

struct Writer<'a> {
    interpreter: Interpreter<'a>,
    is_proto3: bool,
}

impl Writer<'_> {
    fn options(&self, owner: Owner, scope: &str, options: &Options) -> Result<Vec<u8>, Error> {
        Ok(self.interpreter.encode(owner, scope, &options.settings)?.0)
    }

    /// The full name of a message with a leading dot, or `None` if the message is not defined.
    fn message_name(&self, scope: &str, name: &str) -> Result<Option<String>, Error> {
        let Interpreter { types, budget, .. } = &self.interpreter;
        let found = types.find_type((ROOT, scope), name, budget)?;
        Ok(found.map(|it| format!(".{}", types.name(it.item))))
    }

    /// The entries of `map<>` fields come last, so that the other messages have the same indexes as
    /// in the text.
    fn messages(&self, scope: &str, within: &Declarations) -> Result<Vec<MessageProto>, Error> {
        let mut messages: Vec<_> = within.messages.iter().collect();
        messages.sort_by_key(|it| it.origin == Origin::MapField);
        convert(&messages, |it| self.message(scope, it))
    }

    fn message(&self, outer: &str, message: &Message) -> Result<MessageProto, Error> {
        let scope = &full_name(outer, &message.name);
        let (reserved_range, reserved_name) = reserved(&message.reserved, 1);
        let mut proto = MessageProto {
            name: message.name.clone(),
            field: self.fields(scope, &message.fields)?,
            nested_type: self.messages(scope, &message.nested)?,
            enum_type: convert(&message.nested.enums, |it| self.choice(scope, it))?,
            extension_range: convert(&message.extension_ranges, |(numbers, options)| {
                let options = self.options(Owner::ExtensionRange, outer, options)?;
                Ok(RangeProto {
                    options,
                    ..range(*numbers, 1)
                })
            })?,
            extension: self.fields(scope, &message.nested.extensions)?,
            options: self.options(Owner::Message, outer, &message.options)?,
            oneof_decl: convert(&message.oneofs, |oneof| {
                Ok(OneofProto {
                    name: oneof.name.clone(),
                    options: self.options(Owner::Oneof, scope, &oneof.options)?,
                })
            })?,
            reserved_range,
            reserved_name,
            visibility: message.visibility.map_or(0, |it| it as i32),
        };
        add_synthetic_oneofs(&mut proto);
        Ok(proto)
    }

    fn fields(&self, scope: &str, fields: &[Field]) -> Result<Vec<FieldProto>, Error> {
        let fields = fields.iter().map(|it| self.field(scope, it));
        fields.filter_map(Result::transpose).collect()
    }

    /// Returns `None` for an extension that needs a type that is not defined.
    fn field(&self, scope: &str, field: &Field) -> Result<Option<FieldProto>, Error> {
        let Interpreter { types, budget, .. } = &self.interpreter;
        let extendee = match field.extendee.as_str() {
            "" => Some(String::new()),
            name => self.message_name(scope, name)?,
        };
        let (Some(kind), Some(extendee)) = (types.kind(scope, &field.kind, budget)?, extendee)
        else {
            return Ok(None);
        };
        let named = |number| (number, format!(".{}", types.name(kind)));
        let (kind_number, type_name) = match (kind, field.form) {
            (Kind::Scalar(scalar), _) => (scalar as i32, String::new()),
            (Kind::Enum(_), _) => named(TYPE_ENUM),
            (Kind::Message(_), Form::Group(_)) => named(TYPE_GROUP),
            (Kind::Message(_), _) => named(TYPE_MESSAGE),
        };
        let can_have_default = !self.is_proto3 && field.label != Label::Repeated;
        let default = field.options.get("default").filter(|_| can_have_default);
        let default_value = match default.and_then(|it| default_value(types, kind, it)) {
            Some(Value::Text(bytes)) if kind == Kind::Scalar(Scalar::Bytes) => {
                Some(bytes.into_iter().map(escape).collect())
            }
            value => value.and_then(|it| it.as_str().map(str::to_owned)),
        };
        Ok(Some(FieldProto {
            name: field.name.clone(),
            extendee,
            number: field.number,
            label: match field.label {
                Label::None | Label::Optional => LABEL_OPTIONAL,
                Label::Required => LABEL_REQUIRED,
                Label::Repeated => LABEL_REPEATED,
            },
            kind: kind_number,
            type_name,
            default_value,
            options: self.options(Owner::Field, scope, &field.options)?,
            oneof_index: field.oneof.map(|index| index as i32),
            json_name: field.options.text("json_name").map(str::to_owned),
            proto3_optional: self.is_proto3 && field.label == Label::Optional,
        }))
    }

    fn choice(&self, scope: &str, choice: &Enum) -> Result<EnumProto, Error> {
        let (reserved_range, reserved_name) = reserved(&choice.reserved, 0);
        Ok(EnumProto {
            name: choice.name.clone(),
            value: convert(&choice.values, |value| {
                Ok(EnumValueProto {
                    name: value.name.clone(),
                    number: Some(value.number),
                    options: self.options(Owner::EnumValue, scope, &value.options)?,
                })
            })?,
            options: self.options(Owner::Enum, scope, &choice.options)?,
            reserved_range,
            reserved_name,
            visibility: choice.visibility.map_or(0, |it| it as i32),
        })
    }

    fn service(&self, scope: &str, service: &Service) -> Result<ServiceProto, Error> {
        let mut methods = Vec::new();
        for method in &service.methods {
            if let Some(input_type) = self.message_name(scope, &method.input)?
                && let Some(output_type) = self.message_name(scope, &method.output)?
            {
                methods.push(MethodProto {
                    name: method.name.clone(),
                    input_type,
                    output_type,
                    options: self.options(Owner::Method, scope, &method.options)?,
                    client_streaming: method.streams_input,
                    server_streaming: method.streams_output,
                });
            }
        }
        Ok(ServiceProto {
            name: service.name.clone(),
            method: methods,
            options: self.options(Owner::Service, scope, &service.options)?,
        })
    }
}

/// Gives each `optional` field of proto3 a oneof of its own, named as `protoc` does.
fn add_synthetic_oneofs(message: &mut MessageProto) {
    let fields = message.field.iter().map(|it| it.name.clone());
    let oneofs = message.oneof_decl.iter().map(|it| it.name.clone());
    let mut taken: HashSet<String> = fields.chain(oneofs).collect();
    for field in message.field.iter_mut().filter(|it| it.proto3_optional) {
        let mut name = format!("_{}", field.name.strip_prefix('_').unwrap_or(&field.name));
        while !taken.insert(name.clone()) {
            name.insert(0, 'X');
        }
        field.oneof_index = Some(message.oneof_decl.len() as i32);
        let options = Vec::new();
        message.oneof_decl.push(OneofProto { name, options });
    }
}

fn convert<T, U>(items: &[T], one: impl FnMut(&T) -> Result<U, Error>) -> Result<Vec<U>, Error> {
    items.iter().map(one).collect()
}

/// `past_last` is 1 if the range excludes its end.
fn range(numbers: Range, past_last: i32) -> RangeProto {
    RangeProto {
        start: Some(numbers.first),
        end: Some(numbers.last.saturating_add(past_last)),
        options: Vec::new(),
    }
}

fn reserved(statements: &[Vec<Reserved>], past_last: i32) -> (Vec<RangeProto>, Vec<String>) {
    let (mut ranges, mut names) = (Vec::new(), Vec::new());
    for item in statements.iter().flatten() {
        match item {
            Reserved::Numbers(numbers) => ranges.push(range(*numbers, past_last)),
            Reserved::Name(name) => names.push(name.clone()),
        }
    }
    (ranges, names)
}

/// The default of a `bytes` field has C escapes.
fn escape(byte: u8) -> String {
    match byte {
        b' '..=b'~' | b'\n' | b'\r' | b'\t' => byte.escape_ascii().to_string(),
        _ => octal(byte),
    }
}
