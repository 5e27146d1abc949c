//! The configs of feature level 14 are refused until the upgrade is finalized.

use super::{TOPIC, earlier, level, upgrade};
use crate::cluster::groups::{configure, wait_for_feature};
use crate::cluster::kafka::{Kafka, code};
use crate::cluster::{Cluster, drave, skipped};
use crate::share_groups::alter;
use crate::steps::StartBrokers;

const GROUP_CONFIGS: [(&str, &str); 5] = [
    ("consumer.paused", "true"),
    ("share.retry.backoff.ms", "1000"),
    ("share.retry.backoff.max.ms", "60000"),
    ("share.ordering", "key"),
    ("share.delivery.time", "timestamp"),
];
const COMMANDS: [&str; 7] = [
    "topic create erased --config erasure.lag.ms=3600000",
    "topic create held --config retention.groups=readers",
    "topic alter kept --config erasure.lag.ms=3600000",
    "topic alter kept --config retention.groups=readers",
    "cluster config --config log.erasure.lag.ms=3600000",
    "group pause workers",
    "group reset-offsets workers --to-earliest --live",
];

/// Tries each config through broker 1. `refusal` is a part of the expected error message.
fn try_all(cluster: &Cluster, refusal: Option<&str>) {
    let kafka = Kafka::new(&cluster.address(1));
    for (name, value) in GROUP_CONFIGS {
        let expected = refusal.map_or(code::NONE, |_| code::INVALID_CONFIG);
        assert_eq!(
            configure(&kafka, "workers", name, Some(value)),
            expected,
            "{name}"
        );
    }
    for line in COMMANDS {
        let output = cluster.cli(1, line);
        let printed = String::from_utf8_lossy(&output.stderr);
        let status = i32::from(refusal.is_some());
        assert_eq!(output.status.code(), Some(status), "{line}: {printed}");
        assert!(
            refusal.is_none_or(|it| printed.contains(it)),
            "{line}: {printed}"
        );
    }
}

#[test]
fn erasure_holds_pauses_and_job_queues_need_a_finalized_upgrade() {
    let Some(earlier) = earlier() else {
        return skipped("an upgrade", "TEST_EARLIER is not set: see scripts/earlier");
    };
    let mut cluster = Cluster::start_binary(&earlier, 3);
    cluster.kafka().create(TOPIC, 1, &[]);
    wait_for_feature(&cluster.kafka(), "share.version");
    assert_eq!(alter(&cluster.kafka(), "workers", TOPIC, 0), code::NONE);
    if level(&cluster) >= 14 {
        return try_all(&cluster, None);
    }
    // A broker of the earlier version refuses in its own words.
    for (id, refusal) in [
        (1, "error"),
        (2, "error"),
        (3, "until the upgrade is finalized"),
    ] {
        assert!(cluster.node_mut(id).terminate().success());
        cluster.node_mut(id).set_binary(drave());
        cluster.start_and_wait([id]);
        try_all(&cluster, Some(refusal));
    }
    upgrade(&cluster, "finalize");
    try_all(&cluster, None);
}
