//! Makes a dry run of every write of an import, so that a refusal precedes the first real write.
//!
//! The target checks each write against its current state. What depends on the earlier writes is
//! checked here: the total memory, repeated GUIDs, and parsing a schema with its references.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use anyhow::{Context, ensure};
use drave_schema::limits::IMPORTS_MAX;
use futures_util::future::try_join_all;

use super::Mode;
use super::dry_run::DryRun;
use super::inventory::{CONCURRENT_READS, Inventory, Key};
use super::modes::Modes;
use super::plan::{Plan, Step};
use super::warnings::Warnings;
use super::writes::{self, INCOMPLETE_CONFIGS};
use crate::client::Client;
use crate::error::is_outage;
use crate::model::Version;

const UNPARSABLE: &str = "the target cannot parse these schemas, so it stores and serves them, but \
                          cannot check compatibility with them or convert their records";

/// Returns `None` if the target has no dry runs.
pub(super) async fn check(
    source: (&Client, &Inventory),
    target: &Client,
    mode: Mode,
    plan: &Plan,
    configs: &[Option<String>],
) -> anyhow::Result<Option<Warnings>> {
    let (dry_run, target) = DryRun::of(target);
    let checked = async {
        (Modes::default().enter(&target, &source.1.subjects(), true)).await?;
        let mut warnings = check_steps(source, &target, &dry_run, &plan.steps).await?;
        for subject in configs {
            let name = subject.as_deref().unwrap_or("the global config");
            let config = &source.1.configs[subject];
            let written = writes::set_supported_fields(&target, subject.as_deref(), config).await;
            let is_complete = written.with_context(|| format!("cannot copy the config: {name}"))?;
            // The real run reports what it has verified.
            if !is_complete && mode == Mode::DryRun {
                warnings.add_omission(INCOMPLETE_CONFIGS, name);
            }
        }
        dry_run.check_capacity().map(|()| warnings)
    };
    let checked = checked.await;
    (!dry_run.is_unsupported()).then_some(checked).transpose()
}

async fn check_steps(
    source: (&Client, &Inventory),
    target: &Client,
    dry_run: &DryRun,
    steps: &[Step],
) -> anyhow::Result<Warnings> {
    let (mut warnings, hasher) = (Warnings::default(), RandomState::new());
    let mut parses_by_id: BTreeMap<u32, bool> = BTreeMap::new();
    let mut texts_by_guid: BTreeMap<String, (u64, Key)> = BTreeMap::new();
    for chunk in steps.chunks(CONCURRENT_READS) {
        let mut requests = Vec::new();
        for step in chunk {
            requests.push(writes::apply(source, target, step));
        }
        for registered in try_join_all(requests).await? {
            let Some(version) = registered else { continue };
            let is_parsable = match parses_by_id.get(&version.id) {
                Some(known) => *known,
                None => parses(source.0, &version, dry_run.parsing_bytes_max()).await?,
            };
            parses_by_id.insert(version.id, is_parsable);
            let key = Key {
                subject: version.subject,
                version: version.version,
            };
            if !is_parsable {
                warnings.add(UNPARSABLE, &key);
            }
            if let Some(guid) = version.guid.filter(|it| !it.is_empty()) {
                let text = hasher.hash_one(&version.definition.schema);
                let (first_text, first) = texts_by_guid.entry(guid).or_insert((text, key.clone()));
                ensure!(
                    *first_text == text,
                    "the source has two schemas with the same GUID: {first}, and {key}"
                );
            }
        }
    }
    Ok(warnings)
}

async fn parses(source: &Client, version: &Version, bytes_max: usize) -> anyhow::Result<bool> {
    match source
        .parse_within(&version.definition, IMPORTS_MAX, bytes_max)
        .await
    {
        Err(error) if is_outage(&error) => Err(error.context("cannot read the source registry")),
        parsed => Ok(parsed.is_ok()),
    }
}
