//! A follower's request for a read lease: a pure state machine.

use std::time::Duration;

use tokio::time::Instant;

/// How long consumers wait for the lease, before they get an error.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The request is repeated, because the new leader may not be known or ready yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// After a request has failed, consumers get the error at once for this long.
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Send,
    Wait,
    GiveUp,
}

pub(crate) struct LeaseRequest {
    next_send: Instant,
    deadline: Instant,
    /// When a consumer first got the error. A consumer that fetches rarely must get it too.
    failed: Option<Instant>,
}

impl LeaseRequest {
    pub(crate) fn new(now: Instant) -> LeaseRequest {
        LeaseRequest {
            next_send: now,
            deadline: now + WAIT_MAX,
            failed: None,
        }
    }

    /// Decides what a fetch does while the follower has no lease.
    pub(crate) fn step(&mut self, now: Instant) -> Step {
        if self.failed.is_some_and(|at| now >= at + BACKOFF) {
            *self = LeaseRequest::new(now);
        }
        if now >= self.deadline {
            self.failed.get_or_insert(now);
            Step::GiveUp
        } else if now >= self.next_send {
            self.next_send = now + RETRY_INTERVAL;
            Step::Send
        } else {
            Step::Wait
        }
    }

    pub(crate) fn give_up(&mut self, now: Instant) {
        self.deadline = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_repeated_until_its_deadline_and_restarts_after_a_backoff() {
        let start = Instant::now();
        let mut request = LeaseRequest::new(start);
        let times = [
            (Duration::ZERO, Step::Send),
            (RETRY_INTERVAL / 2, Step::Wait),
            (RETRY_INTERVAL, Step::Send),
            (WAIT_MAX, Step::GiveUp),
            (WAIT_MAX + BACKOFF / 2, Step::GiveUp),
            (WAIT_MAX + BACKOFF, Step::Send),
            // The consumer's next fetch is an hour later.
            (Duration::from_secs(3_600), Step::GiveUp),
        ];
        for (time, step) in times {
            assert_eq!(request.step(start + time), step, "{time:?}");
        }
    }
}
