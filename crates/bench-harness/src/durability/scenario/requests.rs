//! Request faults between clients and brokers: delays, lost responses and duplicates.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use crate::durability::testbed::Testbed;
use crate::proxy::RequestFaults;

/// Duration of each kind of fault.
const TIME: Duration = Duration::from_secs(6);

/// Delays that are shorter than the time that clients wait for a response.
const DELAYED: RequestFaults = RequestFaults {
    delayed: 0.2,
    delay: Duration::from_millis(1_500),
    lost: 0.0,
    twice: 0.0,
};
const LOST: RequestFaults = RequestFaults {
    delayed: 0.0,
    delay: Duration::ZERO,
    lost: 0.1,
    twice: 0.0,
};
const TWICE: RequestFaults = RequestFaults {
    delayed: 0.0,
    delay: Duration::ZERO,
    lost: 0.0,
    twice: 0.3,
};
/// A mix of all kinds of request faults.
pub(super) const ALL: RequestFaults = RequestFaults {
    delayed: 0.05,
    delay: Duration::from_millis(1_500),
    lost: 0.05,
    twice: 0.1,
};

/// Injects each kind of request fault in turn, then all at once.
pub(super) async fn inject(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let kinds = [
        (DELAYED, "20% of client requests are delayed"),
        (LOST, "10% of responses to clients are dropped"),
        (TWICE, "30% of client requests are duplicated"),
        (
            ALL,
            "client requests are delayed or duplicated, or their responses are dropped",
        ),
    ];
    for (faults, name) in kinds {
        testbed.begin_fault(name.to_owned());
        testbed.local()?.set_requests(faults);
        sleep(TIME).await;
        testbed.local()?.set_requests(RequestFaults::default());
        testbed.end_fault().await?;
    }
    let affected = testbed.local()?.affected_requests();
    ensure!(
        affected.delayed > 0 && affected.lost > 0 && affected.twice > 0,
        "a kind of fault has affected no request: raise --rate"
    );
    note(testbed)
}

/// Adds a note with the number of affected requests so far.
pub(super) fn note(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let affected = testbed.local()?.affected_requests();
    testbed.notes.push(format!(
        "client requests: {} delayed, {} with a dropped response, {} duplicated",
        affected.delayed, affected.lost, affected.twice
    ));
    Ok(())
}
