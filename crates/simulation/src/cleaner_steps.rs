//! Delays the steps of log compaction, which would otherwise take no simulated time.

use std::cell::OnceCell;
use std::time::Duration;

use tokio::time::sleep;

/// The work that a step belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A replica compacts its own log.
    Pass,
    /// A replica copies the compacted log of another replica.
    Copy,
}

type Choose = dyn Fn(u32, Step) -> Duration;

thread_local! {
    static CHOOSE: OnceCell<&'static Choose> = const { OnceCell::new() };
}

/// Installs `choose`, which maps a broker's id and a step to a delay, for this thread's simulation.
pub fn inject(choose: impl Fn(u32, Step) -> Duration + 'static) {
    // Leaked, because it may own brokers, which cannot be dropped while the thread exits.
    let choose: &'static Choose = Box::leak(Box::new(choose));
    assert!(
        CHOOSE.with(|it| it.set(choose).is_ok()),
        "one simulation per thread"
    );
}

/// Waits for the injected delay of a broker's next step.
pub async fn delay(broker: u32, step: Step) {
    let chosen = CHOOSE.with(|it| it.get().map(|choose| choose(broker, step)));
    if let Some(duration) = chosen.filter(|it| !it.is_zero()) {
        sleep(duration).await;
    }
}
