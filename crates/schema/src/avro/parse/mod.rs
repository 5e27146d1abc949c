//! Builds the model from a schema's JSON.
//!
//! [`Strictness::New`] has the rules of Java's `Schema.Parser`. The defaults of fields are not
//! validated, because registries have always accepted invalid ones. [`Strictness::Stored`] only
//! requires what determines the binary encoding, and ignores other malformed attributes.

mod types;

use std::sync::LazyLock;

use indexmap::{IndexMap, IndexSet};
use regex::Regex;

use self::types::Types;
use super::model::{Enum, Field, Fixed, Kind, Model, Named, Primitive, Record, TypeId};
use super::path::{Failure, Segment, describe, invalid, prefixed, shorten};
use crate::json::{Json, Object};
use crate::{Error, Import, Strictness};

/// The attributes that are never properties. Java drops those that do not apply to the type.
const TYPE_ATTRIBUTES: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
];
const FIELD_ATTRIBUTES: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];
/// The length of Java's largest array.
const FIXED_SIZE_MAX: usize = i32::MAX as usize - 8;

type Parsed<'a, T> = Result<T, Failure<'a>>;

pub(super) fn parse(
    text: &str,
    imports: &[Import],
    strictness: Strictness,
) -> Result<Model, Error> {
    let mut parser = Parser {
        types: Types::new(strictness),
        strictness: Strictness::Stored,
    };
    for import in imports {
        let place = || format!("the reference {:?}", shorten(&import.name));
        let parsed = parser.text(&import.text);
        parsed.map_err(|error| prefixed(&place(), error))?;
    }
    parser.strictness = strictness;
    let root = parser.text(text)?;
    parser.types.finish(root)
}

struct Parser {
    types: Types,
    /// For the current text. References are already stored.
    strictness: Strictness,
}

impl Parser {
    fn text(&mut self, text: &str) -> Result<TypeId, Error> {
        self.types.start_text();
        let mut json = Json::parse_with_comments(text)?;
        convert_numbers(&mut json);
        Ok(self.schema(&json, "")?)
    }

    /// Refuses a new schema, and tolerates the problem in a stored one.
    fn refuse_new<'a>(&self, problem: impl FnOnce() -> String) -> Parsed<'a, ()> {
        match self.strictness {
            Strictness::New => Err(invalid(problem())),
            Strictness::Stored => Ok(()),
        }
    }

