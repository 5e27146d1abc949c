//! The writes of a copy. A dry run makes the same requests as the real run.

use anyhow::{Context, ensure};

use super::inventory::{Inventory, Key};
use super::plan::Step;
use crate::client::{Client, Deletion};
use crate::error::{ApiError, optional};
use crate::model::{Config, Version};

/// The error code for the deletion of a referenced version.
const REFERENCE_EXISTS: u32 = 42206;
/// drave's error code for a config field that it does not support.
const UNSUPPORTED_CONFIG: u32 = 42291;

/// The warning for the configs that [`set_supported_fields`] has not set completely.
pub(super) const INCOMPLETE_CONFIGS: &str =
    "the target does not support all fields of these configs";

/// Returns the version of a registration.
pub(super) async fn apply(
    source: (&Client, &Inventory),
    target: &Client,
    step: &Step,
) -> anyhow::Result<Option<Version>> {
    match step {
        Step::Register(key) => {
            let registered = register(source, target, key).await.map(Some);
            registered.with_context(|| format!("cannot copy {key}"))
        }
        Step::Delete(key) => {
            let deleted = delete(target, key).await.map(|()| None);
            deleted.with_context(|| format!("cannot soft-delete {key} in the target"))
        }
    }
}

async fn register(
    (client, source): (&Client, &Inventory),
    target: &Client,
    key: &Key,
) -> anyhow::Result<Version> {
    let id = source.versions[key].id;
    let version = source.fetch(client, key).await;
    let version = version.context("the source failed")?;
    ensure!(version.id == id, "the source has changed it: try again");
    let assigned = target.import(&version).await?;
    ensure!(
        assigned == id,
        "the target has this schema with id {assigned} instead of {id}"
    );
    Ok(version)
}

/// The verification reports a version that stays because it is referenced.
async fn delete(target: &Client, key: &Key) -> anyhow::Result<()> {
    let deleted = target.delete(&key.subject, Some(key.version), Deletion::Soft);
    match optional(deleted.await) {
        Err(error) if !has_code(&error, REFERENCE_EXISTS) => Err(error),
        _ => Ok(()),
    }
}

/// drave refuses a whole config if it does not support one field. Returns whether it has all.
pub(super) async fn set_supported_fields(
    target: &Client,
    subject: Option<&str>,
    all: &Config,
) -> anyhow::Result<bool> {
    match target.set_config(subject, all).await {
        Err(error) if has_code(&error, UNSUPPORTED_CONFIG) => {}
        result => return result.map(|()| true),
    }
    for field in all.clone() {
        let config = Config::from_iter([field]);
        match target.set_config(subject, &config).await {
            Err(error) if has_code(&error, UNSUPPORTED_CONFIG) => {}
            result => result?,
        }
    }
    Ok(false)
}

fn has_code(error: &anyhow::Error, code: u32) -> bool {
    ApiError::of(error).is_some_and(|it| it.code == code)
}
