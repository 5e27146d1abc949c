//! Makes a task yield after a number of operations that did not have to wait.
//!
//! tokio's budget belongs to a tokio task. A driver of [`super::scheduler`] polls many jobs in one
//! such task, so each of them gets a budget of its own. Everywhere else, tokio's budget applies.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use tokio::task::coop;

/// Maximum operations before a task yields, the same number as in tokio's budget.
const OPERATIONS: u32 = 128;

thread_local! {
    /// The remaining operation budget of the running job; `None` outside of a job.
    static LEFT: Cell<Option<u32>> = const { Cell::new(None) };
}

struct Restore(Option<u32>);

impl Drop for Restore {
    fn drop(&mut self) {
        LEFT.set(self.0);
    }
}

/// Polls `future` with a new budget instead of tokio's.
pub(super) fn poll_with_own<F: Future>(future: F, context: &mut Context<'_>) -> Poll<F::Output> {
    let _restore = Restore(LEFT.replace(Some(OPERATIONS)));
    pin!(coop::unconstrained(future)).poll(context)
}

pub(super) fn has_remaining() -> bool {
    (LEFT.get()).map_or_else(coop::has_budget_remaining, |left| left > 0)
}

/// Consumes one operation from the budget. If the budget is exhausted, wakes the task and yields.
pub(super) fn poll_consume(context: &mut Context<'_>) -> Poll<()> {
    match LEFT.get() {
        None => coop::poll_proceed(context).map(|budget| budget.made_progress()),
        Some(0) => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
        Some(left) => {
            LEFT.set(Some(left - 1));
            Poll::Ready(())
        }
    }
}

/// Counts one operation of a loop that may never have to wait.
pub(crate) async fn consume() {
    poll_fn(poll_consume).await;
}
