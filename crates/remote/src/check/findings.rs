//! Turns unreadable nodes into offset ranges with remedies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drave_api::remote::{Affected, Finding, Tiers};
use drave_metadata::state::remote::CatalogId;

use super::snapshot::{Fault, retry};
use super::walk::Visit;
use crate::Remote;
use crate::bucket::read_marker;
use crate::error::RemoteError;
use crate::format::Key;

const RECOVER: &str = "recover the object from a previous version or a replica of the bucket";

/// Fails if a bucket has no ownership marker. On an unmounted file system, all objects would seem
/// to be missing.
pub(super) async fn describe(
    remote: &Remote,
    unreadable: &[(Visit, Fault)],
) -> Result<Vec<(Fault, Finding)>, RemoteError> {
    if unreadable.is_empty() {
        return Ok(Vec::new());
    }
    let (image, own) = (remote.metadata.image(), remote.bucket.url()?);
    let (_, tiers) = remote.collect_status(None).await;
    let (mut findings, mut marked) = (Vec::new(), BTreeSet::new());
    for (visit, fault, offsets) in merge(unreadable) {
        let (object, (topic_id, partition)) = (visit.node.extent.object, visit.scope.id);
        let url = image
            .remote
            .sources
            .get(&object.origin)
            .map_or(own, String::as_str);
        if marked.insert(url) {
            let store = remote.bucket.store_of(object).await?;
            let marker = retry(|| read_marker(&store)).await?;
            marker.ok_or_else(|| RemoteError::Unmarked(url.to_owned()))?;
        }
        let topic = image
            .topics
            .get(&visit.scope.topic)
            .filter(|it| it.id == topic_id);
        let remedy = match topic.and_then(|it| it.partitions.get(partition)) {
            Some(placement) => {
                let has_history = remote.history_ms() > 0;
                remedy(fault, &offsets, tiers.get(&placement.group), has_history)
            }
            None => format!("the topic is deleted; before restoring it, {RECOVER}"),
        };
        let records = Some(Affected {
            topic: visit.scope.topic.clone(),
            partition,
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
        });
        let (url, key) = (url.to_owned(), Key::Data(object).to_string());
        findings.push((
            fault,
            Finding {
                url,
                key,
                records,
                remedy,
            },
        ));
    }
    Ok(findings)
}

/// Sorts the nodes, and joins adjacent nodes of the same partition and object.
fn merge(unreadable: &[(Visit, Fault)]) -> Vec<(&Visit, Fault, Range<i64>)> {
    let mut sorted = BTreeMap::new();
    for (it, fault) in unreadable {
        let order = (
            &it.scope.topic,
            it.scope.id,
            it.offsets().start,
            it.node.extent,
        );
        sorted.insert(order, (it, *fault, it.offsets()));
    }
    let mut merged = Vec::from_iter(sorted.into_values());
    merged.dedup_by(|(next, _, more), (first, _, offsets)| {
        let place = |it: &Visit| (it.scope.id, it.node.extent.object);
        let is_adjacent = place(next) == place(first) && more.start <= offsets.end;
        if is_adjacent {
            offsets.end = offsets.end.max(more.end);
        }
        is_adjacent
    });
    merged
}

fn remedy(fault: Fault, offsets: &Range<i64>, tiers: Option<&Tiers>, has_history: bool) -> String {
    match tiers {
        Some(it) if offsets.end <= it.start_offset && has_history => format!(
            "{RECOVER}. Only a point-in-time restore needs these deleted records: to give them up, lower remote.backup.history.ms"
        ),
        Some(it) if offsets.end <= it.start_offset => {
            "none is needed: the records are deleted, and the next catalog omits them".to_owned()
        }
        Some(it) if offsets.start >= it.local_start_offset && fault == Fault::Missing => {
            "wait for the collector's next search: the records are still local, and will be uploaded again".to_owned()
        }
        Some(it) if offsets.start >= it.local_start_offset => format!(
            "{RECOVER}. The records are still local: on a tiered topic, raise the local retention until then"
        ),
        _ => format!(
            "{RECOVER}. Otherwise the records are lost: move consumers to offset {}, or delete all earlier records",
            offsets.end
        ),
    }
}

pub(super) fn of_catalog(url: &str, id: CatalogId) -> Finding {
    Finding {
        url: url.to_owned(),
        key: Key::Catalog(id).to_string(),
        records: None,
        remedy: "the controller will write a new catalog: run the check again".to_owned(),
    }
}
