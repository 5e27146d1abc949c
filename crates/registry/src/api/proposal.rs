//! Completes the schema of a request from its subject, and finds the version that already has it.

use drave_schema::SchemaType;
use tokio::task::coop::consume_budget;

use super::candidate::{Candidate, Likeness, Parsing};
use super::context::Context;
use super::request::{SchemaRequest, check_contract_size};
use super::route::Selector;
use crate::budget::{Lease, heap_bytes};
use crate::caller::Operation;
use crate::config::Config;
use crate::content::{Content, Reference};
use crate::contract::{Layer, Metadata, RuleSet, VERSION_PROPERTY};
use crate::error::{ApiError, Result, TOO_LARGE_TO_PARSE};
use crate::record::Version;
use crate::state::Filter;

/// The memory of a version in the lists that a request searches.
const LISTED_VERSION_BYTES: usize = 64;

/// A schema that a request proposes for a subject.
pub(super) struct Proposal<'a> {
    pub(super) subject: &'a str,
    request: &'a SchemaRequest,
    pub(super) config: Config,
    parsing: Parsing,
    /// The request's text, with the metadata and the rule set that a new version would have.
    pub(super) content: Content,
    _lease: Lease,
}

/// Replaces the version -1 by the latest.
pub(super) fn pin(cx: &Context<'_>, references: &[Reference]) -> Result<Box<[Reference]>> {
    let mut references = Box::<[Reference]>::from(references);
    for reference in references.iter_mut().filter(|it| it.version == -1) {
        reference.version = live_target(cx, reference, Selector::Latest)?.number;
    }
    Ok(references)
}

fn live_target<'a>(
    cx: &Context<'a>,
    reference: &Reference,
    selector: Selector,
) -> Result<&'a Version> {
    let Reference { name, subject, .. } = reference;
    cx.select(subject, selector, Filter::Live).ok_or_else(|| {
        ApiError::invalid_schema(format_args!(
            "the reference '{name}' needs version {selector} of subject '{subject}', which does \
             not exist or is deleted"
        ))
    })
}

