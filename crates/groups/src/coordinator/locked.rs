//! Exclusive access to one live group. Every request of a group goes through [`Locked`], which
//! cannot be held across an await.

use std::sync::{Arc, MutexGuard};

use kafka_protocol::ResponseError;
use tokio::task::JoinError;
use tokio::time::Instant;
use tracing::warn;

use super::Coordinator;
use super::term::{Entry, Term};
use super::writes::Write;
use crate::assigned::AssignedGroup;
use crate::assigned::patterns::MatchJob;
use crate::classic::ClassicGroup;
use crate::command::GroupCommand;
use crate::group::{Group, OnStored};
use crate::live_group::{Effect, LiveGroup};
use crate::machine::Outcome;
use crate::stored_group::GroupState;

/// A live group under the term's lock. A group that does not exist is an empty classic group.
pub(super) struct Locked<'a> {
    coordinator: &'a Coordinator,
    pub term: MutexGuard<'a, Term>,
    pub id: &'a str,
}

impl Locked<'_> {
    pub(super) fn entry(&mut self) -> &mut Entry {
        self.term.get_mut(self.id).expect("a locked group is live")
    }

    pub(super) fn group(&mut self) -> &mut Group {
        &mut self.entry().group
    }

    pub(super) fn exists(&mut self) -> bool {
        !self.entry().is_idle() || self.coordinator.state().groups.contains_key(self.id)
    }

    /// Queues a command after all commands that were validated earlier.
    pub(super) fn write(&mut self, command: GroupCommand) -> Write {
        self.coordinator.enqueue(&mut self.term, command)
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        if self.term.get(self.id).is_some_and(Entry::is_idle) {
            self.term.remove(self.id);
        }
    }
}

impl Coordinator {
    /// Locks a group, and restores it from the stored state if it is not live.
    pub(super) fn lock<'a>(&'a self, id: &'a str) -> Result<Locked<'a>, ResponseError> {
        let mut term = self.serving()?;
        if term.get(id).is_none() {
            let group = self.restore(id, self.state().groups.get(id));
            if term.insert(id, group) {
                self.rescheduled.notify_one();
            }
        }
        Ok(Locked {
            coordinator: self,
            term,
            id,
        })
    }

    pub(super) fn restore(&self, id: &str, stored: Option<&GroupState>) -> Group {
        let now = self.now();
        if let Some(stored) = stored.map(|it| &it.consumer).filter(|it| it.exists()) {
            let image = self.image.borrow().clone();
            let group = AssignedGroup::restore(id, self.consumer_settings, stored, image, now);
            return Group::Assigned(group.into());
        }
        let group = match stored.and_then(|it| it.classic.record.as_ref()) {
            Some(record) => ClassicGroup::restore(id, self.limits, record, now),
            None => ClassicGroup::new(id, self.limits),
        };
        Group::Classic(group.into())
    }

    /// Passes the newest metadata to a group with broker-side assignment.
    pub(super) fn observe(&self, locked: &mut Locked<'_>) {
        if let Group::Assigned(group) = locked.group() {
            let image = self.image.borrow().clone();
            group.observe(&image);
        }
    }

    /// Executes a group's pending effects, and updates its deadline.
    pub(super) fn flush(self: &Arc<Self>, locked: &mut Locked<'_>) {
        #[cfg(any(test, feature = "simulation"))]
        locked.group().check_invariants();
        self.record_rebalances(locked);
        for effect in locked.group().take_effects() {
            match effect {
                Effect::Response(token, response) => locked.entry().respond(token, response),
                Effect::Propose(command, then) => self.store_members(locked, command, then),
            }
        }
        if let Group::Assigned(group) = locked.group()
            && let Some(record) = group.downgrade()
        {
            let classic = ClassicGroup::downgraded(locked.id, self.limits, &record, self.now());
            locked.entry().convert(Group::Classic(classic.into()));
            return self.flush(locked);
        }
        if let Group::Assigned(group) = locked.group()
            && let Some(job) = group.take_match_job()
        {
            self.match_patterns(locked, job);
        }
        if locked.term.reschedule(locked.id) {
            self.rescheduled.notify_one();
        }
    }

    fn record_rebalances(&self, locked: &mut Locked<'_>) {
        let (events, of) = (locked.group().take_events(), locked.group().group_type());
        if events.is_empty() {
            return;
        }
        for event in &events {
            self.rebalance_counts.add(of, event);
        }
        let (at_ms, now) = (self.clock.now_ms(), Instant::now().into_std());
        locked
            .term
            .rebalances
            .record(locked.id, of, events, at_ms, now);
    }

    /// Spawns the task that runs a job and then calls [`AssignedGroup::matched`].
    fn match_patterns(self: &Arc<Self>, locked: &mut Locked<'_>, job: MatchJob) {
        let (this, id, entry) = (self.clone(), locked.id.to_owned(), locked.entry());
        let incarnation = (entry.serial, entry.conversions);
        tokio::spawn(async move {
            let matched = this.run_match_job(job).await;
            let mut locked = Locked {
                coordinator: &this,
                term: this.lock_term(),
                id: &id,
            };
            // The group would wait forever. A poisoned lock stops the broker instead.
            assert!(
                !matched.as_ref().is_err_and(JoinError::is_panic),
                "a match job panicked"
            );
            if let Ok(matched) = matched
                && let Some(entry) = locked.term.get_mut(&id)
                && (entry.serial, entry.conversions) == incarnation
                && let Group::Assigned(group) = &mut entry.group
            {
                group.matched(matched, this.now());
                this.flush(&mut locked);
            }
        });
    }

    /// Releases the thread after each pattern, so that groups take turns.
    async fn run_match_job(&self, mut job: MatchJob) -> Result<MatchJob, JoinError> {
        while !job.is_done() {
            job = self.match_jobs.run(|| job.step()).await?;
        }
        Ok(job)
    }

    /// Queues a membership record, and spawns the task that then calls [`LiveGroup::stored`].
    fn store_members(
        self: &Arc<Self>,
        locked: &mut Locked<'_>,
        command: GroupCommand,
        then: OnStored,
    ) {
        let (this, id, write) = (self.clone(), locked.id.to_owned(), locked.write(command));
        let entry = locked.entry();
        entry.writes += 1;
        let (serial, conversions) = (entry.serial, entry.conversions);
        tokio::spawn(async move {
            let stored = this.outcome(write).await.and_then(|outcome| match outcome {
                Outcome::Done => Ok(()),
                // An earlier command, whose outcome was unknown, was committed first.
                _ => Err(ResponseError::CoordinatorNotAvailable),
            });
            if let Err(error) = stored {
                warn!(coordinator = %this.id(), group = id, %error, "cannot store a consumer group");
            }
            // Bypasses `lock`: the group must learn the outcome even during a brief quorum loss.
            let mut locked = Locked {
                coordinator: &this,
                term: this.lock_term(),
                id: &id,
            };
            let Some(entry) = locked.term.get_mut(&id).filter(|it| it.serial == serial) else {
                return;
            };
            entry.writes -= 1;
            if entry.conversions == conversions {
                let revision = this
                    .state()
                    .groups
                    .get(&id)
                    .map(GroupState::members_revision);
                entry.group.continue_after(revision.unwrap_or(0));
                entry.group.stored(then, stored, this.now());
                this.flush(&mut locked);
            }
        });
    }
}
