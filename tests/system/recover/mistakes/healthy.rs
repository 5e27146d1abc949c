//! Fixed sequences of chores that once stopped a healthy cluster of three brokers.

use super::prepare;
use super::routine::Routine;
use super::script::{Change, Chore, Live};

/// Returns the brokers that were quarantined automatically.
fn keeps_serving(chores: &[Chore]) -> Vec<i32> {
    let (cluster, oracle, partitions) = prepare(3);
    let mut routine = Routine::new(cluster, oracle, partitions);
    let quarantined = routine.perform(chores);
    routine.finish();
    quarantined
}

/// Tests a snapshot of broker 1 without `new-cluster`, and then restarts the real broker 1.
fn test_a_backup(live: Live, peers: bool) {
    keeps_serving(&[Chore::Drill { of: 1, live, peers }, Chore::Restart(1)]);
}

#[test]
fn a_backup_test_is_refused_while_the_live_brokers_respond() {
    test_a_backup(Live::Responding, false);
}

#[test]
fn a_backup_test_while_the_other_brokers_hang_fences_no_live_broker() {
    test_a_backup(Live::Hung, false);
}

#[test]
fn a_backup_test_while_the_other_brokers_are_stopped_fences_no_live_broker() {
    test_a_backup(Live::OthersStopped, true);
}

#[test]
fn a_backup_test_while_all_brokers_are_stopped_fences_no_live_broker() {
    test_a_backup(Live::AllStopped, false);
}

/// Replaces the disk of broker 3, and runs `drave recover --lost 3` on brokers 1, 2 and 3.
fn recover_after_a_replacement(offline: bool) {
    let (of, first) = (3, 1);
    keeps_serving(&[Chore::ReplaceDisk { of, first, offline }]);
}

#[test]
fn the_advice_of_recover_after_a_disk_replacement_fences_no_healthy_broker() {
    recover_after_a_replacement(false);
}

#[test]
fn recover_does_not_fence_the_replacement_disk_of_a_stopped_broker() {
    recover_after_a_replacement(true);
}

#[test]
fn a_former_volume_with_another_plan_exits_and_stops_no_restored_broker() {
    let restore = Chore::Restore {
        tried_on: Some(1),
        late: true,
        change: None,
    };
    keeps_serving(&[restore, Chore::BootFormerVolume(1)]);
}

fn restore_after(change: Change) -> Chore {
    Chore::Restore {
        tried_on: None,
        late: true,
        change: Some(change),
    }
}

#[test]
fn a_disk_that_the_backups_do_not_know_exits_and_stops_no_restored_broker() {
    let restore = restore_after(Change::NewDisk(3));
    keeps_serving(&[restore, Chore::BootFormerVolume(3), Chore::Restart(1)]);
}

#[test]
fn a_broker_that_the_backups_do_not_know_exits_and_stops_no_restored_broker() {
    keeps_serving(&[restore_after(Change::NewBroker), Chore::Restart(1)]);
}
