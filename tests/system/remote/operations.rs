//! `drave remote status` and `check`, health, metrics, `doctor`, and their permissions.

use std::fs;

use drave_api::remote::{CheckReport, Mode, Status};
use serde_json::{Value, json};

use super::fixture::{NO_BACKUP, Site, URL_FLAG};
use crate::cluster::kafka::eventually;
use crate::cluster::{Cluster, drave};
use crate::mirror::operator::spawn;
use crate::security::{fails, run, succeeds};

/// Returns the HTTP status and the JSON body from broker 1.
pub(super) fn get(site: &Site, path: &str) -> (u16, Value) {
    let url = format!("{}/{path}", site.cluster.node(1).http());
    let text = succeeds(&run("curl", &["-sS", "-w", "\n%{http_code}", &url], ""));
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap())
}

/// The value of a series on broker 1.
pub(super) fn metric(site: &Site, series: &str) -> Option<f64> {
    let text = site.cluster.node(1).metrics();
    text.lines()
        .find_map(|it| it.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn status(site: &Site) -> Status {
    eventually("the status of all partitions", || {
        let status: Status =
            serde_json::from_str(&site.run("remote status --partitions --output json")).unwrap();
        let is_complete = status
            .topics
            .iter()
            .flat_map(|it| &it.partitions)
            .all(Option::is_some);
        is_complete.then_some(status)
    })
}

#[track_caller]
fn check(site: &Site, flags: &str, exit_status: i32) -> CheckReport {
    let command = spawn(
        &site.cluster.bootstrap(),
        &format!("remote check --output json {flags}"),
    );
    let output = command.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(exit_status), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn status_metrics_and_the_console_report_the_same_tier_state() {
    let site = Site::start(&[NO_BACKUP]);
    let topic = site.tiered("orders", &[]);
    site.create("plain", &[]).write(1);
    topic.write(5);
    topic.evict();
    topic.set("remote.copy.lag.bytes", "-1");
    topic.set("remote.copy.lag.ms", "3600000");
    site.wait_round();
    topic.write(2);
    let Status {
        url,
        backup,
        topics,
        ..
    } = status(&site);
    assert!(url == Some(site.bucket.url()) && backup.is_none());
    let [.., orders, plain] = &topics[..] else {
        panic!("{topics:?}")
    };
    assert_eq!(
        (orders.mode, plain.mode, plain.sizes.pending_records),
        (Mode::Tiered, Mode::Local, 0)
    );
    let it = orders.partitions[0].unwrap();
    assert_eq!(
        [
            it.start_offset,
            it.local_start_offset,
            it.remote_end_offset,
            it.end_offset
        ],
        [0, 5, 5, 7]
    );
    let bytes = topic.fetch(0, 1).unwrap().len() as u64;
    assert!(
        it.sizes.remote_bytes == bytes && it.sizes.pending_bytes > 0,
        "{it:?}"
    );
    for (name, value) in [
        ("local_log_start_offset", 5),
        ("remote_bytes", bytes),
        ("upload_lag_records", 2),
    ] {
        let series = format!("drave_partition_{name}{{topic=\"orders\",partition=\"0\"}}");
        assert_eq!(metric(&site, &series), Some(value as f64), "{name}");
    }
    assert!(
        metric(
            &site,
            "drave_remote_transferred_bytes_total{operation=\"put\"}"
        ) > Some(bytes as f64)
    );
    assert_eq!(metric(&site, "drave_remote_backup_lag_seconds"), None);
    assert_eq!(
        get(&site, "api/v1/topics/orders").1["partitions"][0]["first_local_offset"],
        5
    );
    for list in ["topics", "remote"] {
        let (_, page) = get(&site, &format!("api/v1/{list}?contains=orders"));
        assert_eq!(page["topics"][0]["remote_bytes"], bytes);
    }
}

#[test]
fn an_outage_degrades_health_and_is_not_reported_as_missing_objects() {
    let mut site = Site::prepared(1, &[]);
    site.bucket.disconnect();
    site.restart();
    let wait_access = |value| {
        let series = "drave_remote_problems{activity=\"access\"}";
        eventually(series, || metric(&site, series).filter(|it| *it == value))
    };
    wait_access(1.0);
    let health = eventually("readiness", || {
        Some(get(&site, "health")).filter(|it| it.0 == 200)
    })
    .1;
    assert!(
        health["degraded"]
            .to_string()
            .contains("remote storage access fails"),
        "{health}"
    );
    assert!(metric(&site, "drave_remote_backup_lag_seconds") > Some(0.0));
    let printed = site.run("remote status");
    assert!(printed.contains("none yet") && printed.contains("broker 1: remote storage access"));
    let bundle = site
        .cluster
        .dir()
        .join("bundle.tar.gz")
        .display()
        .to_string();
    assert!(
        site.fails(&format!("doctor --anonymize --bundle {bundle}"))
            .contains("failing: access")
    );
    let bundled = succeeds(&run("tar", &["-xzOf", &bundle], ""));
    assert!(bundled.contains("activity=\"access\" error=…") && !bundled.contains("/bucket"));

    site.change_bucket(|it| it.reconnect());
    wait_access(0.0);
    eventually("a backup", || status(&site).backup.filter(|it| it.exists));
    site.change_bucket(|it| it.disconnect());
    assert!(
        site.fails("remote check")
            .starts_with("error: cannot check the bucket")
    );
}

#[test]
fn a_check_reports_the_offsets_of_missing_and_corrupt_objects() {
    let site = Site::start(&[]);
    site.set("remote.log.collector.interval.ms", "3600000");
    let topic = site.tiered("orders", &[]);
    for _ in 0..4 {
        topic.write(10);
        topic.evict();
    }
    let orphan = site.bucket.add_orphan();
    let report = check(&site, "", 0);
    assert!(
        report.objects == 4 && report.orphaned.len() == 1 && orphan.ends_with(&report.orphaned[0]),
        "{report:?}"
    );

    let [deleted, mut changed, cut] = [0, 10, 20].map(|it| site.bucket.object_with(&topic.key(it)));
    fs::remove_file(&deleted.path).unwrap();
    changed.content[changed.position as usize] ^= 1;
    fs::write(&changed.path, &changed.content).unwrap();
    fs::write(&cut.path, &cut.content[..cut.position as usize]).unwrap();
    let ranges = |flags| {
        let report = check(&site, flags, 3);
        json!([report.missing, report.corrupt].map(|findings| {
            let records = findings.into_iter().filter_map(|it| it.records);
            Vec::from_iter(records.map(|it| [it.first_offset, it.last_offset]))
        }))
    };
    assert_eq!(ranges(""), json!([[[0, 9]], [[10, 19], [20, 29]]]));
    assert_eq!(ranges("--quick"), json!([[[0, 9]], [[20, 29]]]));
    let printed = site.fails("remote check");
    for part in [
        deleted.name(),
        "orders-0, offsets 0 to 9",
        "move consumers to offset 30",
    ] {
        assert!(printed.contains(part), "{part}");
    }

    site.kafka.delete_before(topic.name, 30);
    eventually("a catalog without the deleted records", || {
        let command = spawn(&site.cluster.bootstrap(), "remote check");
        command
            .wait_with_output()
            .unwrap()
            .status
            .success()
            .then_some(())
    });
}

#[test]
fn objects_referenced_by_a_lost_index_are_not_reported_as_orphans() {
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    // Each batch is a block, and too large to be merged.
    topic.write_batches(1, 530_000);
    topic.wait_uploaded();
    let first = site.bucket.object_with(&topic.key(0));
    topic.write_batches(55, 530_000);
    // Evict the local records, or the broker would upload them again after the objects are deleted.
    topic.evict();
    let report = check(&site, "", 0);
    assert_eq!(
        report.checked_bytes,
        status(&site).topics[0].sizes.remote_bytes
    );
    for path in crate::cluster::corruption::files(&site.bucket.0.join("data")) {
        if path != first.path {
            fs::remove_file(path).unwrap();
        }
    }
    let report = check(&site, "--quick", 3);
    let lost = report.missing[0].records.as_ref().unwrap();
    assert!(lost.first_offset == 0 && lost.last_offset > 0, "{lost:?}");
    assert!(report.orphaned.is_empty() && report.warnings[0].contains("orphaned"));
}

#[test]
fn a_check_that_misses_a_partition_exits_with_status_4() {
    let mut site = Site::prepared(3, &[]);
    site.restart();
    crate::recover::create(&site.kafka, "orders", &[vec![3]]);
    site.topic("orders").write(1);
    site.wait_backup();
    check(&site, "", 0);
    site.cluster.node_mut(3).terminate();
    let report = check(&site, "", 4);
    assert!(report.missing.is_empty() && !report.warnings.is_empty());
}

#[test]
fn objects_garbage_collected_during_a_check_are_not_reported_as_missing() {
    const RATE: &str = "remote.log.manager.fetch.max.bytes.per.second";
    let site = Site::start(&[]);
    let topic = site.tiered("orders", &[]);
    for _ in 0..3 {
        topic.write_batches(1, 500_000);
        topic.wait_uploaded();
    }
    // The check pauses after its first block.
    site.set(RATE, "1");
    std::thread::scope(|scope| {
        let command = spawn(&site.cluster.bootstrap(), "remote check");
        let checked = scope.spawn(|| crate::mirror::operator::finish(command, true));
        let series = "drave_remote_transferred_bytes_total{operation=\"get\"}";
        eventually("the first block", || {
            metric(&site, series).filter(|it| *it > 500_000.0)
        });
        site.kafka.delete_before(topic.name, 3);
        site.bucket.wait_deleted("<orders@");
        site.set(RATE, "1000000000");
        assert!(checked.join().unwrap().contains("0 missing, 0 corrupt"));
    });
}

#[test]
fn remote_actions_need_alter_and_alter_configs_and_are_audited() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        path.display().to_string()
    };
    let password = "correct-horse-battery";
    let bucket = super::bucket::Bucket::create(folder.path());
    let mut cluster = Cluster::prepared(
        1,
        &[
            "--listener-security-protocol=SASL_PLAINTEXT",
            &format!("--sasl-admin-password-file={}", file("password", password)),
            &format!("--{URL_FLAG}={}", bucket.url()),
        ],
    );
    cluster.node_mut(1).start();
    let run_as = |user: &str, command: &str| {
        let login = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username={user}\nsasl.password={password}"
        );
        let line = format!(
            "{command} --bootstrap {} --command-config {}",
            cluster.bootstrap(),
            file(user, &login)
        );
        run(drave(), &Vec::from_iter(line.split(' ')), password)
    };
    let denied = |user, command| {
        let error = fails(&run_as(user, &format!("remote {command}")));
        assert!(
            error.contains("CLUSTER_AUTHORIZATION_FAILED"),
            "{user}, {command}: {error}"
        );
    };
    eventually("a backup", || {
        run_as("admin", "remote list")
            .status
            .success()
            .then_some(())
    });
    for (user, operation) in [("alice", "alter"), ("bob", "alter-configs")] {
        succeeds(&run_as("admin", &format!("user add {user}")));
        denied(user, "status");
        succeeds(&run_as(
            "admin",
            &format!("acl allow {user} describe,{operation} cluster"),
        ));
        succeeds(&run_as(user, "remote status"));
        for command in [
            "check",
            "list",
            "restore --topic a --as b",
            "restore --cancel",
        ] {
            denied(user, command);
        }
    }
    succeeds(&run_as("admin", "acl allow alice alter-configs cluster"));
    succeeds(&run_as("alice", "remote check --quick"));
    let audit = eventually("the audit record", || {
        let output = run_as(
            "admin",
            "consume __audit --from beginning --timeout-ms 1000",
        );
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines()
            .find(|it| it.contains("REMOTE_STORAGE"))
            .map(str::to_owned)
    });
    assert!(
        ["User:alice", "\"quick\":true", "\"NONE\""]
            .iter()
            .all(|it| audit.contains(it)),
        "{audit}"
    );
}
