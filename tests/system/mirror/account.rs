//! A mirror's account outlives its controller and its source, and no other cluster replaces that
//! source without the operator's decision.

use drave_api::mirror::ProblemKind;
use drave_metadata::state::account::{Cause, Row};
use drave_metadata::state::mirrors::Phase;

use super::mock::Mock;
use super::operator::{Mirror, drave};
use super::{assert_mentions, start, write};
use crate::cluster::Cluster;
use crate::cluster::groups::commit;

#[test]
fn the_counts_survive_a_restart_an_update_and_the_loss_of_the_source() {
    let (source, (mut destination, ours)) = (Mock::start(), start(1));
    let groups = [("hasty", 20), ("retired", 5)];
    (source.log("orders").append(100, "order").committed).extend(groups);
    source.log("other").append(1, "value");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.run("promote --topics orders --quiet-period 0");
    drave(&destination, "group delete retired");
    commit(&ours, "orders", "hasty", 95, "");
    destination.node_mut(1).kill();
    (source.log("orders").append(57, "order").committed).insert("hasty", 90);
    let _destination = destination.start_all();

    mirror.run("promote --quiet-period 0");
    drop(source);
    mirror.run("update --rate 1000000");
    mirror.wait(|it| it.account.has_unknown().then_some(()));
    let counts = [None, Some("hasty"), Some("retired")].map(|it| mirror.counts(it));
    assert_eq!(counts, [(57, 0), (0, 70), (0, 0)]);
    for text in [
        mirror.fails_with(4, "delete"),
        mirror.run("delete --accept-unknown"),
    ] {
        assert_mentions(&text, &["57", "hasty", "70"]);
    }
}

#[test]
fn delete_keeps_the_account_of_records_that_the_source_has_just_received() {
    let source = Mock::start();
    let (destination, _) = start(1);
    source.log("orders").append(10, "order");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.run("promote --quiet-period 0");
    source.log("orders").append(25, "order");
    assert_mentions(&mirror.fails_with(4, "delete"), &["25", "accept"]);
    assert_eq!(mirror.counts(None), (25, 0));
}

#[test]
fn an_unknown_count_refuses_a_promotion_until_it_is_accepted() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    (source.log("orders").append(10, "order").committed).insert("early", 4);
    let mirror = Mirror::create(&destination, &source.address(), "--groups none");
    mirror.wait_copied("orders", 10);
    commit(&ours, "orders", "early", 9, "");
    mirror.run("update --groups early");
    assert_mentions(
        &mirror.fails("promote --quiet-period 0"),
        &["early", "accept"],
    );
    assert_mentions(
        &mirror.run("promote --quiet-period 0 --accept-unknown"),
        &["early"],
    );
}

#[test]
fn an_armed_topic_waits_at_an_unknown_count_until_it_is_accepted() {
    let (source, (destination, ours)) = (Mock::start(), start(1));
    source.log("orders").append(10, "order");
    source.log("other").append(1, "value");
    let mirror = Mirror::create(&destination, &source.address(), "");
    mirror.wait_copied("orders", 10);
    commit(&ours, "orders", "early", 9, "");
    mirror.run("promote --arm --quiet-period 4");
    source.log("orders").committed.insert("early", 4);
    mirror.wait_phase("other", Phase::Promoted);
    assert_mentions(&mirror.fails("describe --wait"), &["early", "accept"]);
    mirror.run("promote --arm --quiet-period 0 --accept-unknown");
    mirror.wait_phase("orders", Phase::Promoted);
}

#[test]
fn a_failover_names_the_topics_whose_positions_can_be_ahead_of_their_data() {
    let ((source, theirs), (mut destination, _)) = (start(1), start(1));
    theirs.create("lines", 1, &[]);
    theirs.create("positions", 1, &[("cleanup.policy", "compact")]);
    write(&theirs, "positions", 1);
    let mirror = Mirror::create(&destination, &source.bootstrap(), "");
    mirror.wait_copied("positions", 1);
    drop(source);
    assert!(mirror.run("promote --now").contains("positions_ahead"));

    assert!(destination.node_mut(1).terminate().success());
    let _destination = destination.start_all();
    let mut rows = mirror.wait(|it| Some(it.account.clone())).rows().to_vec();
    rows.retain(|it| it.cause == Cause::PositionsAhead);
    let expected = Row::new(Some("positions"), None, Cause::PositionsAhead);
    assert_eq!(rows, [expected.unknown(true)]);
}

#[test]
fn a_mirror_keeps_its_acls_until_the_operator_accepts_another_source_cluster() {
    let flags = ["--authorizer=on", "--super-users=User:ANONYMOUS"];
    let [source, other, destination] = [(); 3].map(|()| Cluster::start_with(1, &flags));
    source.kafka().create("orders", 1, &[]);
    write(&source.kafka(), "orders", 1);
    drave(&source, "acl allow alice read topic:orders");
    let mirror = Mirror::create(&destination, &source.bootstrap(), "--acls");
    mirror.wait(|it| (it.owned_acls > 0).then_some(()));

    mirror.fails_with(4, &format!("update --from {}", other.bootstrap()));
    mirror.wait_problem("orders", ProblemKind::Conflict);
    mirror.wait_problem_message("belongs to cluster");
    assert_mentions(&drave(&destination, "acl list"), &["alice"]);

    let id = other.kafka().metadata(&[]).unwrap().cluster_id.unwrap();
    let bound = mirror.wait(|it| it.source_id.clone());
    assert!(
        mirror
            .fails("update --source-id mistyped")
            .contains(id.as_str())
    );
    assert_eq!(mirror.wait(|it| it.source_id.clone()), bound);
    mirror.run(&format!("update --source-id {}", id.as_str()));
    other.kafka().create("orders", 1, &[]);
    mirror.wait_problem("orders", ProblemKind::Diverged);
    mirror.run("resync");
    mirror.wait(|it| (it.owned_acls == 0).then_some(()));
}
