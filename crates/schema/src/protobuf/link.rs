//! Resolves the names in a schema and its imports, and applies the defaults of each syntax.

use std::collections::HashMap;

use super::ast::{Declarations, Enum, Field, File, Form, ImportKind, Label, Message, Syntax, Type};
use super::ast::{camel_case, check_name_length, full_name};
use super::error::{invalid, within};
use crate::budget::Budget;

use super::types::*;
use crate::Error;

/// `files` has the path and the tree of each file, starting with the schema's own.
pub(super) fn link(files: &[(String, File)]) -> Result<Types, Error> {
    let mut linker = Linker {
        types: Types::default(),
        messages: Vec::new(),
        extensions: Vec::new(),
        budget: Budget::protobuf(),
    };
    linker.add_files(files)?;
    for (index, (_, file)) in files.iter().enumerate() {
        let messages = linker.declare(index, &file.package, &file.declarations)?;
        linker.types.files[index].messages = messages;
    }
    let defaults: Vec<_> = files.iter().map(|(_, file)| Defaults::of(file)).collect();
    for (index, message) in std::mem::take(&mut linker.messages).into_iter().enumerate() {
        let file = linker.types.messages[index].file;
        linker.define_message(index, message, defaults[file])?;
    }
    for (index, (file, field)) in std::mem::take(&mut linker.extensions)
        .into_iter()
        .enumerate()
    {
        linker.define_extension(index, file, field, defaults[file])?;
    }
    Ok(linker.types)
}

/// How a file's fields behave unless they have options.
#[derive(Clone, Copy)]
struct Defaults {
    has_presence: bool,
    is_packed: bool,
    is_delimited: bool,
}

impl Defaults {
    fn of(file: &File) -> Defaults {
        let has_feature = |name, value| file.options.feature(name) == Some(value);
        match file.syntax {
            Syntax::Unstated | Syntax::Proto2 | Syntax::Proto3 => Defaults {
                has_presence: file.syntax != Syntax::Proto3,
                is_packed: file.syntax == Syntax::Proto3,
                is_delimited: false,
            },
            Syntax::Edition(_) => Defaults {
                has_presence: !has_feature("field_presence", "IMPLICIT"),
                is_packed: !has_feature("repeated_field_encoding", "EXPANDED"),
                is_delimited: has_feature("message_encoding", "DELIMITED"),
            },
        }
    }
}

struct Linker<'a> {
    types: Types,
    /// The tree of each message in `types`.
    messages: Vec<&'a Message>,
    /// The file and the tree of each extension in `types`.
    extensions: Vec<(usize, &'a Field)>,
    budget: Budget,
}

impl<'a> Linker<'a> {
    fn add_files(&mut self, files: &[(String, File)]) -> Result<(), Error> {
        let paths = files.iter().map(|(path, _)| path.as_str());
        let indexes: HashMap<&str, usize> = paths.zip(0..).skip(1).collect();
        let imported = |file: &File, select: fn(ImportKind) -> bool| -> Vec<usize> {
            let imports = file.imports.iter().filter(|(kind, _)| select(*kind));
            imports
                .filter_map(|(_, path)| indexes.get(&**path).copied())
                .collect()
        };
        for (path, file) in files {
            self.types.files.push(FileType {
                path: path.clone(),
                package: file.package.clone(),
                messages: Vec::new(),
                public_imports: imported(file, |kind| kind == ImportKind::Public),
                sees: Vec::new(),
            });
        }
        for (index, (_, file)) in files.iter().enumerate() {
            let (mut sees, mut next) = (vec![false; files.len()], imported(file, |_| true));
            sees[index] = true;
            while let Some(other) = next.pop() {
                self.budget.spend(1)?;
                if !std::mem::replace(&mut sees[other], true) {
                    next.extend(&self.types.files[other].public_imports);
                }
            }
            self.types.files[index].sees = sees;
        }
        Ok(())
    }

    /// Adds the names of a scope, and returns its messages.
    fn declare(
        &mut self,
        file: usize,
        scope: &str,
        declarations: &'a Declarations,
    ) -> Result<Vec<usize>, Error> {
        let mut messages = Vec::new();
        for message in &declarations.messages {
            let index = self.types.messages.len();
            let symbol = Symbol::Type(Kind::Message(index));
            let name = self.add_symbol(file, full_name(scope, &message.name), symbol)?;
            self.messages.push(message);
            self.types.messages.push(MessageType {
                full_name: name.clone(),
                file,
                origin: message.origin,
                is_map_entry: message.map_entry().is_some(),
                nested: Vec::new(),
                oneofs: message.oneofs.iter().map(|it| it.name.clone()).collect(),
                extension_ranges: message.extension_ranges.iter().map(|it| it.0).collect(),
                fields: Vec::new(),
                field_names: HashMap::new(),
                json_names: HashMap::new(),
                without_presence: Vec::new(),
                required: Vec::new(),
            });
            self.types.messages[index].nested = self.declare(file, &name, &message.nested)?;
            messages.push(index);
        }
        for choice in &declarations.enums {
            let symbol = Symbol::Type(Kind::Enum(self.types.enums.len()));
            let name = self.add_symbol(file, full_name(scope, &choice.name), symbol)?;
            self.types.enums.push(enum_type(name, choice));
        }
        for field in &declarations.extensions {
            let symbol = Symbol::Extension(self.types.extensions.len());
            let full_name = self.add_symbol(file, full_name(scope, &field.name), symbol)?;
            self.extensions.push((file, field));
            self.types.extensions.push(Extension {
                full_name,
                resolved: None,
            });
        }
        Ok(messages)
    }

