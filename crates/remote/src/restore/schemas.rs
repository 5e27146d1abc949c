//! Keeps a restore from silently yielding records without their schemas. Pure.

use drave_metadata::schemas_topic::is_registry;

use crate::catalog::{Catalog, TopicBackup};

fn registry(catalog: &Catalog) -> Option<&TopicBackup> {
    catalog
        .restorable_topics()
        .find(|it| is_registry(&it.name, &it.configs))
}

/// Whether the registry is older than some records. After an adoption, a restore can read the
/// original's entry for the registry and the new cluster's entry for another topic.
fn is_registry_older(catalog: &Catalog) -> bool {
    let Some(schemas) = registry(catalog).and_then(|it| it.partitions.first()) else {
        return false;
    };
    catalog
        .restorable_topics()
        .flat_map(|it| &it.partitions)
        .any(|it| {
            it.complete_at_ms > schemas.complete_at_ms && it.manifest.roots().next().is_some()
        })
}

/// Whether a restore of the whole cluster can have records without their schemas.
pub(super) fn may_be_missing(catalog: &Catalog) -> bool {
    catalog.may_lack_schemas || is_registry_older(catalog)
}

/// Returns the warning for a restore of one topic. `is_own` is whether the bucket is this
/// cluster's.
pub(super) fn check_topic(catalog: &Catalog, is_own: bool) -> Option<String> {
    let warning = "a single topic brings no schemas from the other cluster: copy them with \
                   `drave schema import`";
    let has_registry = catalog.may_lack_schemas || registry(catalog).is_some();
    (has_registry && !is_own).then(|| warning.to_owned())
}

#[cfg(test)]
mod tests {
    use drave_metadata::schemas_topic::{SCHEMAS_TOPIC, configs};
    use uuid::Uuid;

    use super::*;
    use crate::catalog::samples::{NOW_MS, catalog};

    fn with_registry(complete_at_ms: i64) -> Catalog {
        let mut backup = catalog(1, 0..10);
        let mut schemas = backup.topics[&Uuid::nil()].clone();
        schemas.name = SCHEMAS_TOPIC.to_owned();
        schemas.configs = configs().into_iter().collect();
        schemas.partitions[0].complete_at_ms = complete_at_ms;
        backup.topics.insert(Uuid::max(), schemas);
        backup
    }

    fn marked(backup: Catalog) -> Catalog {
        Catalog {
            may_lack_schemas: true,
            ..backup
        }
    }

    #[test]
    fn schemas_may_be_missing_if_the_registry_is_behind_or_the_catalog_is_marked() {
        for (backup, may_lack) in [
            (catalog(1, 0..10), false),
            (with_registry(NOW_MS), false),
            (with_registry(NOW_MS + 1), false),
            (with_registry(NOW_MS - 1), true),
            (marked(with_registry(NOW_MS)), true),
            (marked(catalog(1, 0..10)), true),
        ] {
            assert_eq!(may_be_missing(&backup), may_lack);
        }
    }

    #[test]
    fn a_topic_restore_warns_if_its_schemas_are_in_another_cluster() {
        assert_eq!(check_topic(&catalog(1, 0..10), false), None);
        for backup in [with_registry(NOW_MS), marked(catalog(1, 0..10))] {
            assert!(check_topic(&backup, false).is_some());
            assert_eq!(check_topic(&backup, true), None);
        }
    }
}
