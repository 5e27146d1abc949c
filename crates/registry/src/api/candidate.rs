//! The schema of a request, and the results of comparing it with registered schemas.
//!
//! A request caches these results across retries. A retry after a conflict therefore compares only
//! the versions that are new, and cheap registrations do not starve an expensive one.

use std::collections::HashMap;
use std::sync::Arc;

use drave_schema::json::Json;
use drave_schema::limits::{SCHEMA_BYTES_MAX, charge};
use drave_schema::{Incompatibility, Schema, SchemaType, Strictness};
use serde_json::Value;

use super::context::Context;
use crate::budget::{Lease, decoded_bytes};
use crate::config::Direction;
use crate::content::{Content, Stored};
use crate::error::{ApiError, INVALID_SCHEMA, Result};
use crate::source::Source;

/// How the schema of a request is read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Parsing {
    pub(super) is_normalized: bool,
    /// Whether `validateNewSchemas=false` applies.
    pub(super) is_lenient: bool,
}

/// How a registered schema relates to the candidate.
#[derive(Clone, Copy)]
pub(super) enum Likeness {
    Equal,
    /// An imported schema that differs only in what its source may have rewritten. Karapace sorts
    /// the keys of JSON objects, reformats numbers, and ignores both in a lookup. Also any
    /// Avro schema that differs only in the order of properties, which Confluent ignores.
    Equivalent,
    Different,
}

pub(super) struct Candidate {
    pub(super) source: Source,
    parsing: Parsing,
    /// The canonical or normalized text. Empty if it is too large.
    pub(super) text: Arc<str>,
    /// Why the schema cannot be registered, although an import may have stored it.
    refusal: Option<ApiError>,
    /// By the id and the [`Source::resolution`] of a registered schema.
    findings: HashMap<(u32, u64), Findings>,
    _lease: Lease,
}

/// What is known about the candidate and one registered schema.
#[derive(Default)]
struct Findings {
    likeness: Option<Likeness>,
    backward: Option<Vec<Incompatibility>>,
    forward: Option<Vec<Incompatibility>>,
}

fn text_of(schema: &Schema, is_normalized: bool) -> String {
    if is_normalized {
        schema.normalized()
    } else {
        schema.canonical()
    }
}

/// Returns the text to store, and the reason if it must not be registered.
fn examine(source: &Source, parsing: Parsing) -> Result<(Arc<str>, Option<ApiError>)> {
    let (schema, mut refusal) = match source.parse(Strictness::New) {
        Ok(schema) => (schema, None),
        Err(refusal) => match source.parse(Strictness::Stored) {
            Ok(schema) => (schema, Some(refusal)),
            Err(_) => return Err(refusal),
        },
    };
    let text = text_of(&schema, parsing.is_normalized);
    drop(schema);
    if text.len() > SCHEMA_BYTES_MAX {
        let reason = format!("its canonical form exceeds {SCHEMA_BYTES_MAX} bytes");
        return Ok((Arc::default(), Some(ApiError::invalid_schema(reason))));
    }
    let text = Arc::<str>::from(text);
    // Even without validation, the registry must be able to parse the text that it stores.
    let is_storable = || (source.with_text(text.clone()).parse(Strictness::Stored)).is_ok();
    if let Some(error) = &mut refusal
        && source.kind() == SchemaType::Avro
        && is_storable()
    {
        error.message += ". To accept the schema, set validateNewSchemas to false in the \
                          subject's config.";
        refusal.take_if(|_| parsing.is_lenient);
    }
    Ok((text, refusal))
}

/// Normalization turns such an entry into `map<>`, which changes the message indexes of records.
fn has_explicit_map_entry(schema: &Schema) -> bool {
    schema.kind() == SchemaType::Protobuf && schema.canonical().contains("option map_entry = ")
}

/// Whether two texts are the same JSON value. Other texts must be equal.
fn is_same_json(one: &str, other: &str) -> Result<bool> {
    fn is_same(one: &Value, other: &Value) -> bool {
        match (one, other) {
            (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
                a.as_f64() == b.as_f64()
            }
            (Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
            }
            (Value::Object(a), Value::Object(b)) => {
                let is_shared = |(key, a)| b.get::<String>(key).is_some_and(|b| is_same(a, b));
                a.len() == b.len() && a.iter().all(is_shared)
            }
            _ => one == other,
        }
    }
    let bytes = decoded_bytes(one.as_bytes()) + decoded_bytes(other.as_bytes());
    charge(bytes).map_err(ApiError::invalid_schema)?;
    Ok(match [one, other].map(serde_json::from_str::<Value>) {
        [Ok(one), Ok(other)] => is_same(&one, &other),
        _ => one == other,
    })
}

