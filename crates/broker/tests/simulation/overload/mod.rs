//! Scenarios with saturated, slow and hung disks and links. They check liveness and resource use
//! while the fault persists.
//!
//! Appends and flow control windows are 64 times smaller than in production, and so are the rates
//! and sizes here: a disk of 250 kB/s stands for one of 16 MB/s. Times are not scaled.

mod connectivity;
mod distance;
mod expiry;
mod failover;
mod lab;
mod lagging;
mod load;
mod planned;
mod recovery;
mod skew;
mod staleness;
mod timers;

use self::connectivity::Direction::{Inbound, Outbound};
use self::lab::{Bottleneck, EVERY_ORDER, Lab, NODES};
use self::staleness::Cause;
use crate::disk::InjectedBug;
use crate::links::LinkFault::{NoDials, NoLargePackets};
use crate::seeds::{Ended, assert_deterministic, assert_range_passes, run_until};
use crate::trace;

pub(crate) const SEED_BASE: u64 = 3_000_000;
const SEEDS_PER_SCENARIO: u64 = 1_000;
/// The scenarios from this number on have five brokers instead of three.
const FIVE_BROKERS: u64 = 100;

/// Defines a test for each scenario. The number selects the scenario's range of seeds.
macro_rules! scenarios {
    ($($number:literal $test:ident: $module:ident::$scenario:ident($($argument:expr),*);)*) => {
        fn run_scenario(number: u64, lab: &mut Lab) -> anyhow::Result<()> {
            match number {
                $($number => $module::$scenario(lab, $($argument),*),)*
                _ => anyhow::bail!("there is no scenario {number}"),
            }
        }

        $(#[test]
        fn $test() {
            assert_passes($number);
        })*
    };
}

scenarios! {
    0 a_healthy_majority_serves_during_random_faults: failover::random_faults();
    1 failover_takes_3_s_on_saturated_disks: failover::kill_under_saturation();
    2 elections_succeed_with_600_ms_syncs: failover::kill_with_slow_syncs(600);
    3 elections_succeed_with_5_s_syncs: failover::kill_with_slow_syncs(5_000);
    4 a_hung_disk_loses_its_leaderships: failover::hung_disk();
    5 a_stalled_connection_is_replaced: failover::stalled_connection();
    6 a_returning_broker_causes_one_leader_change: failover::returning_broker();
    7 overload_causes_no_not_leader_errors: failover::overload();
    8 packet_loss_causes_no_not_leader_errors: failover::packet_loss();
    9 an_idle_partition_commits_in_one_round_trip: failover::idle_write();
    10 equally_slow_disks_keep_their_leaders: failover::equally_slow_disks();
    11 nothing_is_read_for_a_dead_peer: recovery::dead_peer();
    12 catching_up_stays_within_the_budget: recovery::catch_up();
    13 a_reassignment_saturates_the_disk_at_2_ms_rtt: recovery::reassignment(2, Bottleneck::Disk);
    14 a_reassignment_saturates_the_link_at_30_ms_rtt: recovery::reassignment(30, Bottleneck::Link);
    15 a_reassignment_saturates_the_disk_at_70_ms_rtt: recovery::reassignment(70, Bottleneck::Disk);
    16 a_changed_throttle_applies_within_1_s: recovery::changed_throttle();
    17 retention_continues_despite_a_slow_voter: recovery::slow_voter();
    18 retention_continues_despite_a_throttled_learner: recovery::throttled_learner();
    19 five_requests_share_one_round_trip_on_a_long_link: failover::long_link();
    20 a_leader_that_cannot_dial_is_replaced: connectivity::one_way(NoDials, Outbound);
    21 a_leader_that_cannot_be_dialed_is_replaced: connectivity::one_way(NoDials, Inbound);
    22 a_leader_whose_large_packets_are_lost_is_replaced: connectivity::one_way(NoLargePackets, Outbound);
    23 a_leader_that_receives_no_large_packets_is_replaced: connectivity::one_way(NoLargePackets, Inbound);
    24 a_throttled_disk_loses_its_leaderships: failover::throttled_disk();
    25 a_broker_with_a_hung_disk_serves_no_frozen_metadata: staleness::frozen_metadata(Cause::HungDisk);
    26 a_broker_apart_from_the_controller_serves_no_frozen_metadata: staleness::frozen_metadata(Cause::NoLinkToController);
    27 a_leader_without_a_majority_trusts_no_end_offset: staleness::unconfirmed_leader();
    28 idle_replicas_are_parked_beside_a_hung_follower: staleness::parking_beside_a_hung_follower();
    29 records_are_deleted_after_the_retention_time: timers::retention_time();
    30 records_with_expired_timestamps_stay_until_the_next_retention_check: timers::backfill();
    31 many_partitions_fail_over_within_3_s_at_2_ms_rtt: distance::failover(300, 2, 3_000);
    32 many_partitions_fail_over_within_10_s_at_300_ms_rtt: distance::failover(1_000, 300, 10_000);
    33 a_rolling_restart_with_uneven_disks_pauses_one_partition_for_2_s: planned::uneven_restart(&[&NODES], 1);
    34 a_rolling_restart_with_uneven_disks_pauses_12_partitions_for_2_s: planned::uneven_restart(&[&NODES], 12);
    35 a_full_isr_survives_a_crash_beside_a_much_slower_disk: planned::crash_with_full_isr();
    36 the_log_start_offset_moves_in_steps: timers::retention_steps();
    37 a_rolling_restart_with_uneven_disks_pauses_spread_leaders_for_2_s: planned::uneven_restart(EVERY_ORDER, 2);
    38 retries_leave_80_percent_of_the_disks_for_new_records: failover::retried_burst();
    39 a_mass_expiry_of_transactional_ids_delays_no_abort: expiry::abort_during_expiry();
    40 producers_get_the_majoritys_rate_beside_a_slow_disk: lagging::saturating_load(Bottleneck::Disk);
    41 producers_get_the_majoritys_rate_beside_a_slow_link: lagging::saturating_load(Bottleneck::Link);
    42 a_slow_link_does_not_limit_a_rising_load: lagging::rising_load(Bottleneck::Link);
    43 a_reassignment_to_a_slow_link_does_not_slow_producers: lagging::new_replica(Bottleneck::Link);
    44 a_reassignment_to_a_slow_disk_does_not_slow_producers: lagging::new_replica(Bottleneck::Disk);
    45 a_restarted_broker_catches_up_with_one_leader_on_equal_disks: planned::equal_restart(Bottleneck::Disk, &[&NODES], 1);
    46 a_restarted_broker_catches_up_with_spread_leaders_on_equal_disks: planned::equal_restart(Bottleneck::Disk, EVERY_ORDER, 2);
    47 a_restarted_broker_catches_up_with_one_leader_on_equal_links: planned::equal_restart(Bottleneck::Link, &[&NODES], 12);
    48 a_restarted_broker_catches_up_with_spread_leaders_on_equal_links: planned::equal_restart(Bottleneck::Link, EVERY_ORDER, 2);
    49 a_restarted_broker_catches_up_on_equal_network_interfaces: planned::equal_restart(Bottleneck::Interface, EVERY_ORDER, 2);
    50 catching_up_costs_saturating_producers_at_most_a_quarter: planned::cost_of_headroom();
    51 a_slow_disk_does_not_limit_a_rising_load: lagging::rising_load(Bottleneck::Disk);
    100 a_leader_that_reaches_no_majority_is_replaced: connectivity::leader_without_quorum();
    101 a_connected_majority_commits_whatever_the_other_links_do: connectivity::arbitrary();
    102 a_client_hastens_an_election_through_any_broker: staleness::wanted_election();
    103 four_distant_survivors_do_not_split_their_votes: distance::failover(600, 300, 10_000);
    104 the_least_loaded_of_equal_disks_stays_healthy: skew::least_loaded();
    105 bursts_reveal_a_throttled_disk: skew::least_loaded_and_throttled();
    106 the_most_loaded_of_equal_disks_stays_healthy: skew::most_loaded();
    107 equal_disks_stay_healthy_under_any_skew_or_burst: skew::arbitrary();
    108 a_long_move_ends_without_a_pause: planned::long_move();
}

