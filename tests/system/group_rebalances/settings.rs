//! The settings for group sizes, assignors and assignment intervals.

use super::member::{Member, PROTOCOLS, consumer_group, start};
use crate::cluster::groups::configure;
use crate::cluster::kafka::{code, eventually};
use crate::steps::StartBrokers;

const GROUP_MAX_SIZE_REACHED: i16 = 81;
const UNSUPPORTED_ASSIGNOR: i16 = 112;

#[test]
fn each_protocol_has_its_own_maximum_group_size() {
    let cluster = start(
        1,
        &[
            "--group-max-size=1",
            "--group-consumer-max-size=2",
            "--group-share-max-size=3",
            "--group-streams-max-size=4",
        ],
    );
    for (protocol, size) in PROTOCOLS.into_iter().zip(1..) {
        let mut members = ["a", "b", "c", "d", "e"].map(|it| Member::new(&cluster, protocol, it));
        for member in &mut members[..size] {
            assert_eq!(member.join(), code::NONE, "{protocol}");
        }
        assert_eq!(members[size].join(), GROUP_MAX_SIZE_REACHED, "{protocol}");
        assert_eq!(members[0].join(), code::NONE, "{protocol}");
    }
}

#[test]
fn the_first_assignor_is_the_default_and_an_unlisted_one_is_refused() {
    let mut cluster = start(1, &["--group-consumer-assignors=range,uniform"]);
    let kafka = cluster.kafka();
    let assignor = || consumer_group(&kafka, "consumer").assignor_name.to_string();
    let mut member = Member::new(&cluster, "consumer", "a");
    assert_eq!((member.join(), &*assignor()), (code::NONE, "range"));
    member.assignor = Some("uniform");
    assert_eq!((member.join(), &*assignor()), (code::NONE, "uniform"));

    // The stored preference no longer counts.
    cluster
        .node_mut(1)
        .set_flag("group-consumer-assignors", "range");
    cluster.restart_and_wait(1);
    assert_eq!(
        (member.join(), &*assignor()),
        (UNSUPPORTED_ASSIGNOR, "range")
    );
}

#[test]
fn a_group_config_overrides_the_assignment_interval() {
    let protocols = &PROTOCOLS[1..];
    let flags = protocols
        .iter()
        .map(|it| format!("--group-{it}-max-assignment-interval-ms=3600000"));
    let flags = Vec::from_iter(flags);
    let cluster = start(1, &Vec::from_iter(flags.iter().map(String::as_str)));
    for protocol in protocols {
        let name = format!("{protocol}.assignment.interval.ms");
        let set = |ms| {
            assert_eq!(
                configure(&cluster.kafka(), protocol, &name, Some(ms)),
                code::NONE
            )
        };
        let epoch_of = |name| {
            let mut member = Member::new(&cluster, protocol, name);
            assert_eq!(member.join(), code::NONE);
            member.epoch
        };
        set("0");
        assert_eq!(["a", "b"].map(epoch_of), [2, 3], "{protocol}");
        set("3600000");
        assert_eq!(epoch_of("c"), 3, "{protocol}");
        set("0");
        eventually("the next assignment", || (epoch_of("c") > 3).then_some(()));
    }
}
