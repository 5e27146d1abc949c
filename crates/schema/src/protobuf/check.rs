//! The rules for a new schema, in addition to its grammar and the types of its fields.
//!
//! Like Confluent's registry, and unlike `protoc`, these accept unknown options, a value name in
//! two enums, aliases without `allow_alias`, a proto3 enum that does not start at 0, colliding JSON
//! names, and fields with reserved numbers or names.

use std::collections::HashSet;
use std::fmt::Display;
use std::hash::Hash;

use super::ast::full_name;
use super::ast::{Declarations, EDITIONS, Field, File, Message, Range, Reserved, Syntax, Type};
use super::error::{invalid, within};
use super::link::undefined;
use super::options::default_value;
use super::types::{Kind, ROOT, Types};
use crate::Error;
use crate::budget::Budget;

pub(super) fn check(file: &File, types: &Types) -> Result<(), Error> {
    if let Syntax::Edition(name) = &file.syntax
        && !EDITIONS.iter().any(|(known, _)| known == name)
    {
        return Err(invalid!("the edition '{name}' is not supported"));
    }
    let budget = Budget::protobuf();
    let checker = Checker { types, budget };
    let services = file.services.iter().map(|it| &it.name);
    unique("name", names(&file.declarations).chain(services))?;
    checker.declarations(&file.package, &file.declarations)?;
    for service in &file.services {
        let locate = |error| within(&service.name, error);
        unique("name", service.methods.iter().map(|it| &it.name)).map_err(locate)?;
        for name in service
            .methods
            .iter()
            .flat_map(|it| [&it.input, &it.output])
        {
            checker.find_message(&file.package, name).map_err(locate)?;
        }
    }
    Ok(())
}

struct Checker<'a> {
    types: &'a Types,
    budget: Budget,
}

impl Checker<'_> {
    fn declarations(&self, scope: &str, declarations: &Declarations) -> Result<(), Error> {
        for message in &declarations.messages {
            let name = full_name(scope, &message.name);
            check_message(message).map_err(|error| within(&name, error))?;
            for field in &message.fields {
                let locate = |error| within(full_name(&name, &field.name), error);
                self.field(&name, field).map_err(locate)?;
            }
            self.declarations(&name, &message.nested)?;
        }
        for choice in &declarations.enums {
            let locate = |error| within(full_name(scope, &choice.name), error);
            if choice.values.is_empty() {
                return Err(locate(invalid("an enum needs at least one value")));
            }
            unique("name", choice.values.iter().map(|it| &it.name)).map_err(locate)?;
            check_ranges(ranges(&choice.reserved), i32::MIN).map_err(locate)?;
        }
        for field in &declarations.extensions {
            let locate = |error| within(full_name(scope, &field.name), error);
            self.extension(scope, field).map_err(locate)?;
        }
        Ok(())
    }

    fn field(&self, scope: &str, field: &Field) -> Result<(), Error> {
        let kind = match &field.kind {
            Type::Scalar(scalar) => Kind::Scalar(*scalar),
            Type::Named(name) => self.find(scope, name)?,
        };
        match field.options.get("default") {
            Some(value) if default_value(self.types, kind, value).is_none() => {
                let name = self.types.name(kind);
                Err(invalid!("the default is not a value of {name}"))
            }
            _ => Ok(()),
        }
    }

    fn extension(&self, scope: &str, field: &Field) -> Result<(), Error> {
        let extendee = &self.types.messages[self.find_message(scope, &field.extendee)?];
        let (ranges, number) = (&extendee.extension_ranges, field.number);
        self.budget.spend(ranges.len())?;
        if !ranges
            .iter()
            .any(|it| (it.first..=it.last).contains(&number))
        {
            let name = &extendee.full_name;
            return Err(invalid!("{name} has no extension range with {number}"));
        }
        self.field(scope, field)
    }

    fn find(&self, scope: &str, name: &str) -> Result<Kind, Error> {
        let found = self.types.find_type((ROOT, scope), name, &self.budget)?;
        let found = found.ok_or_else(|| undefined(name))?;
        if !self.types.files[ROOT].sees[found.file] {
            let path = &self.types.files[found.file].path;
            return Err(invalid!(
                "the type '{name}' is defined in '{path}', which is not imported"
            ));
        }
        Ok(found.item)
    }

    fn find_message(&self, scope: &str, name: &str) -> Result<usize, Error> {
        match self.find(scope, name)? {
            Kind::Message(index) => Ok(index),
            _ => Err(invalid!("'{name}' is not a message")),
        }
    }
}

fn check_message(message: &Message) -> Result<(), Error> {
    let fields = message.fields.iter().map(|it| &it.name);
    let oneofs = message.oneofs.iter().map(|it| &it.name);
    unique("name", names(&message.nested).chain(fields).chain(oneofs))?;
    unique("field number", message.fields.iter().map(|it| it.number))?;
    if message.options.text("map_entry") == Some("true") && message.map_entry().is_none() {
        return Err(invalid("a map entry needs exactly a key and a value"));
    }
    let extension_ranges = message.extension_ranges.iter().map(|(range, _)| *range);
    check_ranges(ranges(&message.reserved).chain(extension_ranges), 1)
}

fn names(declarations: &Declarations) -> impl Iterator<Item = &String> {
    let messages = declarations.messages.iter().map(|it| &it.name);
    let enums = declarations.enums.iter().map(|it| &it.name);
    let extensions = declarations.extensions.iter().map(|it| &it.name);
    messages.chain(enums).chain(extensions)
}

fn unique<T: Copy + Display + Eq + Hash>(
    what: &str,
    mut items: impl Iterator<Item = T>,
) -> Result<(), Error> {
    let mut seen = HashSet::new();
    match items.find(|item| !seen.insert(*item)) {
        Some(item) => Err(invalid!("the {what} '{item}' is used twice")),
        None => Ok(()),
    }
}

fn ranges(reserved: &[Vec<Reserved>]) -> impl Iterator<Item = Range> {
    reserved.iter().flatten().filter_map(|item| match item {
        Reserved::Numbers(range) => Some(*range),
        Reserved::Name(_) => None,
    })
}

fn check_ranges(mut ranges: impl Iterator<Item = Range>, lowest: i32) -> Result<(), Error> {
    match ranges.find(|it| it.first < lowest || it.first > it.last) {
        Some(Range { first, last }) => Err(invalid!("the range {first} to {last} is invalid")),
        None => Ok(()),
    }
}