/// Runs a seed. Returns its summary and its violation.
pub(crate) fn run(seed: u64) -> (String, Option<String>) {
    let scenario = (seed - SEED_BASE) / SEEDS_PER_SCENARIO;
    let mut lab = Lab::new(seed, if scenario < FIVE_BROKERS { 3 } else { 5 });
    let result = run_scenario(scenario, &mut lab);
    let (hash, ended_ms, figures) = (trace::hash(), trace::now_ms(), lab.figures());
    let outcome = format!("seed {seed} trace {hash:016x} ended_ms {ended_ms} {figures:?}");
    (outcome, result.err().map(|error| format!("{error:#}")))
}

fn assert_passes(scenario: u64) {
    let base = SEED_BASE + scenario * SEEDS_PER_SCENARIO;
    println!("{}", assert_range_passes(base, SEEDS_PER_SCENARIO, 1));
}

/// These seeds of scenario 107 put several leaders on disks of about 10 MB/s.
#[test]
fn followers_keep_up_with_several_leaders_on_slow_equal_disks() {
    for number in [42, 156, 219, 540, 929] {
        let seed = SEED_BASE + 107 * SEEDS_PER_SCENARIO + number;
        let (_, failed) = run_until(seed, 1, InjectedBug::None, |ended| !ended.passed);
        assert_eq!(failed.as_ref().map(Ended::violation), None, "seed {seed}");
    }
}

#[test]
fn stalled_connections_are_deterministic() {
    let seed = SEED_BASE + 5 * SEEDS_PER_SCENARIO + 1;
    assert_deterministic(seed..=seed);
}

#[test]
#[cfg(feature = "planted-bugs")]
fn the_scenarios_find_each_planted_bug() {
    for (bug, test, violation) in [
        (
            "unbounded-queues",
            "failover_takes_3_s",
            "committed nothing",
        ),
        ("unbounded-queues", "overload_causes_no", "bytes queued"),
        (
            "ignore-stalled-disks",
            "a_hung_disk_loses",
            "committed nothing",
        ),
        ("trust-heartbeats", "that_cannot_dial", "committed nothing"),
        (
            "trust-heartbeats",
            "large_packets_are_lost",
            "health does not report",
        ),
        (
            "keep-cut-off-leaders",
            "reaches_no_majority",
            "committed nothing",
        ),
        ("outrun-followers", "at_most_a_quarter", "did not finish"),
        ("outrun-followers", "followers_keep_up", "out-of-sync"),
        ("expire-a-step-early", "moves_in_steps", "too early"),
        ("ignore-slow-disks", "a_throttled_disk", "other leaders"),
        (
            "postpone-purges",
            "despite_a_slow_voter",
            "despite retention",
        ),
    ] {
        let is_found = crate::seeds::finds_bug(test, bug, violation, &[]);
        assert!(is_found, "{bug} was not found");
    }
}
