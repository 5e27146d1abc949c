//! A standby whose source has lost its topics keeps its ACLs, and reports that it has stopped.

use super::operator::{Mirror, drave};
use super::{assert_mentions, start, write};
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;
use crate::console::ask;
use crate::steps::StartBrokers;

#[test]
fn no_acl_is_deleted_while_the_source_has_lost_all_topics() {
    let flags = ["--authorizer=on", "--super-users=User:ANONYMOUS"];
    let [source, destination] = [(); 2].map(|()| Cluster::start_with(1, &flags));
    let theirs = source.kafka();
    for topic in ["orders", "obsolete"] {
        theirs.create(topic, 1, &[]);
        write(&theirs, topic, 1);
    }
    drave(&source, "acl allow alice read group:billing");
    drave(&source, "acl allow bob read group:billing");
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--acls");
    mirror.wait_copied("orders", 1);
    mirror.wait_copied("obsolete", 1);
    mirror.wait(|it| (it.owned_acls == 2).then_some(()));

    // The id of the other topic proves that the source has its data.
    theirs.delete("obsolete");
    drave(&source, "acl remove bob read group:billing");
    mirror.wait(|it| (it.owned_acls == 1).then_some(()));

    // To the mirror, this looks like a source that has restarted empty with the same cluster id.
    theirs.delete("orders");
    drave(&source, "acl remove alice read group:billing");
    drave(&source, "acl deny mallory read group:billing");
    let listed = eventually("the new ACL", || {
        Some(drave(&destination, "acl list")).filter(|it| it.contains("mallory"))
    });
    assert_mentions(&listed, &["alice"]);
    mirror.wait(|it| {
        let mut findings = it.readiness.findings.iter();
        findings.position(|it| it.message.contains("ACLs") && it.message.contains("orders"))
    });

    for topic in ["orders", "obsolete"] {
        destination.kafka().delete(topic);
    }
    theirs.create("new", 1, &[]);
    mirror.wait(|it| (it.owned_acls == 1).then_some(()));
    assert!(!drave(&destination, "acl list").contains("alice"));
}

#[test]
fn a_mirror_does_not_open_the_cluster_by_deleting_the_last_acl() {
    let flags = ["--authorizer=on", "--super-users=User:ANONYMOUS"];
    let [source, mut destination] = [(); 2].map(|()| Cluster::start_with(1, &flags));
    source.kafka().create("orders", 1, &[]);
    drave(&source, "acl allow alice read group:billing");
    drave(&source, "acl allow bob read group:billing");
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--acls");
    mirror.wait(|it| (it.owned_acls == 2).then_some(()));
    destination.node_mut(1).remove_flag("authorizer");
    destination.restart_and_wait(1);

    drave(&source, "acl remove bob read group:billing");
    mirror.wait(|it| (it.owned_acls == 1).then_some(()));
    drave(&source, "acl remove alice read group:billing");
    mirror.wait_problem_message("set authorizer=on");
    assert_mentions(&drave(&destination, "acl list"), &["alice"]);

    drave(&destination, "acl allow carol read group:billing");
    mirror.wait(|it| (it.owned_acls == 0).then_some(()));
}

#[test]
fn a_stopped_mirror_is_a_warning_that_blocks_no_restart() {
    let ((source, theirs), (destination, _)) = (start(1), start(1));
    theirs.create("orders", 1, &[]);
    write(&theirs, "orders", 1);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("orders", 1);
    let health = || drave(&destination, "cluster health");
    assert_eq!(health(), "healthy\n");

    theirs.delete("orders");
    let (warning, node) = ("mirror old has stopped", destination.node(1));
    let printed = eventually(warning, || Some(health()).filter(|it| it.contains(warning)));
    assert!(printed.starts_with("healthy\n"), "{printed}");
    let ready = node.get("/health?in-sync");
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
    assert!(ready.contains(warning), "{ready}");
    eventually("the warning in the console", || {
        let (response, _) = ask(&node.http(), "cluster", &[]);
        response["cluster"]["warnings"][0].as_str()?.find(warning)
    });

    mirror.run("promote --now --yes");
    assert_eq!(health(), "healthy\n");
}
