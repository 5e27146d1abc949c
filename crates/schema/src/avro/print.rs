//! Writes a schema as Java's `Schema.toString` does: compact, with the attributes in a fixed order,
//! and with each named type defined at its first use.
//!
//! A chain of named types can be much deeper than the JSON that defined it, so types are written
//! from an explicit stack.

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
                self.list("[", &choice.symbols, "]", |this, it| this.string(it));
                self.optional("default", choice.default.as_deref());
            }
            Kind::Fixed(fixed) => {
                self.key("size");
                self.text.push_str(&fixed.size.to_string());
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
            self.key("default");
            self.value(default);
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
            self.list("[", aliases, "]", Printer::string);
        }
    }

    fn properties(&mut self, properties: &Object) {
        for (key, value) in self.entries(properties) {
            self.key(key);
            self.value(value);
        }
    }

    fn entries<'b>(&self, object: &'b Object) -> Vec<(&'b String, &'b Json)> {
        let mut entries: Vec<_> = object.iter().collect();
        if self.style == Style::Normalized {
            entries.sort_unstable_by_key(|(key, _)| *key);
        }
        entries
    }

    fn value(&mut self, value: &Json) {
        match value {
            Json::Null => self.text.push_str("null"),
            Json::Bool(value) => self.text.push_str(&value.to_string()),
            Json::Number(literal) => self.text.push_str(literal),
            Json::String(text) => self.string(text),
            Json::Array(items) => self.list("[", items, "]", Printer::value),
            Json::Object(object) => {
                self.list("{", self.entries(object), "}", |this, (key, value)| {
                    this.string(key);
                    this.text.push(':');
                    this.value(value);
                });
            }
        }
    }

    fn list<T>(
        &mut self,
        open: &str,
        items: impl IntoIterator<Item = T>,
        close: &str,
        write: impl Fn(&mut Self, T),
    ) {
        self.text.push_str(open);
        for (at, item) in items.into_iter().enumerate() {
            self.text.push_str(if at > 0 { "," } else { "" });
            write(self, item);
        }
        self.text.push_str(close);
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

    /// Unlike `serde_json`, Java writes hexadecimal escapes in upper case.
    fn string(&mut self, text: &str) {
        self.text.push('"');
        for character in text.chars() {
            match character {
                '"' => self.text.push_str("\\\""),
                '\\' => self.text.push_str("\\\\"),
                '\u{8}' => self.text.push_str("\\b"),
                '\t' => self.text.push_str("\\t"),
                '\n' => self.text.push_str("\\n"),
                '\u{c}' => self.text.push_str("\\f"),
                '\r' => self.text.push_str("\\r"),
                ..' ' => (self.text).push_str(&format!("\\u{:04X}", u32::from(character))),
                _ => self.text.push(character),
            }
        }
        self.text.push('"');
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
