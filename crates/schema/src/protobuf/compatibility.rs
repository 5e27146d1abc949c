//! Decides whether a reader can read all data of a writer.
//!
//! Fields are matched by number, and messages by their name without the package. Names of fields,
//! oneofs and enums, the values of enums, services and options do not matter.

use std::collections::{HashMap, HashSet, VecDeque};

use super::ast::Origin;
use super::scalar::Scalar;
use super::types::{Cardinality, FieldType, Kind, MessageType, Types};
use crate::budget::Budget;
use crate::limits::INCOMPATIBILITIES_MAX;
use crate::{Error, Incompatibility};

/// The budget for comparing one field, apart from its names.
const FIELD_BYTES: usize = 16;

pub(super) fn compare(reader: &Types, writer: &Types) -> Result<Vec<Incompatibility>, Error> {
    let mut comparison = Comparison {
        reader,
        writer,
        pending: VecDeque::new(),
        seen: HashSet::new(),
        found: Vec::new(),
        budget: Budget::protobuf(),
    };
    let [new, old] = [reader, writer].map(|it| &it.files[it.main_file()].package);
    if new != old {
        let reason = format!("the reader has the package '{new}', but the writer has '{old}'");
        comparison.report("PACKAGE_CHANGED", &[], || reason);
    }
    let records: HashMap<_, _> = reader
        .records()
        .map(|it| (reader.local_name(it), it))
        .collect();
    for message in writer.records() {
        let name = writer.local_name(message);
        match records.get(name) {
            Some(&found) => comparison.schedule(found, message)?,
            // A group is removed with its field.
            None if writer.messages[message].origin == Origin::GroupField => {}
            None => comparison.report("MESSAGE_REMOVED", &[name], || {
                "the reader lacks this message of the writer".to_owned()
            }),
        }
    }
    while let Some((reader, writer)) = comparison.pending.pop_front()
        && comparison.found.len() < INCOMPATIBILITIES_MAX
    {
        comparison.messages(reader, writer)?;
    }
    Ok(comparison.found)
}

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    /// Pairs of a reader's and a writer's message. Each pair is compared once.
    pending: VecDeque<(usize, usize)>,
    seen: HashSet<(usize, usize)>,
    found: Vec<Incompatibility>,
    budget: Budget,
}

