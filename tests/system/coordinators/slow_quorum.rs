//! The responses of a coordinator whose followers are slow.

use kafka_protocol::messages::{GroupId, OffsetFetchRequest};

use crate::cluster::groups::{committed, coordinator};
use crate::cluster::kafka::{code, eventually, text};
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, signal};

#[test]
fn offset_fetch_gets_an_error_that_librdkafka_retries() {
    let cluster = Cluster::start_with(3, &["--peer-dead-after-ms=30000"]);
    let request = OffsetFetchRequest::default().with_group_id(GroupId(text("readers")));
    let error = eventually("a response from a coordinator that has not moved", || {
        committed(&cluster.kafka(), "orders", "readers");
        let (leader, address) = coordinator(&cluster.kafka(), "readers")?;
        let mut wire = Wire::connect(&address).ok()?;
        let followers = || {
            (1..=3)
                .filter(|id| *id != leader)
                .map(|id| cluster.node(id))
        };
        followers().for_each(|it| signal("STOP", it.pid()));
        let response = wire.call(7, &request);
        followers().for_each(|it| signal("CONT", it.pid()));
        // A follower can still respond just after the signal.
        Some(response.ok()?.error_code)
            .filter(|it| ![code::NONE, code::NOT_COORDINATOR].contains(it))
    });
    assert_eq!(error, code::COORDINATOR_LOAD_IN_PROGRESS);
}
