//! Monotonic time of a scenario.

use std::time::Instant;

/// Time since a scenario began. Monotonic, unlike the brokers' [`super::wall_clock`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn start() -> Clock {
        Clock(Instant::now())
    }

    pub(super) fn now_us(self) -> u64 {
        self.0.elapsed().as_micros() as u64
    }
}
