//! The parsed schema of a request, and the results of comparing it with registered schemas.
//!
//! A request caches these results across retries. A retry after a conflict therefore compares only
//! the versions that are new, and cheap registrations do not starve an expensive one.

use std::collections::HashMap;
use std::sync::Arc;

use drave_schema::limits::SCHEMA_BYTES_MAX;
use drave_schema::{Incompatibility, Schema, Strictness};

use super::context::Context;
use crate::config::Direction;
use crate::content::{Content, Stored};
use crate::error::{ApiError, Result};
use crate::parser::Source;

pub(super) struct Candidate {
    source: Source,
    is_normalized: bool,
    pub(super) schema: Arc<Schema>,
    /// The canonical or normalized text.
    pub(super) text: Arc<str>,
    /// Why the schema cannot be registered, although an import may have stored it.
    pub(super) refusal: Option<ApiError>,
    findings: HashMap<u32, Findings>,
}

/// What is known about the candidate and one registered schema.
struct Findings {
    source: Source,
    is_equal: Option<bool>,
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

impl Candidate {
    /// Parses `content`, unless `kept` already has the result.
    pub(super) async fn parse<'k>(
        cx: &Context<'_>,
        kept: &'k mut Option<Candidate>,
        content: &Content,
        is_normalized: bool,
    ) -> Result<&'k mut Candidate> {
        let source = Source::resolve(cx.state, content)?;
        let is_valid = |it: &Candidate| it.source == source && it.is_normalized == is_normalized;
        if let Some(candidate) = kept.take().filter(is_valid) {
            return Ok(kept.insert(candidate));
        }
        let parsed = cx.parser.run(move || {
            let (schema, mut refusal) = match source.parse(Strictness::New) {
                Ok(schema) => (schema, None),
                Err(refusal) => match source.parse(Strictness::Stored) {
                    Ok(schema) => (schema, Some(refusal)),
                    Err(_) => return Err(refusal),
                },
            };
            let text = text_of(&schema, is_normalized);
            if text.len() > SCHEMA_BYTES_MAX {
                let reason = format!("its canonical form exceeds {SCHEMA_BYTES_MAX} bytes");
                refusal = Some(ApiError::invalid_schema(reason));
            }
            Ok(Candidate {
                source,
                is_normalized,
                schema: Arc::new(schema),
                text: text.into(),
                refusal,
                findings: HashMap::new(),
            })
        });
        Ok(kept.insert(parsed.await?))
    }

    /// Fails if the schema cannot be registered.
    pub(super) fn check(&self) -> Result<()> {
        self.refusal.clone().map_or(Ok(()), Err)
    }

    fn findings(&mut self, id: u32, source: &Source) -> &mut Findings {
        let unknown = || Findings {
            source: source.clone(),
            is_equal: None,
            backward: None,
            forward: None,
        };
        let findings = self.findings.entry(id).or_insert_with(unknown);
        if findings.source != *source {
            *findings = unknown();
        }
        findings
    }

    /// Whether `stored` parses to the same schema. If only `stored` has references, they are
    /// replaced by their definitions.
    pub(super) async fn is_equal(&mut self, cx: &Context<'_>, stored: &Stored) -> Result<bool> {
        let Ok(source) = Source::of(cx.state, stored) else {
            return Ok(false);
        };
        if let Some(is_equal) = self.findings(stored.id, &source).is_equal {
            return Ok(is_equal);
        }
        let is_resolved = !self.source.has_imports() && source.has_imports();
        let (schema, text) = (self.schema.clone(), self.text.clone());
        let is_normalized = self.is_normalized;
        let compared = (cx.parser).with_schema(stored.id, source.clone(), move |other| {
            if is_resolved {
                let resolved = other.formatted("resolved");
                return Ok(resolved.is_some() && resolved == schema.formatted("resolved"));
            }
            Ok(text_of(other, is_normalized) == *text)
        });
        // A schema that does not parse differs from one that does.
        let is_equal = match compared.await {
            Err(error) if error.status().is_server_error() => return Err(error),
            compared => compared.unwrap_or(false),
        };
        self.findings(stored.id, &source).is_equal = Some(is_equal);
        Ok(is_equal)
    }

    pub(super) async fn incompatibilities(
        &mut self,
        cx: &Context<'_>,
        stored: &Stored,
        direction: Direction,
    ) -> Result<&[Incompatibility]> {
        let (schema, source) = (self.schema.clone(), Source::of(cx.state, stored)?);
        let findings = self.findings(stored.id, &source);
        let known = match direction {
            Direction::Backward => &mut findings.backward,
            Direction::Forward => &mut findings.forward,
        };
        if known.is_none() {
            let compared = cx.parser.with_schema(stored.id, source, move |other| {
                let compared = match direction {
                    Direction::Backward => schema.incompatibilities(other),
                    Direction::Forward => other.incompatibilities(&schema),
                };
                compared.map_err(ApiError::invalid_schema)
            });
            *known = Some(compared.await?);
        }
        Ok(known.as_deref().unwrap_or_default())
    }
}
