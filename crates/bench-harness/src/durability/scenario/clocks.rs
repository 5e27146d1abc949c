//! Clock faults: the wall clock of a broker jumps.

use std::time::Duration;

use tokio::time::sleep;

use crate::durability::testbed::Testbed;

/// Size of a jump in seconds: longer than any lease or timeout, shorter than any retention time.
const JUMP: i64 = 3_600;

pub(super) async fn clock_jump(testbed: &mut Testbed<'_>) -> anyhow::Result<()> {
    let leader = testbed.leader().await?;
    testbed.begin_fault(format!(
        "the clock of broker {leader}, the leader, jumps an hour ahead, then two hours back"
    ));
    for ahead in [JUMP, -JUMP, 0] {
        testbed.local()?.set_clock(leader, ahead)?;
        sleep(Duration::from_secs(4)).await;
    }
    testbed.end_fault().await
}
