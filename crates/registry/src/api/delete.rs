//! Soft and hard deletion of subjects and versions.
//!
//! A soft-deleted version is hidden, and its id can still be read. A hard deletion removes the
//! version, and the text of each schema that no other version has.
//!
//! The records of a soft-deleted schema need its references, but Confluent's API allows their hard
//! deletion. Such a version is *retained*: it is in no list, and still resolves as a reference. It
//! is removed with the last schema that refers to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::Context;
use super::response::Plan;
use super::route::Selector;
use crate::error::{
    ApiError, REFERENCE_EXISTS, Result, SUBJECT_NOT_SOFT_DELETED, SUBJECT_SOFT_DELETED,
    VERSION_NOT_SOFT_DELETED, VERSION_SOFT_DELETED,
};
use crate::record::{Entry, Version};
use crate::state::{Filter, State};

pub(super) fn delete_subject(cx: Context<'_>, name: &str) -> Result<Plan> {
    cx.writable_mode(Some(name))?;
    let subject = cx.subject(name, Filter::All)?;
    let is_permanent = cx.query.flag("permanent");
    let filter = match (is_permanent, subject.is_deleted()) {
        (false, false) => Filter::Live,
        (true, true) => Filter::All,
        (false, true) => {
            let message = format!(
                "Subject '{name}' was soft deleted. Set permanent=true to delete it permanently."
            );
            return Err(ApiError::new(SUBJECT_SOFT_DELETED, message));
        }
        (true, false) => {
            let message =
                format!("Subject '{name}' was not deleted first before being permanently deleted");
            return Err(ApiError::new(SUBJECT_NOT_SOFT_DELETED, message));
        }
    };
    let versions: Vec<&Version> = subject.versions(filter).collect();
    let mut entries = delete(&cx, name, &versions, is_permanent)?;
    if is_permanent && cx.state.config(Some(name)).is_some() {
        entries.push(Entry::Config(Some(name.into()), None));
    }
    if is_permanent && cx.state.mode(Some(name)).is_some() {
        entries.push(Entry::Mode(Some(name.into()), None));
    }
    let numbers: Vec<i32> = versions.iter().map(|version| version.number).collect();
    let details = vec![
        ("versions", numbers.len().to_string()),
        ("permanent", is_permanent.to_string()),
    ];
    Ok(Plan::json(&numbers)?.changing(entries, details))
}

pub(super) fn delete_version(cx: Context<'_>, name: &str, selector: Selector) -> Result<Plan> {
    cx.writable_mode(Some(name))?;
    let is_permanent = cx.query.flag("permanent");
    let filter = match selector {
        Selector::Latest if !is_permanent => Filter::Live,
        _ => Filter::All,
    };
    let version = cx.version(name, selector, filter)?;
    let number = version.number;
    if is_permanent != version.is_deleted {
        let (code, problem) = if is_permanent {
            let problem = "was not deleted first before being permanently deleted";
            (VERSION_NOT_SOFT_DELETED, problem)
        } else {
            let problem = "was soft deleted. Set permanent=true to delete it permanently.";
            (VERSION_SOFT_DELETED, problem)
        };
        let message = format!("Subject '{name}' Version {number} {problem}");
        return Err(ApiError::new(code, message));
    }
    let entries = delete(&cx, name, &[version], is_permanent)?;
    let details = vec![
        ("version", number.to_string()),
        ("permanent", is_permanent.to_string()),
    ];
    Ok(Plan::json(&number)?.changing(entries, details))
}

/// Whether a version is one of `versions` of subject `name`, which are in ascending order.
fn is_among(name: &str, versions: &[&Version], (subject, version): (&str, &Version)) -> bool {
    subject == name && (versions.binary_search_by_key(&version.number, |it| it.number)).is_ok()
}

/// Fails if a remaining version refers to one of `versions`. A mirror is exempt, because it must
/// follow its source.
fn check_not_referenced(cx: &Context<'_>, name: &str, versions: &[&Version]) -> Result<()> {
    if cx.access.caller.is_mirror() {
        return Ok(());
    }
    let stays = |id: u32| {
        let mut uses = cx.state.uses(id);
        uses.any(|it| it.1.is_live_with(id) && !is_among(name, versions, it))
    };
    for version in versions {
        if cx.state.referrers(name, version.number).any(&stays) {
            let message = format!(
                "One or more references exist to the schema in version {} of subject '{name}'. \
                 Delete the schemas that refer to it first.",
                version.number
            );
            return Err(ApiError::new(REFERENCE_EXISTS, message));
        }
    }
    Ok(())
}

fn delete(
    cx: &Context<'_>,
    name: &str,
    versions: &[&Version],
    is_permanent: bool,
) -> Result<Vec<Entry>> {
    check_not_referenced(cx, name, versions)?;
    let subject = Arc::<str>::from(name);
    let deleted = versions.iter().map(|&version| Version {
        is_deleted: true,
        is_retained: is_permanent,
        ..version.clone()
    });
    if !is_permanent {
        let entries = deleted.map(|version| Entry::Version(subject.clone(), version));
        return Ok(entries.collect());
    }
    Ok(remove(cx.state.clone(), &subject, deleted))
}

/// Marks versions as retained. Then removes each retained version that no schema refers to, and
/// each schema that no version has, until neither is left. Returns one entry for each changed key.
fn remove(
    mut state: State,
    subject: &Arc<str>,
    retained: impl Iterator<Item = Version>,
) -> Vec<Entry> {
    let (mut versions, mut purged, mut unchecked) = (BTreeMap::new(), Vec::new(), Vec::new());
    for version in retained {
        let key = (subject.clone(), version.number);
        let entry = Entry::Version(subject.clone(), version);
        state.apply(entry.clone());
        versions.insert(key.clone(), entry);
        unchecked.push(key);
    }
    while let Some((name, number)) = unchecked.pop() {
        let version = state.version(&name, number).filter(|it| it.is_retained);
        let is_referenced = state.referrers(&name, number).next().is_some();
        let Some(version) = version.filter(|_| !is_referenced).cloned() else {
            continue;
        };
        let entry = Entry::VersionRemoved(name.clone(), number);
        state.apply(entry.clone());
        versions.insert((name, number), entry);
        for id in version.ids() {
            let Some(stored) = state.schema(id).filter(|_| state.uses(id).next().is_none()) else {
                continue;
            };
            let references = stored.content.references.iter();
            unchecked.extend(references.map(|it| (it.subject.clone(), it.version)));
            let fingerprint = stored.fingerprint;
            let entry = Entry::Purged { id, fingerprint };
            state.apply(entry.clone());
            purged.push(entry);
        }
    }
    // Newest first, because the state removes the last version of a subject fastest.
    versions.into_values().rev().chain(purged).collect()
}
