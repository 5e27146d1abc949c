//! The schema registry in backups and restores.

use std::collections::BTreeSet;

use drave_remote::catalog::Catalog;
use drave_remote::format::CATALOG_FOLDER;

use super::fixture::{NO_BACKUP, Site};
use super::restore::{assert_contains, lose};
use crate::cluster::kafka::eventually;
use crate::cluster::registry::{Registry, avro_record};

const SCHEMAS: &str = "__schemas";

fn start(flags: &[&str]) -> (Site, Registry) {
    let mut site = Site::prepared(1, flags);
    site.cluster.node_mut(1).enable_registry();
    site.restart();
    let registry = site.cluster.registry(1);
    (site, registry)
}

fn register(registry: &Registry, name: &str) -> i64 {
    registry.register(name, &avro_record(name, &["a"]))
}

fn catalogs(site: &Site) -> Vec<Catalog> {
    if site.bucket.0.join(CATALOG_FOLDER).exists() {
        site.bucket.catalogs()
    } else {
        Vec::new()
    }
}

/// Returns the offset up to which a catalog contains the records of a topic.
fn uploaded(catalog: &Catalog, name: &str) -> i64 {
    let topic = catalog.topics.values().find(|it| it.name == name);
    topic.map_or(0, |it| it.partitions[0].manifest.stable.end(0))
}

#[test]
fn a_cluster_restore_includes_the_schemas_and_skips_the_ids_that_may_be_lost() {
    for flags in [&[][..], &[NO_BACKUP]] {
        let (mut source, registry) = start(flags);
        let id = register(&registry, "original");
        let expected = registry.get(&format!("/schemas/ids/{id}"));
        source.tiered("orders", &[]).write(1);
        if flags.is_empty() {
            source.wait_backup();
        }
        eventually("a catalog with the record and its schema", || {
            let has_both = |it: &Catalog| uploaded(it, "orders").min(uploaded(it, SCHEMAS)) > 0;
            catalogs(&source).iter().position(has_both)
        });
        source.kill();

        let (site, registry) = start(&[]);
        let url = source.bucket.url();
        let accept = flags.first().map_or("", |_| "--accept-unknown");
        site.run(&format!("remote restore --yes --from {url} {accept}"));
        assert_eq!(registry.get(&format!("/schemas/ids/{id}")), expected);
        let next = register(&registry, "later");
        assert!(next > id + 100_000, "{next}");
        assert_eq!(register(&registry, "last"), next + 1);
        site.fails(&format!("topic delete {SCHEMAS} --yes"));
    }
}

#[test]
fn every_catalog_contains_the_schemas_of_its_records() {
    // With this interval, a backup of records waits up to 16 s for a slow upload of their schemas.
    let (site, registry) = start(&["--remote-backup-interval-ms=8000"]);
    let orders = site.create("orders", &[]);
    // The end of the registry's log before each record.
    let (mut needed, mut checked) = (vec![0], BTreeSet::new());
    eventually("3 catalogs with different records", || {
        for _ in 0..10 {
            register(&registry, &format!("s{}", needed.len()));
            needed.push(site.kafka.end(SCHEMAS, 0));
            orders.write(1);
        }
        for catalog in catalogs(&site) {
            let records = uploaded(&catalog, orders.name);
            assert!(uploaded(&catalog, SCHEMAS) >= needed[records as usize]);
            checked.insert(records);
        }
        (checked.len() >= 3).then_some(())
    });
}

#[test]
fn restoring_one_topic_from_another_cluster_warns_that_its_schemas_are_not_restored() {
    let (mut source, registry) = start(&[]);
    let id = register(&registry, "original");
    source.create("orders", &[]).write(1);
    let restore = lose(&mut source);

    let (site, registry) = start(&[]);
    let printed = site.run(&format!("{restore} --topic orders"));
    assert_contains(&printed, &["brings no schemas"]);
    site.fails(&format!("{restore} --topic {SCHEMAS}"));
    assert_eq!(registry.get(&format!("/schemas/ids/{id}")).0, 404);
    assert_eq!(register(&registry, "local"), 1);
}
