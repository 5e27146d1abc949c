//! Writes a schema as Java's `Schema.toString` does: compact, with the attributes in a fixed order,
//! and with each named type defined at its first use.
//!
//! A chain of named types can be much deeper than the JSON that defined it, so types are written
//! from an explicit stack.

use serde_json::json;

use super::model::{Field, Kind, Model, Name, Named, Primitive, Type, TypeId};
use crate::json::{Json, Object};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// The types of referenced schemas are only named.
    Canonical,
    /// As `Canonical`, with sorted properties, object keys and aliases.
    Normalized,
    /// The types of referenced schemas are defined too.
    Resolved,
}

pub(super) fn print(model: &Model, style: Style) -> String {
    let mut is_defined = vec![false; model.types.len()];
    if style != Style::Resolved {
        is_defined[..model.first_own.0].fill(true);
    }
    let mut printer = Printer {
        text: String::new(),
        style,
        steps: vec![Step::Type(model.root, "")],
    };
    while let Some(step) = printer.steps.pop() {
        match step {
            Step::Text(text) => printer.text.push_str(text),
            Step::Type(id, namespace) => match model[id].kind.named() {
                Some(named) if is_defined[id.0] => printer.string(relative(&named.name, namespace)),
                _ => {
                    is_defined[id.0] = true;
                    printer.open_type(&model[id], namespace);
                }
            },
            Step::CloseType(it) => printer.close_type(it),
            Step::OpenField(name) => {
                printer.text.push_str("{\"name\":");
                printer.string(name);
                printer.key("type");
            }
            Step::CloseField(field) => printer.close_field(field),
        }
    }
    capitalize_escapes(&mut printer.text);
    printer.text
}

enum Step<'a> {
    Text(&'static str),
    /// With the enclosing namespace.
    Type(TypeId, &'a str),
    CloseType(&'a Type),
    OpenField(&'a str),
    CloseField(&'a Field),
}

struct Printer<'a> {
    text: String,
    style: Style,
    /// The last step is the next.
    steps: Vec<Step<'a>>,
}

impl<'a> Printer<'a> {
    fn open_type(&mut self, it: &'a Type, namespace: &'a str) {
        let keyword = match &it.kind {
            Kind::Primitive(primitive) if it.properties.is_empty() => {
                return self.string(primitive.keyword());
            }
            Kind::Union(branches) => {
                return self.open_list(branches.iter().map(|id| [Step::Type(*id, namespace)]));
            }
            Kind::Record(record) if record.is_error => "error",
            kind => kind.keyword(),
        };
        self.text.push_str("{\"type\":");
        self.string(keyword);
        if let Some(named) = it.kind.named() {
            self.name(named, namespace);
        }
        self.steps.push(Step::CloseType(it));
        match &it.kind {
            Kind::Primitive(_) | Kind::Union(_) => {}
            Kind::Array(items) => {
                self.key("items");
                self.steps.push(Step::Type(*items, namespace));
            }
            Kind::Map(values) => {
                self.key("values");
                self.steps.push(Step::Type(*values, namespace));
            }
            Kind::Record(record) => {
                self.key("fields");
                self.open_list(record.fields.iter().map(|(name, field)| {
                    let schema = Step::Type(field.type_id, record.named.name.namespace());
                    [Step::OpenField(name), schema, Step::CloseField(field)]
                }));
            }
            Kind::Enum(choice) => {
                self.key("symbols");
                self.write(json!(Vec::from_iter(&choice.symbols)));
                self.optional("default", choice.default.as_deref());
            }
            Kind::Fixed(fixed) => {
                self.key("size");
                self.write(fixed.size);
            }
        }
    }

    /// Opens a JSON array, and schedules its items and its end.
    fn open_list<const N: usize>(&mut self, items: impl DoubleEndedIterator<Item = [Step<'a>; N]>) {
        self.text.push('[');
        self.steps.push(Step::Text("]"));
        for (later, item) in items.rev().enumerate() {
            self.steps.extend((later > 0).then_some(Step::Text(",")));
            self.steps.extend(item.into_iter().rev());
        }
    }

    fn name(&mut self, named: &Named, enclosing: &str) {
        self.optional("name", Some(named.name.simple()));
        let namespace = named.name.namespace();
        self.optional("namespace", (namespace != enclosing).then_some(namespace));
        self.optional("doc", named.doc.as_deref());
    }

    fn close_type(&mut self, it: &Type) {
        self.properties(&it.properties);
        if let Some(Named { name, aliases, .. }) = it.kind.named() {
            self.aliases(aliases.iter().map(|it| relative(it, name.namespace())));
        }
        self.text.push('}');
    }

    fn close_field(&mut self, field: &Field) {
        self.optional("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            self.attribute("default", default.clone());
        }
        self.optional("order", field.order);
        self.aliases(field.aliases.iter().map(String::as_str));
        self.properties(&field.properties);
        self.text.push('}');
    }

    fn aliases<'b>(&mut self, aliases: impl Iterator<Item = &'b str>) {
        let mut aliases: Vec<&str> = aliases.collect();
        if self.style == Style::Normalized {
            aliases.sort_unstable();
            aliases.dedup();
        }
        if !aliases.is_empty() {
            self.key("aliases");
            self.write(json!(aliases));
        }
    }

    fn properties(&mut self, properties: &Object) {
        let mut entries: Vec<_> = properties.iter().collect();
        if self.style == Style::Normalized {
            entries.sort_unstable_by_key(|(key, _)| *key);
        }
        for (key, value) in entries {
            self.attribute(key, value.clone());
        }
    }

    fn attribute(&mut self, key: &str, mut value: Json) {
        if self.style == Style::Normalized {
            value.sort_keys();
        }
        self.key(key);
        self.write(value);
    }

    fn optional(&mut self, key: &str, text: Option<&str>) {
        if let Some(text) = text {
            self.key(key);
            self.string(text);
        }
    }

    /// Starts an attribute after the first.
    fn key(&mut self, key: &str) {
        self.text.push(',');
        self.string(key);
        self.text.push(':');
    }

    fn string(&mut self, text: &str) {
        self.write(json!(text));
    }

    fn write(&mut self, json: impl ToString) {
        self.text.push_str(&json.to_string());
    }
}

/// Unlike `serde_json`, Java writes hexadecimal escapes in upper case.
fn capitalize_escapes(mut json: &mut str) {
    while let Some(start) = json.find('\\') {
        let is_hexadecimal = json[start..].starts_with("\\u");
        json = &mut json[start + 2..];
        if is_hexadecimal {
            json[..4].make_ascii_uppercase();
        }
    }
}

/// Omits the enclosing namespace, unless the rest is the keyword of a type.
fn relative<'a>(name: &'a Name, enclosing: &str) -> &'a str {
    let simple = name.simple();
    let is_keyword = Primitive::of(simple).is_some()
        || matches!(
            simple,
            "record" | "enum" | "fixed" | "array" | "map" | "union"
        );
    if name.namespace() == enclosing && !is_keyword {
        simple
    } else {
        name.full()
    }
}