/// Whether two JSON texts differ at most in the order of their keys.
fn is_reordered_json(one: &str, other: &str) -> Result<bool> {
    let bytes = decoded_bytes(one.as_bytes()) + decoded_bytes(other.as_bytes());
    charge(bytes).map_err(ApiError::invalid_schema)?;
    Ok(matches!([one, other].map(Json::parse), [Ok(one), Ok(other)] if one == other))
}

impl Candidate {
    /// Parses `content`, unless `kept` already has the result.
    pub(super) async fn parse<'k>(
        cx: &Context<'_>,
        kept: &'k mut Option<Candidate>,
        content: &Content,
        parsing: Parsing,
    ) -> Result<&'k mut Candidate> {
        let source = Source::resolve(cx.state, content)?;
        let is_valid = |it: &Candidate| it.source == source && it.parsing == parsing;
        if let Some(candidate) = kept.take().filter(is_valid) {
            return Ok(kept.insert(candidate));
        }
        let examined = source.clone();
        let (text, refusal) = cx.parser.job(move || examine(&examined, parsing)).await?;
        Ok(kept.insert(Candidate {
            source,
            parsing,
            _lease: cx.leases.take(text.len())?,
            text,
            refusal,
            findings: HashMap::new(),
        }))
    }

    /// Fails if the schema cannot be registered.
    pub(super) fn check(&self) -> Result<()> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    /// Whether a canonical Avro text may be the candidate's with its properties in another order.
    /// Both then consist of the same bytes, which rules out most versions without parsing them.
    pub(super) fn may_be_reordered(&self, other: &str) -> bool {
        let counts = |text: &str| {
            let mut counts = [0_u32; 256];
            text.bytes().for_each(|it| counts[usize::from(it)] += 1);
            counts
        };
        self.source.kind() == SchemaType::Avro
            && self.text.len() == other.len()
            && counts(&self.text) == counts(other)
    }

    /// Compares the parsed schemas. If only `stored` has references, they are replaced by their
    /// definitions.
    pub(super) async fn likeness(&mut self, cx: &Context<'_>, stored: &Stored) -> Result<Likeness> {
        let Ok(source) = Source::of(cx.state, stored) else {
            return Ok(Likeness::Different);
        };
        let findings = (self.findings.entry((stored.id, source.resolution))).or_default();
        if let Some(likeness) = findings.likeness {
            return Ok(likeness);
        }
        let is_resolved = !self.source.has_imports() && source.has_imports();
        let (is_normalized, is_imported) = (self.parsing.is_normalized, stored.is_imported);
        let is_same = if is_imported {
            is_same_json
        } else {
            is_reordered_json
        };
        // The second text is for a search among equivalent schemas.
        let texts = move |[schema]: [&Schema; 1]| {
            let text = |is_normalized| {
                let resolved = is_resolved.then(|| schema.formatted("resolved")).flatten();
                resolved.unwrap_or_else(|| text_of(schema, is_normalized))
            };
            let is_rewritable = schema.kind() == SchemaType::Avro
                || (is_imported && !has_explicit_map_entry(schema));
            (text(is_normalized), is_rewritable.then(|| text(true)))
        };
        // One schema is parsed at a time, so that every schema that could be stored can be found.
        let own = (cx.parser).with_schemas([self.source.clone()], move |it| Ok(texts(it)));
        let (own, own_normalized) = own.await?;
        let _lease =
            (cx.leases).take(own.len() + own_normalized.as_ref().map_or(0, String::len))?;
        let compared = cx.parser.with_schemas([source], move |schema| {
            Ok(match (texts(schema), &own_normalized) {
                ((other, _), _) if other == own => Likeness::Equal,
                ((_, Some(other)), Some(own)) if own == &other || is_same(own, &other)? => {
                    Likeness::Equivalent
                }
                _ => Likeness::Different,
            })
        });
        // A schema that is invalid differs from one that is not.
        let likeness = match compared.await {
            Err(error) if error.code == INVALID_SCHEMA => Likeness::Different,
            compared => compared?,
        };
        Ok(*findings.likeness.insert(likeness))
    }

    pub(super) async fn incompatibilities(
        &mut self,
        cx: &Context<'_>,
        stored: &Stored,
        direction: Direction,
    ) -> Result<&[Incompatibility]> {
        let (own, other) = (self.source.clone(), Source::of(cx.state, stored)?);
        let findings = (self.findings.entry((stored.id, other.resolution))).or_default();
        let (known, sources) = match direction {
            Direction::Backward => (&mut findings.backward, [own, other]),
            Direction::Forward => (&mut findings.forward, [other, own]),
        };
        if known.is_none() {
            let compared = cx.parser.with_schemas(sources, |[reader, writer]| {
                (reader.incompatibilities(writer)).map_err(ApiError::invalid_schema)
            });
            *known = Some(compared.await?);
        }
        Ok(known.as_deref().unwrap_or_default())
    }
}
