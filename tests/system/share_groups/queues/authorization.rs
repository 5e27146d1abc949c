//! The blocking key is part of a record, so it requires Read on the topic.

use super::fixture::{ORDERED, Queue};
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::console::ask;

#[test]
fn a_caller_without_read_sees_the_counts_but_not_the_blocking_key() {
    let flags = ["--authorizer=on", "--allow-everyone-if-no-acl-found=true"];
    let queue = Queue::on(Cluster::start_with(1, &flags), &[ORDERED], &[]);
    queue.write("aa");
    let mut worker = queue.worker("one");
    worker.gets(&[0]);
    queue.run("acl allow ANONYMOUS describe topic:*");
    queue.run("acl allow ANONYMOUS read topic:* --host 127.0.0.2");
    let http = queue.cluster.node(1).http();
    let console = |host: &str| {
        let (group, _) = ask(&http, "groups/jobs", &["--interface", host]);
        group["offsets"][0]["waiting"].clone()
    };
    eventually("the key for a caller with Read", || {
        (console("127.0.0.2")["blocking_key"]["key"] == "a").then_some(())
    });
    // The console has just cached that response.
    for waiting in [console("127.0.0.1"), queue.waiting()] {
        assert_eq!(waiting["blocking_key"]["records"], 1, "{waiting}");
        assert!(waiting["blocking_key"]["key"].is_null(), "{waiting}");
    }
}
