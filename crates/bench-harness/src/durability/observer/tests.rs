//! Which changes of the brokers' metadata count as effects of a fault.

use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};

use super::*;

fn view(leader: i32, isr: &[i32]) -> MetadataResponse {
    let partition = MetadataResponsePartition::default()
        .with_leader_id(BrokerId(leader))
        .with_replica_nodes([0, 1, 2].map(BrokerId).to_vec())
        .with_isr_nodes(isr.iter().copied().map(BrokerId).collect());
    let topic = MetadataResponseTopic::default().with_partitions(vec![partition]);
    MetadataResponse::default().with_topics(vec![topic])
}

fn hit(ids: &[u32]) -> Targets {
    Targets {
        hit: ids.to_vec(),
        disconnected: Vec::new(),
    }
}

fn report(state: &mut State, reporters: &[u32], leader: i32, isr: &[i32]) {
    for id in reporters {
        state.responded(*id, view(leader, isr));
    }
}

#[test]
fn the_recovery_from_an_earlier_fault_is_no_effect() {
    let mut state = State::default();
    state.failed(0, Instant::now());
    report(&mut state, &[0, 1, 2], 1, &[1, 2]);
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    assert_eq!(state.victims(), BTreeSet::new());
    state.failed(0, Instant::now());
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

#[test]
fn a_leader_is_isolated_only_once_a_majority_has_replaced_it() {
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    report(&mut state, &[0, 1], 0, &[1, 2]);
    assert!(state.victims().contains(&0) && !state.is_isolated(0));
    report(&mut state, &[1, 2], 1, &[1, 2]);
    assert!(state.is_isolated(0));
}

#[test]
fn a_lasting_cut_between_other_brokers_than_the_target_is_a_failure() {
    let mut state = State::default();
    let mut poll = |seconds, listed: [&[i32]; 3]| {
        for _ in 0..=seconds {
            for (id, listed) in (0..).zip(listed) {
                let broker = |id| MetadataResponseBroker::default().with_node_id(BrokerId(id));
                let brokers = listed.iter().copied().map(broker).collect();
                state.responded(id, MetadataResponse::default().with_brokers(brokers));
            }
            (state.omitted.values_mut()).for_each(|since| *since -= Duration::from_secs(1));
        }
        state.other_failure(&hit(&[0])).is_some()
    };
    for (seconds, listed, has_failed) in [
        (9, [&[0][..], &[1, 2], &[1, 2]], false),
        (1, [&[0], &[1], &[2]], false),
        (0, [&[0], &[1, 2], &[1, 2]], false),
        (3, [&[0], &[1], &[2]], true),
    ] {
        assert_eq!(poll(seconds, listed), has_failed);
    }
}

#[test]
fn offline_replicas_reveal_a_cut_while_the_list_of_brokers_is_frozen() {
    let mut state = State::default();
    for _ in 0..5 {
        for (id, offline) in [(1, [0, 2]), (2, [0, 1])] {
            let broker = |id| MetadataResponseBroker::default().with_node_id(BrokerId(id));
            let mut view = view(-1, &[0, 1, 2]).with_brokers([0, 1, 2].map(broker).to_vec());
            view.topics[0].partitions[0].offline_replicas = offline.map(BrokerId).to_vec();
            state.responded(id, view);
        }
        (state.omitted.values_mut()).for_each(|since| *since -= Duration::from_secs(1));
    }
    assert!(state.other_failure(&hit(&[0])).is_some());
}

#[test]
fn a_recovered_target_can_fail_again() {
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    state.failed(0, Instant::now());
    report(&mut state, &[0], 1, &[0, 1, 2]);
    state.forget(&hit(&[0]));
    assert_eq!(state.other_failure(&hit(&[])), None);
    state.failed(0, Instant::now());
    assert!(state.other_failure(&hit(&[])).is_some());
}

#[test]
fn a_target_that_is_lost_again_after_the_injection_has_failed() {
    let mut state = State::default();
    for is_injected in [false, false, true] {
        assert_eq!(state.other_failure(&hit(&[0])), None);
        state.is_injected = is_injected;
        report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
        state.failed(0, Instant::now());
    }
    state.forget(&hit(&[0]));
    assert!(state.other_failure(&hit(&[0])).is_some());
}

#[test]
fn brokers_were_down_together_only_if_their_outages_overlap() {
    let began = Instant::now();
    let at = |seconds| began + Duration::from_secs(seconds);
    for (second_outage, are_together) in [([4, 9], true), ([6, 9], false)] {
        let mut state = State::default();
        report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
        state.failed(0, at(1));
        state.failed(0, at(5));
        assert!(state.were_down_together(&[0]) && !state.were_down_together(&[0, 1]));
        // The return of broker 0 is not noticed yet.
        for seconds in second_outage {
            state.failed(1, at(seconds));
        }
        assert_eq!(state.were_down_together(&[0, 1]), are_together);
    }
}

#[test]
fn a_broker_whose_link_is_cut_must_keep_responding() {
    let targets = Targets {
        hit: Vec::new(),
        disconnected: vec![0, 1],
    };
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    state.cut_off.insert([2, 1]);
    assert_eq!(state.other_failure(&targets), None);
    state.failed(1, Instant::now());
    state.forget(&targets);
    assert!(state.other_failure(&hit(&[])).is_some());
}

#[test]
fn a_victim_that_has_returned_must_keep_responding() {
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    state.returned.insert(0);
    state.failed(0, Instant::now());
    assert!(state.other_failure(&hit(&[0])).is_some());
}

#[test]
fn a_crash_beside_a_partition_of_other_brokers_is_a_second_failure() {
    let mut state = State::default();
    report(&mut state, &[0, 1, 2], 0, &[0, 1, 2]);
    state.failed(2, Instant::now());
    state.cut_off.insert([0, 2]);
    assert_eq!(state.second_failure(), None);
    state.cut_off.insert([0, 1]);
    assert!(state.second_failure().is_some());
}
