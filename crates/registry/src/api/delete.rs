//! Soft and hard deletion of subjects and versions.
//!
//! A soft-deleted version is hidden, and its id can still be read. A hard deletion removes the
//! version, and the text of each schema that no other version has.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::context::Context;
use super::response::Plan;
use super::route::Selector;
use crate::error::{
    ApiError, REFERENCE_EXISTS, Result, SUBJECT_NOT_SOFT_DELETED, SUBJECT_SOFT_DELETED,
    VERSION_NOT_SOFT_DELETED, VERSION_SOFT_DELETED,
};
use crate::record::{Entry, Version};
use crate::state::Filter;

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
    // Newest first, because the state removes the last version of a subject fastest.
    let entries = versions.iter().rev().map(|&version| {
        if is_permanent {
            return Entry::VersionRemoved(subject.clone(), version.number);
        }
        let mut version = version.clone();
        version.is_deleted = true;
        Entry::Version(subject.clone(), version)
    });
    let mut entries: Vec<Entry> = entries.collect();
    if is_permanent {
        let ids: BTreeSet<u32> = versions.iter().flat_map(|version| version.ids()).collect();
        for stored in ids.into_iter().filter_map(|id| cx.state.schema(id)) {
            let (id, fingerprint) = (stored.id, stored.fingerprint);
            if cx.state.uses(id).all(|it| is_among(name, versions, it)) {
                entries.push(Entry::Purged { id, fingerprint });
            }
        }
    }
    Ok(entries)
}
