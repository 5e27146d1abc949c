//! `drave topic alter` changes all or nothing.

use serde_json::json;

use super::{json, refused, stdout_of, unique};
use crate::cluster;

#[test]
fn topic_alter_changes_nothing_if_one_change_is_invalid() {
    let kafka = cluster::shared().kafka();
    let small = unique("small");
    let large = unique("large");
    kafka.create(&small, 1, &[]);
    kafka.create(&large, 3, &[]);
    let alter = ["topic", "alter", "--config=retention.ms=5000", &small];
    for rest in [
        &["--partitions", "1"][..],
        &[&large, "--partitions", "2"],
        &["no-such-topic"],
    ] {
        let error = refused(&[&alter[..], rest].concat(), b"");
        let described = json(&["topic", "describe", &small]);
        assert_eq!(described["configs"], json!({}), "{rest:?}");
        assert_eq!(described["partitions"].as_array().unwrap().len(), 1);
        assert!(error.contains("nothing was changed"), "{error}");
    }
    stdout_of(&[&alter[..], &[&large, "--partitions", "4"]].concat(), b"");
    kafka.wait_leaders(&small, 4);
    kafka.wait_leaders(&large, 4);
}