impl Comparison<'_> {
    fn report(&mut self, kind: &'static str, path: &[&str], reason: impl FnOnce() -> String) {
        if self.found.len() < INCOMPATIBILITIES_MAX {
            let (path, reason) = (format!("/{}", path.join("/")), reason());
            self.found.push(Incompatibility { kind, path, reason });
        }
    }

    fn schedule(&mut self, reader: usize, writer: usize) -> Result<(), Error> {
        if self.seen.insert((reader, writer)) {
            self.budget.spend(4 * FIELD_BYTES)?;
            self.pending.push_back((reader, writer));
        }
        Ok(())
    }

    fn messages(&mut self, reader_index: usize, writer_index: usize) -> Result<(), Error> {
        let types = self.reader;
        let (reader, writer) = (
            &types.messages[reader_index],
            &self.writer.messages[writer_index],
        );
        self.budget
            .spend(FIELD_BYTES * (reader.fields.len() + writer.fields.len()))?;
        let name = if reader.file == types.main_file() {
            types.local_name(reader_index)
        } else {
            &reader.full_name
        };
        for field in &reader.fields {
            let (path, number) = ([name, &field.name], field.number);
            let written = writer.field(number);
            if is_required(field) && !written.is_some_and(is_required) {
                self.report("REQUIRED_FIELD_ADDED", &path, || {
                    format!("the reader requires field {number}, but the writer can omit it")
                });
            }
            if let Some(written) = written {
                self.fields(&path, field, written)?;
            }
        }
        for field in writer.required.iter().map(|index| &writer.fields[*index]) {
            if reader.field(field.number).is_none() {
                self.report("REQUIRED_FIELD_REMOVED", &[name, &field.name], || {
                    format!(
                        "the reader lacks the writer's required field {}",
                        field.number
                    )
                });
            }
        }
        self.merged_oneofs(name, reader, writer);
        self.reduced_oneofs(name, reader, writer)
    }

    fn fields(
        &mut self,
        path: &[&str],
        reader: &FieldType,
        writer: &FieldType,
    ) -> Result<(), Error> {
        let (readers, writers) = (self.reader, self.writer);
        let kind = match (reader.kind, writer.kind) {
            (Kind::Message(_), Kind::Message(_)) if reader.is_delimited != writer.is_delimited => {
                "FIELD_KIND_CHANGED"
            }
            (Kind::Message(new), Kind::Message(old)) => {
                let entries = (readers.map_entry(reader), writers.map_entry(writer));
                if let (Some(new), Some(old)) = entries {
                    self.fields(&[path, &["key"]].concat(), new[0], old[0])?;
                    return self.fields(&[path, &["value"]].concat(), new[1], old[1]);
                }
                // A map is a repeated message whose name is generated.
                let is_map = entries.0.is_some() || entries.1.is_some();
                self.budget.spend(readers.local_name(new).len())?;
                if is_map && reader.is_repeated() != writer.is_repeated() {
                    "FIELD_KIND_CHANGED"
                } else if is_map || readers.local_name(new) == writers.local_name(old) {
                    return self.schedule(new, old);
                } else {
                    "FIELD_NAMED_TYPE_CHANGED"
                }
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            (new, old) if encoding(new) != encoding(old) => "FIELD_SCALAR_KIND_CHANGED",
            // A parser for a single number does not read a packed list.
            (new, _) if new.is_numeric() && reader.is_repeated() != writer.is_repeated() => {
                "FIELD_NUMERIC_LABEL_CHANGED"
            }
            _ => return Ok(()),
        };
        self.report(kind, path, || {
            let (new, old) = (describe(readers, reader), describe(writers, writer));
            let number = reader.number;
            format!("field {number} is {new} in the reader, but {old} in the writer")
        });
        Ok(())
    }

    /// A oneof keeps only one member, so the writer must not be able to set two.
    fn merged_oneofs(&mut self, name: &str, reader: &MessageType, writer: &MessageType) {
        let (mut firsts, mut reported) = (HashMap::new(), HashSet::new());
        for field in &reader.fields {
            let (Some(oneof), Some(written)) = (field.oneof, writer.field(field.number)) else {
                continue;
            };
            let Some(first) = firsts.get(&oneof).copied() else {
                firsts.insert(oneof, written);
                continue;
            };
            let kind = match (first.oneof, written.oneof) {
                (None, None) => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
                (left, right) if left != right => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => continue,
            };
            if reported.insert(oneof) {
                self.report(kind, &[name, &reader.oneofs[oneof]], || {
                    let (first, second) = (&first.name, &written.name);
                    format!(
                        "the writer can set both '{first}' and '{second}', but the reader's oneof \
                         keeps only one"
                    )
                });
            }
        }
    }

    /// If the reader keeps a oneof but lacks one of its members, it would read that member as an
    /// unset oneof. A oneof counts as kept if the reader has its name, or if one of its members is
    /// still in a oneof.
    fn reduced_oneofs(
        &mut self,
        name: &str,
        reader: &MessageType,
        writer: &MessageType,
    ) -> Result<(), Error> {
        let names = reader.oneofs.iter().chain(&writer.oneofs);
        self.budget.spend(names.map(String::len).sum())?;
        let names: HashSet<_> = reader.oneofs.iter().collect();
        let mut is_kept: Vec<_> = writer.oneofs.iter().map(|it| names.contains(it)).collect();
        let members = || writer.fields.iter().filter_map(|it| Some((it.oneof?, it)));
        for (oneof, field) in members() {
            is_kept[oneof] |= reader
                .field(field.number)
                .is_some_and(|it| it.oneof.is_some());
        }
        for (oneof, field) in members() {
            if is_kept[oneof] && reader.field(field.number).is_none() {
                let path = [name, &writer.oneofs[oneof], &field.name];
                self.report("ONEOF_FIELD_REMOVED", &path, || {
                    format!(
                        "the reader lacks field {} of the writer's oneof",
                        field.number
                    )
                });
            }
        }
        Ok(())
    }
}

fn is_required(field: &FieldType) -> bool {
    field.cardinality == Cardinality::Required
}

/// One representative of the types that can replace each other.
fn encoding(kind: Kind) -> Kind {
    use Scalar::*;
    Kind::Scalar(match kind {
        Kind::Enum(_) | Kind::Scalar(Int32 | Int64 | Uint32 | Uint64 | Bool) => Int64,
        Kind::Scalar(Sint32 | Sint64) => Sint64,
        Kind::Scalar(Fixed32 | Sfixed32) => Fixed32,
        Kind::Scalar(Fixed64 | Sfixed64) => Fixed64,
        Kind::Scalar(String | Bytes) => Bytes,
        Kind::Scalar(Float | Double) | Kind::Message(_) => return kind,
    })
}

fn describe(types: &Types, field: &FieldType) -> String {
    if let Some([key, value]) = types.map_entry(field) {
        return format!("map<{}, {}>", types.name(key.kind), types.name(value.kind));
    }
    let label = if field.is_repeated() { "repeated " } else { "" };
    let group = if field.is_delimited { "group " } else { "" };
    [label, group, types.name(field.kind)].concat()
}