    fn schema<'a>(&mut self, json: &'a Json, namespace: &str) -> Parsed<'a, TypeId> {
        match json {
            Json::String(name) => Ok(self.types.find(name, namespace)?),
            Json::Array(branches) => self.union(branches, namespace),
            Json::Object(object) => self.object(object, namespace),
            _ => Err(invalid(format!("{} is not a type", describe(json)))),
        }
    }

    fn union<'a>(&mut self, branches: &'a [Json], namespace: &str) -> Parsed<'a, TypeId> {
        let mut ids = Vec::new();
        for branch in branches {
            let id = self.schema(branch, namespace)?;
            if matches!(self.types.kind(id), Kind::Union(_)) {
                return Err(invalid("a union cannot directly contain a union"));
            }
            ids.push(id);
        }
        Ok(self.types.add(Kind::Union(ids), Object::new())?)
    }

    fn object<'a>(&mut self, object: &'a Object, namespace: &str) -> Parsed<'a, TypeId> {
        let json = required(object, "a schema", "type")?;
        let Some(keyword) = json.as_str() else {
            self.refuse_new(|| format!("\"type\" must be a string, not {}", describe(json)))?;
            return self.schema(json, namespace);
        };
        let mut properties = properties(object, TYPE_ATTRIBUTES);
        let kind = match keyword {
            "record" | "error" => self.record(object, namespace, keyword == "error")?,
            "enum" => {
                properties.remove("default");
                self.enumeration(object, namespace)?
            }
            "fixed" => self.fixed(object, namespace)?,
            "array" => {
                let items = self.schema(required(object, "an array", "items")?, namespace);
                Kind::Array(items.map_err(|it| it.within(Segment::Items))?)
            }
            "map" => {
                let values = self.schema(required(object, "a map", "values")?, namespace);
                Kind::Map(values.map_err(|it| it.within(Segment::Values))?)
            }
            _ => match Primitive::of(keyword) {
                Some(primitive) => Kind::Primitive(primitive),
                None => return Ok(self.types.find(keyword, namespace)?),
            },
        };
        Ok(self.types.add(kind, properties)?)
    }

    fn named<'a>(&mut self, object: &Object, what: &str, namespace: &str) -> Parsed<'a, Named> {
        let namespace = text(object, "namespace").unwrap_or(namespace);
        let name = self.types.qualify(name_of(object, what)?, namespace)?;
        self.check_name("name", name.simple())?;
        if !name.namespace().is_empty() {
            let mut parts = name.namespace().split('.');
            parts.try_for_each(|part| self.check_name("namespace part", part))?;
        }
        if Primitive::of(name.full()).is_some() {
            let name = name.full();
            return Err(invalid(format!("{name:?} is the name of a primitive type")));
        }
        let mut aliases = IndexSet::new();
        for alias in self.aliases(object)? {
            let alias = self.types.qualify(&alias, name.namespace())?;
            self.check_name("alias", alias.simple())?;
            aliases.insert(alias);
        }
        let doc = text(object, "doc").map(str::to_owned);
        Ok(Named { name, doc, aliases })
    }

    fn check_name<'a>(&self, what: &str, name: &str) -> Parsed<'a, ()> {
        if self.strictness == Strictness::Stored || is_valid_name(name) {
            return Ok(());
        }
        Err(invalid(format!(
            "the {what} {:?} must start with a letter or _, and contain only letters, digits and _",
            shorten(name)
        )))
    }

    fn aliases<'a>(&self, object: &Object) -> Parsed<'a, IndexSet<String>> {
        let Some(json) = object.get("aliases") else {
            return Ok(IndexSet::new());
        };
        let aliases = strings(json);
        if aliases.is_none() {
            self.refuse_new(|| "\"aliases\" must be an array of strings".to_owned())?;
        }
        Ok(aliases.into_iter().flatten().map(str::to_owned).collect())
    }

    fn record<'a>(
        &mut self,
        object: &'a Object,
        namespace: &str,
        is_error: bool,
    ) -> Parsed<'a, Kind> {
        let named = self.named(object, "a record", namespace)?;
        let Json::Array(list) = required(object, "a record", "fields")? else {
            return Err(invalid("\"fields\" must be an array"));
        };
        let mut fields = IndexMap::with_capacity(list.len());
        for json in list {
            let Json::Object(object) = json else {
                return Err(invalid(format!("{} is not a field", describe(json))));
            };
            let name = name_of(object, "a field")?;
            self.check_name("field name", name)?;
            let field = self.field(object, named.name.namespace());
            let field = field.map_err(|it| it.within(Segment::Field(name)))?;
            if fields.insert(name.to_owned(), field).is_some() {
                return Err(invalid("the field is defined twice").within(Segment::Field(name)));
            }
        }
        Ok(Kind::Record(Box::new(Record {
            named,
            is_error,
            fields,
        })))
    }

    fn field<'a>(&mut self, object: &'a Object, namespace: &str) -> Parsed<'a, Field> {
        let type_id = self.schema(required(object, "a field", "type")?, namespace)?;
        let mut default = object.get("default").cloned();
        if let Some(Json::String(text)) = &default
            && let Kind::Primitive(Primitive::Float | Primitive::Double) = self.types.kind(type_id)
        {
            match parse_double(text) {
                Some(number) => default = Some(double(number)),
                None => {
                    self.refuse_new(|| format!("the default {:?} is not a number", shorten(text)))?;
                }
            }
        }
        let order = object.get("order").and_then(|json| {
            let mut orders = ["ascending", "descending", "ignore"].into_iter();
            let text = json.as_str()?;
            orders.find(|order| order.eq_ignore_ascii_case(text))
        });
        if order.is_none() && object.contains_key("order") {
            self.refuse_new(|| "\"order\" must be ascending, descending or ignore".to_owned())?;
        }
        Ok(Field {
            type_id,
            doc: text(object, "doc").map(str::to_owned),
            default,
            order: order.filter(|order| *order != "ascending"),
            aliases: self.aliases(object)?,
            properties: properties(object, FIELD_ATTRIBUTES),
        })
    }

    fn enumeration<'a>(&mut self, object: &Object, namespace: &str) -> Parsed<'a, Kind> {
        let named = self.named(object, "an enum", namespace)?;
        let list = strings(required(object, "an enum", "symbols")?);
        let mut symbols = IndexSet::new();
        for symbol in list.ok_or_else(|| invalid("\"symbols\" must be an array of strings"))? {
            self.check_name("symbol", symbol)?;
            if !symbols.insert(symbol.to_owned()) {
                let symbol = shorten(symbol);
                return Err(invalid(format!("the symbol {symbol:?} is listed twice")));
            }
        }
        let mut default = text(object, "default");
        if let Some(other) = default.take_if(|it| !symbols.contains(*it)) {
            self.refuse_new(|| format!("the default {:?} is not a symbol", shorten(other)))?;
        }
        Ok(Kind::Enum(Box::new(Enum {
            named,
            symbols,
            default: default.map(str::to_owned),
        })))
    }

    fn fixed<'a>(&mut self, object: &Object, namespace: &str) -> Parsed<'a, Kind> {
        let named = self.named(object, "a fixed type", namespace)?;
        match required(object, "a fixed type", "size")?.as_usize() {
            Some(size @ 0..=FIXED_SIZE_MAX) => Ok(Kind::Fixed(Box::new(Fixed { named, size }))),
            _ => Err(invalid(format!(
                "\"size\" must be an integer from 0 to {FIXED_SIZE_MAX}"
            ))),
        }
    }
}

