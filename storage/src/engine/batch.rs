//! Lets a thread submit several writes before it wakes the committer, so that they share a sync.

use std::cell::Cell;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Outside,
    Inside,
    /// The thread is inside a batch, and has postponed a wake-up.
    WakeDue,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Outside) };
}

struct End<F: Fn()> {
    outer: State,
    wake: F,
}

impl<F: Fn()> Drop for End<F> {
    fn drop(&mut self) {
        if STATE.replace(self.outer) == State::WakeDue {
            (self.wake)();
        }
    }
}

/// Runs `work`, and then calls `wake` if `work` has postponed a wake-up.
pub(crate) fn run(work: &mut dyn FnMut(), wake: impl Fn()) {
    let outer = STATE.replace(State::Inside);
    let _end = End { outer, wake };
    work();
}

/// Returns whether this thread is inside a batch, whose end then wakes the committer.
pub(crate) fn postpone_wake() -> bool {
    let is_inside = STATE.get() != State::Outside;
    if is_inside {
        STATE.set(State::WakeDue);
    }
    is_inside
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writes_of_a_batch_wake_the_committer_once_at_its_end() {
        let wakes = Cell::new(0);
        let wake = || wakes.set(wakes.get() + 1);
        run(&mut || (), wake);
        let mut submit = || assert!((0..100).all(|_| postpone_wake()) && wakes.get() == 0);
        run(&mut submit, wake);
        assert_eq!(wakes.get(), 1);
        assert!(!postpone_wake());
    }
}
