//! The wait for a share group's last records.

use super::*;

#[tokio::test]
async fn a_group_that_receives_records_beyond_the_time_limit_has_not_had_its_time() {
    let group = ShareGroup {
        members: 1,
        deliveries_max: 0,
        lock: Duration::ZERO,
    };
    let counters = Counters::new(1);
    assert!(group.wait_settled(&counters, Clock::start()).await);
    (counters.last_delivery_us).store(2 * SETTLED_US, Ordering::Relaxed);
    assert!(!group.wait_settled(&counters, Clock::start()).await);
}
