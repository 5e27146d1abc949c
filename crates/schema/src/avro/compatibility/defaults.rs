//! Checks that a reader can use a field's default. Java's rules are more lenient than the encoder:
//! they ignore unknown keys and the length of a `fixed` value.

use crate::Error;
use crate::avro::limits::DEPTH_MAX;
use crate::avro::model::{Field, Kind, Model, Primitive, TypeId};
use crate::budget::Budget;
use crate::json::Json;

pub(super) fn is_valid(model: &Model, field: &Field, budget: &Budget) -> Result<bool, Error> {
    let is_valid = Check { model, budget }.default(field, DEPTH_MAX);
    // An exhausted budget is an error, not a verdict.
    budget.spend(0).map(|()| is_valid)
}

struct Check<'a> {
    model: &'a Model,
    budget: &'a Budget,
}

impl Check<'_> {
    fn default(&self, field: &Field, depth: usize) -> bool {
        match (&self.model[field.type_id].kind, &field.default) {
            // The parser keeps these numbers as strings.
            (Kind::Primitive(Primitive::Float | Primitive::Double), Some(Json::String(text))) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity")
            }
            (_, default) => {
                (default.as_ref()).is_some_and(|it| self.fits(field.type_id, it, depth))
            }
        }
    }

    fn fits(&self, id: TypeId, value: &Json, depth: usize) -> bool {
        use Primitive::{Boolean, Bytes, Double, Float, Int, Long, Null, String};
        let length = value.as_str().map_or(0, str::len);
        let (Some(depth), Ok(())) = (depth.checked_sub(1), self.budget.spend_bytes(length)) else {
            return false;
        };
        match (&self.model[id].kind, value) {
            (Kind::Primitive(Null), Json::Null)
            | (Kind::Primitive(Boolean), Json::Bool(_))
            | (Kind::Primitive(Float | Double), Json::Number(_))
            | (Kind::Primitive(Bytes | String) | Kind::Fixed(_), Json::String(_)) => true,
            (Kind::Primitive(Int), Json::Number(literal)) => literal.parse::<i32>().is_ok(),
            (Kind::Primitive(Long), Json::Number(literal)) => literal.parse::<i64>().is_ok(),
            (Kind::Enum(choice), Json::String(symbol)) => choice.symbols.contains(symbol),
            (Kind::Union(branches), _) => branches.iter().any(|id| self.fits(*id, value, depth)),
            (Kind::Array(id), Json::Array(all)) => all.iter().all(|it| self.fits(*id, it, depth)),
            (Kind::Map(id), Json::Object(all)) => all.values().all(|it| self.fits(*id, it, depth)),
            (Kind::Record(record), Json::Object(object)) => {
                record.fields.iter().all(|(name, field)| {
                    self.budget.spend_bytes(name.len()).is_ok()
                        && match object.get(name) {
                            Some(value) => self.fits(field.type_id, value, depth),
                            None => self.default(field, depth),
                        }
                })
            }
            _ => false,
        }
    }
}