    fn add_symbol(&mut self, file: usize, name: String, symbol: Symbol) -> Result<String, Error> {
        check_name_length(&name)?;
        self.budget.spend(2 * name.len())?;
        let declarations = self.types.symbols.entry(name.clone()).or_default();
        declarations.push((file, symbol));
        Ok(name)
    }

    fn define_message(
        &mut self,
        index: usize,
        tree: &Message,
        mut defaults: Defaults,
    ) -> Result<(), Error> {
        let message = &self.types.messages[index];
        let place = (message.file, message.full_name.as_str());
        defaults.is_delimited &= !message.is_map_entry;
        let mut fields = Vec::with_capacity(tree.fields.len());
        for field in &tree.fields {
            let path = |error| within(full_name(place.1, &field.name), error);
            fields.push(self.field(place, field, defaults).map_err(path)?);
        }
        fields.sort_by_key(|it| it.number);
        fields.dedup_by_key(|it| it.number);
        let message = &mut self.types.messages[index];
        let mut uses: HashMap<String, usize> = HashMap::new();
        for field in &fields {
            *uses.entry(field.json_name.clone()).or_default() += 1;
        }
        for (index, field) in fields.iter_mut().enumerate() {
            let names = &mut message.field_names;
            names.entry(field.json_name.clone()).or_insert(index);
            names.insert(field.name.clone(), index);
            // A JSON name must identify its field.
            if uses[&field.json_name] > 1 {
                field.json_name = field.name.clone();
            }
            message.json_names.insert(field.json_name.clone(), index);
            match field.cardinality {
                Cardinality::Optional => {}
                Cardinality::Required => message.required.push(index),
                Cardinality::Implicit | Cardinality::Repeated => {
                    message.without_presence.push(index);
                }
            }
        }
        message.fields = fields;
        Ok(())
    }

    fn define_extension(
        &mut self,
        index: usize,
        file: usize,
        tree: &Field,
        mut defaults: Defaults,
    ) -> Result<(), Error> {
        let name = &self.types.extensions[index].full_name;
        let place = (file, name.rsplit_once('.').map_or("", |(scope, _)| scope));
        defaults.has_presence = true;
        let extendee = self.types.find_type(place, &tree.extendee, &self.budget)?;
        match (
            extendee.map(|it| it.item),
            self.field(place, tree, defaults),
        ) {
            (_, Err(error @ Error::Limit(_))) => return Err(error),
            (Some(Kind::Message(extendee)), Ok(mut field)) => {
                field.json_name = format!("[{name}]");
                let name = self.types.messages[extendee].full_name.clone();
                let numbers = self.types.extension_numbers.entry(name).or_default();
                numbers.entry(field.number).or_insert(index);
                self.types.extensions[index].resolved = Some((extendee, field));
            }
            // Records can be decoded without extensions. `check` refuses this in a new schema.
            _ => {}
        }
        Ok(())
    }

    fn field(
        &self,
        place: (usize, &str),
        field: &Field,
        defaults: Defaults,
    ) -> Result<FieldType, Error> {
        let kind = match &field.kind {
            Type::Scalar(scalar) => Kind::Scalar(*scalar),
            Type::Named(name) => {
                let found = self.types.find_type(place, name, &self.budget)?;
                found.ok_or_else(|| undefined(name))?.item
            }
        };
        let options = &field.options;
        let feature = |name, value| options.feature(name).map(|it| it == value);
        let is_message = matches!(kind, Kind::Message(_));
        let has_presence = feature("field_presence", "EXPLICIT").unwrap_or(defaults.has_presence);
        let cardinality = match field.label {
            Label::Repeated => Cardinality::Repeated,
            Label::Required => Cardinality::Required,
            _ if feature("field_presence", "LEGACY_REQUIRED") == Some(true) => {
                Cardinality::Required
            }
            Label::None if !has_presence && !is_message && field.oneof.is_none() => {
                Cardinality::Implicit
            }
            Label::None | Label::Optional => Cardinality::Optional,
        };
        let is_packed = (options.text("packed").map(|it| it == "true"))
            .or(feature("repeated_field_encoding", "PACKED"))
            .unwrap_or(defaults.is_packed);
        let is_delimited = match (field.form, kind) {
            (Form::Group(_), _) => true,
            (_, Kind::Message(index)) if !self.types.messages[index].is_map_entry => {
                feature("message_encoding", "DELIMITED").unwrap_or(defaults.is_delimited)
            }
            _ => false,
        };
        let json_name = options.text("json_name").map(str::to_owned);
        Ok(FieldType {
            name: field.name.clone(),
            json_name: json_name.unwrap_or_else(|| camel_case(&field.name)),
            number: field.number as u32,
            kind,
            cardinality,
            is_packed: is_packed && kind.is_numeric() && field.label == Label::Repeated,
            is_delimited,
            oneof: field.oneof,
        })
    }
}

pub(super) fn undefined(name: &str) -> Error {
    invalid!("the type '{name}' is not defined")
}

fn enum_type(full_name: String, choice: &Enum) -> EnumType {
    // The first of several aliases is inserted last.
    let values = || choice.values.iter().rev();
    EnumType {
        full_name,
        names: values().map(|it| (it.number, it.name.clone())).collect(),
        numbers: values().map(|it| (it.name.clone(), it.number)).collect(),
    }
}
