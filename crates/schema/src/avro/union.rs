//! Decides which branch of a union a JSON value means.
//!
//! A wrapper such as `{"long":5}` names the branch. The plain notation may omit the wrapper, so the
//! encoder ranks the branches, and the decoder adds a wrapper wherever that ranking could mislead.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::model::{Kind, Model, Primitive, Type, TypeId};
use crate::Error;
use crate::budget::Budget;
use crate::json::Json;
use crate::limits::{charge, temporarily};

/// The rules by which JSON is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// A union's value may be wrapped. A string is read as UTF-8 for `bytes`, and as a number for a
    /// decimal.
    Plain,
    /// A union's value is wrapped, as in `{"int":1}`. Each character of a string is one byte.
    Standard,
    /// As `Standard`, but fails at the first string that `Plain` would read otherwise.
    Undecided,
    /// As `Standard`, but fails at a decimal whose string may be meant as text.
    Unambiguous,
    /// A field's default: as `Standard`, but a union's value is never wrapped.
    Default,
}

/// Returns the branches to try, the best first: each with its rank, its index and its content.
pub(super) fn candidates<'a>(
    model: &Model,
    branches: &[TypeId],
    value: &'a Json,
    reading: Reading,
) -> Vec<(u8, usize, &'a Json)> {
    let wrapper = match value {
        Json::Object(it) if it.len() == 1 && reading != Reading::Default => Some(it.at(0)),
        _ => None,
    };
    let mut ranked = Vec::new();
    for (index, id) in branches.iter().enumerate() {
        let schema = &model[*id];
        if let Some((key, content)) = wrapper {
            ranked.extend(wrapper_rank(&schema.kind, key).map(|rank| (rank, index, content)));
        }
        let rank = distance(schema, value).and_then(|distance| match reading {
            Reading::Plain => Some(distance),
            // The specification gives a default the first branch that fits.
            Reading::Default => Some(0),
            Reading::Standard | Reading::Undecided | Reading::Unambiguous => {
                (*value == Json::Null).then_some(0)
            }
        });
        ranked.extend(rank.map(|rank| (2 + rank, index, value)));
    }
    ranked.sort_by_key(|(rank, ..)| *rank);
    ranked
}

/// A wrapper's key is the branch's full name, or else its simple name.
fn wrapper_rank(kind: &Kind, key: &str) -> Option<u8> {
    let is_simple_name = kind.named().is_some_and(|it| key == it.name.simple());
    (key == kind.label())
        .then_some(0)
        .or(is_simple_name.then_some(1))
}

/// How far a type is from the natural type of a JSON value, or `None` if it cannot fit. In a union,
/// 5 is an integer rather than a double, and "a" is a string rather than bytes.
fn distance(schema: &Type, value: &Json) -> Option<u8> {
    use Primitive::{Boolean, Bytes, Double, Float, Int, Long, Null};
    match (&schema.kind, value) {
        (Kind::Primitive(Null), Json::Null)
        | (Kind::Primitive(Boolean), Json::Bool(_))
        | (Kind::Primitive(Int | Long), Json::Number(_))
        | (Kind::Primitive(Primitive::String) | Kind::Enum(_), Json::String(_))
        | (Kind::Array(_), Json::Array(_)) => Some(0),
        (Kind::Record(it), Json::Object(object)) if it.fields.len() == object.len() => Some(0),
        (Kind::Primitive(Bytes) | Kind::Fixed(_), _) => match (value, schema.decimal()) {
            (Json::Object(object), _) if !object.contains_key("base64") => None,
            (Json::Number(_), Some(_)) | (Json::String(_) | Json::Object(_), None) => Some(1),
            (Json::String(_) | Json::Object(_), Some(_)) => Some(2),
            _ => None,
        },
        (Kind::Map(_), Json::Object(_))
        | (Kind::Primitive(Double), Json::Number(_) | Json::String(_)) => Some(2),
        (Kind::Record(_), Json::Object(_))
        | (Kind::Primitive(Float), Json::Number(_) | Json::String(_)) => Some(3),
        _ => None,
    }
}

/// Whether `text`, the plain notation of the branch at `index`, could be read as another branch.
/// `select` returns the branch that the encoder chooses.
pub(super) fn needs_wrapper(
    model: &Model,
    branches: &[TypeId],
    index: usize,
    text: &str,
    budget: &Budget,
    select: impl FnOnce(&Json) -> Result<usize, Error>,
) -> Result<bool, Error> {
    budget.spend(branches.len() / 4)?;
    let is_null = |id: &TypeId| matches!(model[*id].kind, Kind::Primitive(Primitive::Null));
    let entries: BTreeMap<String, IgnoredAny>;
    // Only the keys of an object are compared, so that nested values are not encoded at each level.
    let keys: Vec<&String> = match &model[branches[index]].kind {
        Kind::Array(_) => return Ok(false),
        Kind::Record(record) => record.fields.keys().collect(),
        Kind::Map(_) => {
            budget.spend_bytes(text.len())?;
            // An entry has at least 5 bytes of text.
            temporarily(|| charge(16 * text.len()))?;
            entries = serde_json::from_str(text).unwrap_or_default();
            entries.keys().collect()
        }
        _ if branches.len() == 2 && branches.iter().any(is_null) => return Ok(false),
        _ => return Ok(select(&Json::parse(text)?)? != index),
    };
    for (at, id) in branches.iter().enumerate() {
        let is_mistakable = match (&model[*id].kind, &keys[..]) {
            (kind, [key]) if wrapper_rank(kind, key).is_some() => true,
            (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), [key]) => *key == "base64",
            (Kind::Record(other), _) if at != index && other.fields.len() == keys.len() => {
                let shared = keys
                    .iter()
                    .take_while(|key| other.fields.contains_key(**key));
                budget.spend_bytes(shared.clone().map(|key| key.len()).sum())?;
                shared.count() == keys.len()
            }
            _ => false,
        };
        if is_mistakable {
            return Ok(true);
        }
    }
    Ok(false)
}
