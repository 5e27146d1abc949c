//! Converts a descriptor, from a client or from the text parser, to a syntax tree.
//!
//! Every name is checked, so that the tree's text has the same meaning as the descriptor.

use std::collections::HashMap;

use prost::Message as _;

use super::ast::*;
use super::descriptor::*;
use super::error::invalid;
use super::scalar::Scalar;
use super::tokens::{is_identifier, is_word, unescape};
use crate::Error;
use crate::budget::Budget;

/// The text parser's limit, and a level for the entries of maps.
const MESSAGE_DEPTH_MAX: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The options are encoded.
    Descriptor,
    /// The value of each option is an index into these statements.
    Text(&'a [Extracted]),
}

/// A statement that was taken out of the text before the declarations were parsed.
pub(super) enum Extracted {
    /// `bytes` estimates the cost of copying the options. Each range of an `extensions` statement
    /// gets a copy.
    Options {
        settings: Vec<Setting>,
        bytes: usize,
    },
    Reserved(Vec<Reserved>),
    Visibility(Visibility),
}

pub(super) fn read(file: FileProto, source: Source<'_>) -> Result<File, Error> {
    let syntax = match (file.syntax.as_str(), file.edition.unwrap_or_default()) {
        ("" | "proto2", _) => Syntax::Proto2,
        ("proto3", _) => Syntax::Proto3,
        ("editions", number) => {
            let known = EDITIONS.iter().find(|(_, known)| *known == number);
            Syntax::Edition(known.map_or(number.to_string(), |(name, _)| (*name).to_owned()))
        }
        (name, _) => {
            return Err(invalid!("the syntax '{name}' is not supported"));
        }
    };
    let plain = |path| (ImportKind::Plain, path);
    let mut imports: Vec<_> = file.dependency.into_iter().map(plain).collect();
    for (kind, indexes) in [
        (ImportKind::Weak, file.weak_dependency),
        (ImportKind::Public, file.public_dependency),
    ] {
        for index in indexes {
            let import = usize::try_from(index)
                .ok()
                .and_then(|it| imports.get_mut(it));
            import
                .ok_or_else(|| invalid("an import index is out of range"))?
                .0 = kind;
        }
    }
    let for_options = file.option_dependency.into_iter();
    imports.extend(for_options.map(|path| (ImportKind::Option, path)));
    if !file.package.is_empty() {
        check_name(&file.package, file.package.split('.').all(is_identifier))?;
    }
    let reader = Reader {
        source,
        is_proto2: syntax == Syntax::Proto2,
        budget: Budget::protobuf(),
    };
    let messages = (file.message_type, file.enum_type);
    let (declarations, _) = reader.scope(messages, file.extension, Vec::new(), 0)?;
    Ok(File {
        syntax,
        package: file.package,
        imports,
        options: reader.options(file.options)?,
        declarations,
        services: convert(file.service, |it| reader.service(it))?,
    })
}

struct Reader<'a> {
    source: Source<'a>,
    is_proto2: bool,
    budget: Budget,
}

/// The statements in the body of a declaration that are not declarations themselves.
#[derive(Default)]
struct Body {
    options: Options,
    reserved: Vec<Vec<Reserved>>,
    visibility: Option<Visibility>,
    is_generated_entry: bool,
}