impl<'a> Proposal<'a> {
    /// A request that omits the metadata or the rule set inherits it from the latest version. A
    /// request with metadata or a rule set but no schema text inherits the latest version's schema.
    pub(super) fn new(
        cx: &Context<'a>,
        subject: &'a str,
        request: &'a SchemaRequest,
    ) -> Result<Option<Proposal<'a>>> {
        let config = cx.state.effective_config(Some(subject));
        let latest = cx.select(subject, Selector::Latest, Filter::Live);
        let latest = latest.map(|version| cx.schema(version)).transpose()?;
        let latest = latest.map(|stored| &stored.content);
        let has_contract = request.metadata.is_some() || request.rule_set.is_some();
        let (kind, text, references) = match (&request.text, latest) {
            (Some(text), _) => (request.kind, text, &request.references[..]),
            (None, Some(it)) if has_contract => (it.kind, &it.text, &it.references[..]),
            (None, _) => return Ok(None),
        };
        for reference in references {
            (cx.access).require(Operation::Describe, Some(&reference.subject))?;
        }
        let is_normalized = cx.query.flag("normalize") || config.normalize == Some(true);
        let mut references = pin(cx, references)?;
        if is_normalized {
            references.sort();
        }
        let metadata = Metadata::merged([
            config.default_metadata.as_deref(),
            (request.metadata.as_deref()).or(latest.and_then(|it| it.metadata.as_deref())),
            config.override_metadata.as_deref(),
        ]);
        let inherited = latest.and_then(|it| it.rule_set.as_deref().map(RuleSet::inherited));
        let rule_set = RuleSet::merged([
            config.default_rule_set.as_deref(),
            request.rule_set.as_deref().or(inherited.as_ref()),
            config.override_rule_set.as_deref(),
        ]);
        let content = Content {
            kind,
            text: text.clone(),
            references,
            metadata,
            rule_set,
        };
        let parsing = Parsing {
            is_normalized,
            is_lenient: kind == SchemaType::Avro && config.validate_new_schemas == Some(false),
        };
        let versions = cx.state.versions(subject, Filter::All).count();
        let bytes = heap_bytes(&config) + content.contract_bytes();
        Ok(Some(Proposal {
            subject,
            request,
            config,
            parsing,
            content,
            _lease: cx.leases.take(bytes + LISTED_VERSION_BYTES * versions)?,
        }))
    }

    /// As [`Proposal::new`], for a request that needs a schema.
    pub(super) fn required(
        cx: &Context<'a>,
        subject: &'a str,
        request: &'a SchemaRequest,
    ) -> Result<Proposal<'a>> {
        let proposal = Proposal::new(cx, subject, request)?;
        proposal.ok_or_else(|| ApiError::invalid_schema("the schema is empty"))
    }

    /// The version that the request's metadata names.
    pub(super) fn hinted_version(&self) -> Option<i32> {
        let properties = &self.request.metadata.as_ref()?.properties;
        properties.get(VERSION_PROPERTY)?.parse().ok()
    }

    /// Parses the schema, and fails if it cannot become a new version of any subject.
    pub(super) async fn validate<'k>(
        &self,
        cx: &Context<'_>,
        kept: &'k mut Option<Candidate>,
    ) -> Result<&'k mut Candidate> {
        for reference in &self.content.references {
            live_target(cx, reference, Selector::Number(reference.version))?;
        }
        if let Some(rule_set) = &self.request.rule_set {
            rule_set.validate()?;
        }
        let contract = (&self.content.metadata, &self.content.rule_set);
        check_contract_size("the merged metadata and ruleSet", &contract)?;
        let candidate = Candidate::parse(cx, kept, &self.content, self.parsing).await?;
        candidate.check()?;
        Ok(candidate)
    }

    /// Whether `other` has the proposal's metadata and rule set. A request that omits one of them
    /// matches any, because serializers send only the text.
    fn has_contract_of(&self, other: &Content) -> bool {
        let (metadata, rule_set) = (other.metadata.as_deref(), other.rule_set.as_deref());
        let has_metadata = self.request.metadata.as_deref().is_none_or(|given| {
            Metadata::is_equivalent(Some(given), metadata)
                || Metadata::is_equivalent(self.content.metadata.as_deref(), metadata)
        });
        let has_rule_set = (self.request.rule_set.as_deref())
            .is_none_or(|given| Some(given) == rule_set || self.content.rule_set == other.rule_set);
        has_metadata && has_rule_set
    }

    fn has_references_of(&self, other: &Content) -> bool {
        if !self.parsing.is_normalized {
            return self.content.references == other.references;
        }
        let mut sorted = other.references.clone();
        sorted.sort();
        self.content.references == sorted
    }

    /// Returns the first of `versions` that has this schema. Texts are compared before anything is
    /// parsed. A version that is only equivalent is the last resort.
    pub(super) async fn find(
        &self,
        cx: &Context<'a>,
        kept: &mut Option<Candidate>,
        versions: Vec<&'a Version>,
    ) -> Result<Option<&'a Version>> {
        let own = &self.content;
        let mut similar = Vec::new();
        for version in versions {
            consume_budget().await;
            let stored = cx.schema(version)?;
            if stored.content.kind != own.kind || !self.has_contract_of(&stored.content) {
                continue;
            }
            let has_references = self.has_references_of(&stored.content);
            if has_references && stored.content.text == own.text {
                return Ok(Some(version));
            }
            // Java's Avro serializer sends a schema with its references resolved.
            if has_references || (own.kind == SchemaType::Avro && own.references.is_empty()) {
                similar.push((version, stored, has_references));
            }
        }
        let candidate = Candidate::parse(cx, kept, own, self.parsing).await?;
        let (mut equivalent, mut undecided) = (None, None);
        for (version, stored, has_references) in similar {
            consume_budget().await;
            if has_references && stored.content.text == candidate.text {
                return Ok(Some(version));
            }
            if self.parsing.is_normalized
                || stored.is_imported
                || !has_references
                || candidate.may_be_reordered(&stored.content.text)
            {
                match candidate.likeness(cx, stored).await {
                    Ok(Likeness::Equal) => return Ok(Some(version)),
                    Ok(Likeness::Equivalent) => equivalent = equivalent.or(Some(version)),
                    Ok(Likeness::Different) => {}
                    // Another version may match.
                    Err(error) if error.code == TOO_LARGE_TO_PARSE => undecided = Some(error),
                    Err(error) => return Err(error),
                }
            }
        }
        if equivalent.is_none() {
            candidate.check()?;
            undecided.map_or(Ok(()), Err)?;
        }
        Ok(equivalent)
    }

    /// The versions to search, in order of preference: the hinted one, then the newest that is not
    /// deleted.
    pub(super) fn search_order(&self, cx: &Context<'a>, filter: Filter) -> Vec<&'a Version> {
        let hint = self.hinted_version();
        let mut versions: Vec<_> = cx.state.versions(self.subject, filter).rev().collect();
        versions.sort_by_key(|version| (Some(version.number) != hint, version.is_deleted));
        versions
    }
}
