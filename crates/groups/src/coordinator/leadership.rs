//! The task that tracks a coordinator's leadership, with one timer for the deadlines of all its
//! groups.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use tokio::time::Instant;
use tracing::{debug, info};

use super::Coordinator;
use super::term::Term;
use crate::live_group::LiveGroup;

/// How often a new leader checks whether it may serve.
const LOADING_POLL: Duration = Duration::from_millis(10);

impl Coordinator {
    /// Runs until the Raft group is closed.
    pub(crate) async fn lead(self: Arc<Self>) {
        let mut leadership = self.group.watch_leadership();
        loop {
            leadership.borrow_and_update();
            let settled = self.follow_leadership();
            let serves = self.group.ready_term().is_some();
            self.serves
                .send_if_modified(|before| std::mem::replace(before, serves) != serves);
            let deadline = match self.next_deadline() {
                _ if !settled => Some(Instant::now() + LOADING_POLL),
                deadline => deadline,
            };
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                () = sleep_until(deadline) => self.tick(),
                () = self.rescheduled.notified() => {}
            }
        }
    }

    /// Begins a term as the new leader, or drops the state of the last term. Returns `false` if
    /// this replica leads but may not serve yet.
    fn follow_leadership(&self) -> bool {
        match self.serving() {
            Ok(_) => true,
            Err(ResponseError::CoordinatorLoadInProgress) => false,
            Err(_) => {
                self.lock_term().reset(None);
                true
            }
        }
    }

    /// Begins a term with the stored groups. Requests that still wait from an earlier term get
    /// NOT_COORDINATOR.
    pub(super) fn take_over(&self, term: &mut Term, number: u64) {
        term.reset(Some(number));
        for (id, group) in self.state().groups.iter() {
            if group.has_members() {
                term.insert(id, self.restore(id, Some(group)));
            }
        }
        let groups = term.ids().count();
        info!(
            coordinator = %self.group.id(), term = number, groups,
            "serving as coordinator"
        );
        self.rescheduled.notify_one();
    }

    fn next_deadline(&self) -> Option<Instant> {
        let (at, _) = self.lock_term().next_deadline()?;
        Some(self.epoch + Duration::from_millis(at))
    }

    /// Runs `tick` on every group whose deadline has passed.
    fn tick(self: &Arc<Self>) {
        let now = self.now();
        let next_due = || {
            self.lock_term()
                .next_deadline()
                .filter(|(at, _)| *at <= now)
        };
        while let Some((_, id)) = next_due() {
            let Ok(mut locked) = self.lock(&id) else {
                return;
            };
            debug!(coordinator = %self.group.id(), group = id, "a group deadline expired");
            locked.group().tick(self.now());
            self.flush(&mut locked);
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