impl Reader<'_> {
    fn body(&self, encoded: Vec<u8>) -> Result<Body, Error> {
        let mut body = Body::default();
        let Source::Text(statements) = self.source else {
            body.options.encoded = encoded;
            return Ok(body);
        };
        let parsed = ParsedOptions::decode(&encoded[..]).map_err(invalid)?;
        body.is_generated_entry = parsed.map_entry;
        for option in parsed.uninterpreted_option {
            match statements.get(option.positive_int_value as usize) {
                Some(Extracted::Options { settings, bytes }) => {
                    self.budget.spend(*bytes)?;
                    body.options.settings.extend_from_slice(settings);
                }
                Some(Extracted::Reserved(items)) => body.reserved.push(items.clone()),
                Some(Extracted::Visibility(visibility)) => body.visibility = Some(*visibility),
                None => return Err(invalid("an option is malformed")),
            }
        }
        Ok(body)
    }

    fn options(&self, encoded: Vec<u8>) -> Result<Options, Error> {
        let body = self.body(encoded)?;
        if !body.reserved.is_empty() {
            return Err(invalid("only a message or an enum can have 'reserved'"));
        }
        Ok(body.options)
    }

    /// Converts the declarations and the fields of one scope, and links each map or group to the
    /// message that it declares.
    fn scope(
        &self,
        (messages, enums): (Vec<MessageProto>, Vec<EnumProto>),
        extensions: Vec<FieldProto>,
        fields: Vec<FieldProto>,
        depth: usize,
    ) -> Result<(Declarations, Vec<Field>), Error> {
        let mut messages = convert(messages, |it| self.message(it, depth + 1))?;
        let names = messages.iter().map(|it| it.name.clone());
        let indexes: HashMap<String, usize> = names.zip(0..).collect();
        let mut field = |proto: FieldProto| {
            let name = proto.type_name.rsplit('.').next().unwrap_or_default();
            let found = indexes
                .get(name)
                .map(|&index| (index, &mut messages[index]));
            let form = match (proto.kind, found) {
                (TYPE_MESSAGE, Some((index, entry))) if entry.origin == Origin::MapField => {
                    Form::Map(index)
                }
                (TYPE_GROUP, Some((index, group)))
                    if group.origin == Origin::Message
                        && proto.name == name.to_ascii_lowercase() =>
                {
                    group.origin = Origin::GroupField;
                    Form::Group(index)
                }
                (TYPE_GROUP, _) if self.is_proto2 => {
                    let name = &proto.name;
                    return Err(invalid!("the group '{name}' lacks its message"));
                }
                _ => Form::Plain,
            };
            self.field(proto, form)
        };
        let fields = convert(fields, &mut field)?;
        let mut extensions = convert(extensions, &mut field)?;
        for extension in &mut extensions {
            extension.extendee = type_name(std::mem::take(&mut extension.extendee))?;
            extension.oneof = None;
        }
        let declarations = Declarations {
            messages,
            enums: convert(enums, |it| self.choice(it))?,
            extensions,
        };
        Ok((declarations, fields))
    }

    fn message(&self, proto: MessageProto, depth: usize) -> Result<Message, Error> {
        if depth > MESSAGE_DEPTH_MAX {
            return Err(Error::Limit("the schema is too deeply nested".to_owned()));
        }
        let mut body = self.body(proto.options)?;
        let mut origin = Origin::Message;
        if body.is_generated_entry {
            origin = Origin::MapField;
            let setting = Setting::new("map_entry", Value::Word("true".to_owned()));
            body.options.settings.push(setting);
        }
        let types = (proto.nested_type, proto.enum_type);
        let (nested, mut fields) = self.scope(types, proto.extension, proto.field, depth)?;
        let oneofs = self.oneofs(proto.oneof_decl, &mut fields)?;
        let range = |proto: &RangeProto| Range {
            first: proto.start(),
            last: proto.end().saturating_sub(1).min(FIELD_NUMBER_MAX),
        };
        let ranges = proto.reserved_range.iter().map(range);
        body.reserved.extend(reserved(ranges, proto.reserved_name));
        for item in body.reserved.iter_mut().flatten() {
            if let Reserved::Numbers(range) = item {
                range.last = range.last.min(FIELD_NUMBER_MAX);
            }
        }
        let extension_range = |it: RangeProto| Ok((range(&it), self.options(it.options)?));
        Ok(Message {
            name: identifier(proto.name)?,
            origin,
            visibility: body.visibility.or(visibility(proto.visibility)),
            options: body.options,
            reserved: body.reserved,
            fields,
            oneofs,
            extension_ranges: convert(proto.extension_range, extension_range)?,
            nested,
        })
    }

    /// Drops the oneofs without members, which `optional` fields generate, and renumbers the rest.
    fn oneofs(&self, protos: Vec<OneofProto>, fields: &mut [Field]) -> Result<Vec<Oneof>, Error> {
        let mut protos: Vec<_> = protos.into_iter().map(Some).collect();
        let (mut oneofs, mut indexes) = (Vec::new(), HashMap::new());
        for index in fields.iter_mut().filter_map(|it| it.oneof.as_mut()) {
            if let Some(proto) = protos.get_mut(*index).and_then(Option::take) {
                indexes.insert(*index, oneofs.len());
                oneofs.push(Oneof {
                    name: identifier(proto.name)?,
                    options: self.options(proto.options)?,
                });
            }
            let found = indexes.get(index);
            *index = *found.ok_or_else(|| invalid("a oneof index is out of range"))?;
        }
        Ok(oneofs)
    }

    fn field(&self, proto: FieldProto, form: Form) -> Result<Field, Error> {
        let name = identifier(proto.name)?;
        if !(1..=FIELD_NUMBER_MAX).contains(&proto.number) {
            return Err(invalid!("the number of '{name}' is out of range"));
        }
        let oneof = proto.oneof_index.filter(|_| !proto.proto3_optional);
        let label = match proto.label {
            LABEL_REPEATED => Label::Repeated,
            LABEL_REQUIRED => Label::Required,
            _ if proto.proto3_optional || (self.is_proto2 && oneof.is_none()) => Label::Optional,
            _ => Label::None,
        };
        let kind = match Scalar::from_descriptor(proto.kind) {
            Some(scalar) if proto.type_name.is_empty() => Type::Scalar(scalar),
            _ => Type::Named(type_name(proto.type_name)?),
        };
        let mut options = self.options(proto.options)?;
        if let Some(text) = proto.default_value {
            let value = match kind {
                Type::Scalar(Scalar::Bytes) => Value::Text(unescape(&text)),
                Type::Scalar(Scalar::String) => Value::Text(text.into_bytes()),
                _ if is_word(&text) => Value::Word(text),
                _ => Value::Text(text.into_bytes()),
            };
            options.settings.push(Setting::new("default", value));
        }
        if let Some(json_name) = proto.json_name.filter(|it| *it != camel_case(&name)) {
            let value = Value::Text(json_name.into_bytes());
            options.settings.push(Setting::new("json_name", value));
        }
        Ok(Field {
            name,
            number: proto.number,
            label,
            kind,
            form,
            oneof: oneof.map(|index| usize::try_from(index).unwrap_or(usize::MAX)),
            extendee: proto.extendee,
            options,
        })
    }

    fn choice(&self, proto: EnumProto) -> Result<Enum, Error> {
        let mut body = self.body(proto.options)?;
        let ranges = proto.reserved_range.iter().map(|it| Range {
            first: it.start(),
            last: it.end(),
        });
        body.reserved.extend(reserved(ranges, proto.reserved_name));
        let values = convert(proto.value, |value| {
            Ok(EnumValue {
                number: value.number(),
                name: identifier(value.name)?,
                options: self.options(value.options)?,
            })
        })?;
        Ok(Enum {
            name: identifier(proto.name)?,
            visibility: body.visibility.or(visibility(proto.visibility)),
            options: body.options,
            reserved: body.reserved,
            values,
        })
    }

    fn service(&self, proto: ServiceProto) -> Result<Service, Error> {
        let methods = convert(proto.method, |method| {
            Ok(Method {
                name: identifier(method.name)?,
                input: type_name(method.input_type)?,
                output: type_name(method.output_type)?,
                streams_input: method.client_streaming,
                streams_output: method.server_streaming,
                options: self.options(method.options)?,
            })
        })?;
        Ok(Service {
            name: identifier(proto.name)?,
            options: self.options(proto.options)?,
            methods,
        })
    }
}

fn convert<T, U>(items: Vec<T>, one: impl FnMut(T) -> Result<U, Error>) -> Result<Vec<U>, Error> {
    items.into_iter().map(one).collect()
}

/// One statement for each range and each name.
fn reserved(
    ranges: impl Iterator<Item = Range>,
    names: Vec<String>,
) -> impl Iterator<Item = Vec<Reserved>> {
    let names = names.into_iter().map(Reserved::Name);
    ranges
        .map(Reserved::Numbers)
        .chain(names)
        .map(|it| vec![it])
}

fn visibility(number: i32) -> Option<Visibility> {
    let mut all = [Visibility::Local, Visibility::Export].into_iter();
    all.find(|it| *it as i32 == number)
}

fn identifier(name: String) -> Result<String, Error> {
    check_name(&name, is_identifier(&name)).map(|()| name)
}

fn type_name(name: String) -> Result<String, Error> {
    let relative = name.strip_prefix('.').unwrap_or(&name);
    check_name(relative, relative.split('.').all(is_identifier)).map(|()| name)
}

fn check_name(name: &str, is_valid: bool) -> Result<(), Error> {
    check_name_length(name)?;
    if is_valid {
        return Ok(());
    }
    Err(invalid!("'{name}' is not a valid name"))
}
