//! Which changes of the brokers' metadata count as effects of a fault.

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

use super::*;

fn view(leader: i32, isr: &[i32]) -> MetadataResponse {
    let partition = MetadataResponsePartition::default()
        .with_leader_id(BrokerId(leader))
        .with_replica_nodes([0, 1, 2].map(BrokerId).to_vec())
        .with_isr_nodes(isr.iter().copied().map(BrokerId).collect());
    let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
    MetadataResponse::default().with_topics(vec![topic])
}

fn report(state: &mut State, reporters: &[u32], leader: i32, isr: &[i32]) {
    for id in reporters {
        state.responded(*id, view(leader, isr));
    }
}

#[test]
fn the_recovery_from_an_earlier_fault_is_no_effect() {
    let mut state = State::default();
    state.failed(0);
    report(&mut state, &[0, 1, 2], 1, &[1, 2]);
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    assert_eq!(state.victims(), BTreeSet::new());
    state.failed(0);
    assert_eq!(state.victims(), [0].into());
}

#[test]
fn the_peers_of_an_isolated_broker_are_no_victims() {
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    report(&mut state, &[0], -1, &[0]);
    assert_eq!(state.victims(), BTreeSet::new());
    report(&mut state, &[1, 2], 1, &[1, 2]);
    assert_eq!(state.victims(), [0].into());
}
