//! A standby erases the records that its source has erased.

use super::operator::{Mirror, drave};
use super::{assert_same, start, wait_log_start};
use crate::cluster::Cluster;
use crate::cluster::kafka::{code, eventually};
use crate::erasure::{SHORT_LAG, has, produce, report, wait_erased};

/// Mirrors a topic whose 4 batches fit into one Fetch response. Returns the source and the standby.
fn copy(configs: &[(&str, &str)]) -> (Cluster, Cluster, Mirror) {
    let ((source, theirs), (standby, _)) = (start(1), start(1));
    theirs.create("patients", 1, configs);
    for word in ["deleted", "kept"] {
        produce(&source, "patients", word);
    }
    let mirror = Mirror::create(&standby, &source.bootstrap(), "");
    mirror.wait_copied("patients", 4);
    eventually("the records on the standby's disk", || {
        has(&standby, 1, "deleted").then_some(())
    });
    (source, standby, mirror)
}

#[track_caller]
fn assert_erased(source: &Cluster, standby: &Cluster) {
    wait_erased(standby, 1, &["deleted"]);
    eventually("no missed deadline", || {
        (report(standby).0 == Some(0)).then_some(())
    });
    assert!(has(standby, 1, "kept"));
    assert_same(&source.kafka(), &standby.kafka(), "patients", 0);
}

#[test]
fn a_standby_erases_exactly_the_batches_that_its_source_has_deleted() {
    let (source, standby, _) = copy(&[SHORT_LAG]);
    assert_eq!(source.kafka().delete_before("patients", 2), (code::NONE, 2));
    wait_log_start(&standby.kafka(), "patients", 2);
    assert_erased(&source, &standby);
}

#[test]
fn the_advised_resync_erases_records_that_were_copied_before_the_lag_was_set() {
    let (source, standby, mirror) = copy(&[]);
    drave(
        &source,
        "topic alter patients --config erasure.lag.ms=10000",
    );
    assert_eq!(source.kafka().delete_before("patients", 2), (code::NONE, 2));
    let (_, text) = eventually("a missed deadline", || {
        Some(report(&standby)).filter(|it| it.0 == Some(3))
    });
    let advice = "needs a mirror resync, or a trim to offset 4 in the source";
    assert!(text.contains(advice), "{text}");
    mirror.run("resync --topics patients --partitions 0");
    wait_erased(&standby, 1, &["deleted"]);
    mirror.wait_copied("patients", 4);
    assert_erased(&source, &standby);
}