fn required<'a>(object: &'a Object, what: &str, key: &str) -> Result<&'a Json, Error> {
    let missing = || Error::Invalid(format!("{what} needs the attribute {key:?}"));
    object.get(key).ok_or_else(missing)
}

fn name_of<'a>(object: &'a Object, what: &str) -> Result<&'a str, Error> {
    let name = required(object, what, "name")?.as_str();
    name.ok_or_else(|| Error::Invalid(format!("the name of {what} must be a string")))
}

/// An optional attribute. Java ignores it if it is not a string.
fn text<'a>(object: &'a Object, key: &str) -> Option<&'a str> {
    object.get(key)?.as_str()
}

fn strings(json: &Json) -> Option<Vec<&str>> {
    json.as_array()?.iter().map(Json::as_str).collect()
}

fn properties(object: &Object, attributes: &[&str]) -> Object {
    let others = (object.iter()).filter(|(key, _)| !attributes.contains(&key.as_str()));
    others.map(|(key, it)| (key.clone(), it.clone())).collect()
}

/// The specification allows only ASCII. Java also allows letters and digits up to U+FFFF.
fn is_valid_name(name: &str) -> bool {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^[\p{L}_&&\x00-\uFFFF][\p{L}\p{Nd}_&&\x00-\uFFFF]*$").expect("a valid pattern")
    });
    NAME.is_match(name)
}

/// Converts numbers to the form in which Java prints them.
fn convert_numbers(json: &mut Json) {
    match json {
        Json::Number(literal) => match literal.parse() {
            Ok(number) if literal.contains(['.', 'e', 'E']) => *json = double(number),
            _ if literal == "-0" => *literal = "0".to_owned(),
            _ => {}
        },
        Json::Array(items) => items.iter_mut().for_each(convert_numbers),
        Json::Object(object) => object.update_values(convert_numbers),
        _ => {}
    }
}

/// A number as Java's `Double.toString` prints it. NaN and the infinities are strings.
fn double(number: f64) -> Json {
    if !number.is_finite() {
        return Json::String(number.to_string().replace("inf", "Infinity"));
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return Json::Number(format!("{number:?}"));
    }
    let shortest = format!("{number:E}");
    Json::Number(if shortest.contains('.') {
        shortest
    } else {
        format!("{number:.1E}")
    })
}

/// Accepts the decimal forms of Java's `Double.parseDouble`.
fn parse_double(text: &str) -> Option<f64> {
    let text = text.trim_matches(|it| it <= ' ');
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned.starts_with(|it: char| it.is_ascii_digit() || it == '.') {
        let number = text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text);
        return number.parse().ok();
    }
    matches!(unsigned, "NaN" | "Infinity").then(|| text.parse().ok())?
}
