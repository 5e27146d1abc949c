//! Searches for a sequential order with backtracking.

use std::collections::HashSet;

use super::entries::{Entries, Entry, Position};
use super::{Call, CheckResult, Model, Stuck};

/// State of a search: the operations that are already linearized, and the remaining operations.
pub(super) struct Search<'a, M: Model> {
    model: &'a M,
    calls: &'a [Call<M::Step>],
    /// Completed operations that are not linearized yet.
    left: Entries,
    /// A bitmap of the completed operations in call order. A bit is set if its operation is
    /// linearized.
    placed: Vec<u64>,
    /// Bit number of each operation.
    bits: Vec<usize>,
    /// Operations without a result, grouped by their effect, in order of calls.
    alike: Vec<Vec<usize>>,
    /// Number of linearized operations in each group.
    used: Vec<usize>,
    state: M::State,
    /// Linearized operations in order.
    stack: Vec<PlacedOperation<M::State>>,
    /// Visited configurations.
    seen: HashSet<Configuration<M::State>>,
    /// Largest number of completed operations that were linearized, with their order.
    deepest: Option<(usize, Stuck<M::State>)>,
    /// Length of the common prefix of the `deepest` order and the stack.
    shared: usize,
}

/// An operation on the stack.
struct PlacedOperation<T> {
    operation: usize,
    /// The operation's group in `alike`, if it has no result.
    alike: Option<usize>,
    /// State before the operation.
    before: T,
}

/// A configuration of the search, which determines whether the remaining operations can be
/// linearized.
///
/// All completed operations that were called before the first remaining call are linearized. No
/// operation that was called after the first remaining return is linearized. Only the bits in
/// between are therefore needed.
#[derive(PartialEq, Eq, Hash)]
struct Configuration<T> {
    first: usize,
    window: Box<[u64]>,
    used: Box<[usize]>,
    state: T,
}

/// The next attempt of the search.
enum Next {
    /// Linearize the completed operation whose call is at this position. If the entry is a return,
    /// no candidates remain.
    At(Position),
    /// Linearize an operation without a result from this group. After the last group, backtrack.
    Alike(usize),
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(model: &'a M, calls: &'a [Call<M::Step>]) -> Self {
        let mut by_time: Vec<usize> = (0..calls.len()).collect();
        by_time.sort_by_key(|number| calls[*number].called_us);
        let left = Entries::new(calls);
        let mut bits = vec![0; calls.len()];
        let mut alike: Vec<Vec<usize>> = Vec::new();
        for number in by_time {
            let call = &calls[number];
            if call.answered_us.is_some() {
                bits[number] = left.calls_before(left.call(number));
                continue;
            }
            let same = |others: &&mut Vec<usize>| calls[others[0]].step == call.step;
            match alike.iter_mut().find(same) {
                Some(others) => others.push(number),
                None => alike.push(vec![number]),
            }
        }
        Search {
            model,
            calls,
            left,
            placed: vec![0; calls.len().div_ceil(64)],
            bits,
            used: vec![0; alike.len()],
            alike,
            state: model.initial(),
            stack: Vec::new(),
            seen: HashSet::new(),
            deepest: None,
            shared: 0,
        }
    }

    pub(super) fn run(mut self, steps_max: u64) -> CheckResult<M::State> {
        let Some(mut next) = self.left.first().map(Next::At) else {
            return CheckResult::Linearizable(Vec::new());
        };
        for _ in 0..steps_max {
            let placed = match next {
                Next::At(position) => match self.left.entry(position) {
                    Entry::Call(operation) => self.place_completed(operation),
                    Entry::Return(operation) => {
                        self.record_depth(operation);
                        false
                    }
                },
                Next::Alike(alike) => self.place_pending(alike),
            };
            if placed {
                match self.left.first() {
                    Some(first) => next = Next::At(first),
                    None => return CheckResult::Linearizable(self.order()),
                }
                continue;
            }
            next = match next {
                Next::At(position) if matches!(self.left.entry(position), Entry::Call(_)) => {
                    Next::At(self.left.after(position))
                }
                Next::At(_) => Next::Alike(0),
                Next::Alike(alike) if alike < self.alike.len() => Next::Alike(alike + 1),
                Next::Alike(_) => match self.backtrack() {
                    Some(next) => next,
                    None => return self.failed(),
                },
            };
        }
        CheckResult::Undecided
    }

    /// Linearizes a completed operation if its result fits the state and the new configuration was
    /// not visited.
    fn place_completed(&mut self, operation: usize) -> bool {
        let Some(state) = (self.model).apply(&self.state, &self.calls[operation].step) else {
            return false;
        };
        let before = std::mem::replace(&mut self.state, state);
        self.left.remove(operation);
        self.flip(operation);
        self.stack.push(PlacedOperation {
            operation,
            alike: None,
            before,
        });
        self.record_configuration() || {
            self.undo();
            false
        }
    }

    /// Linearizes the next operation of a group without results, if it changes the state.
    fn place_pending(&mut self, alike: usize) -> bool {
        let operation = self.alike.get(alike);
        let operation = operation.and_then(|all| all.get(self.used[alike]));
        let Some(&operation) = operation else {
            return false;
        };
        let call = &self.calls[operation];
        let limit = self.left.first_return();
        if limit.is_some_and(|limit| call.called_us > self.left.time(limit)) {
            return false;
        }
        let state = self.model.apply(&self.state, &call.step);
        let Some(state) = state.filter(|state| *state != self.state) else {
            return false;
        };
        let before = std::mem::replace(&mut self.state, state);
        self.used[alike] += 1;
        self.stack.push(PlacedOperation {
            operation,
            alike: Some(alike),
            before,
        });
        self.record_configuration() || {
            self.undo();
            false
        }
    }

    /// Records the configuration. Returns `false` if it was visited before.
    fn record_configuration(&mut self) -> bool {
        // All operations are linearized: the search is done.
        let (Some(first), Some(limit)) = (self.left.first(), self.left.first_return()) else {
            return true;
        };
        let first = self.left.calls_before(first);
        let words = first / 64..self.left.calls_before(limit).div_ceil(64);
        self.seen.insert(Configuration {
            first,
            window: self.placed[words].into(),
            used: self.used.as_slice().into(),
            state: self.state.clone(),
        })
    }

    fn flip(&mut self, operation: usize) {
        let bit = self.bits[operation];
        self.placed[bit / 64] ^= 1 << (bit % 64);
    }

    /// Removes the last operation from the stack.
    fn undo(&mut self) -> Option<PlacedOperation<M::State>> {
        let mut last = self.stack.pop()?;
        self.shared = self.shared.min(self.stack.len());
        std::mem::swap(&mut self.state, &mut last.before);
        match last.alike {
            Some(alike) => self.used[alike] -= 1,
            None => {
                self.left.reinsert(last.operation);
                self.flip(last.operation);
            }
        }
        Some(last)
    }

    /// Backtracks. Returns the next attempt.
    fn backtrack(&mut self) -> Option<Next> {
        let last = self.undo()?;
        Some(match last.alike {
            None => Next::At(self.left.after(self.left.call(last.operation))),
            Some(alike) => Next::Alike(alike + 1),
        })
    }

    fn order(&self) -> Vec<usize> {
        self.stack.iter().map(|placed| placed.operation).collect()
    }

    /// Records the depth that the search reached: `operation` must be linearized next, but can't
    /// be.
    fn record_depth(&mut self, operation: usize) {
        let depth = self.stack.len() - self.used.iter().sum::<usize>();
        let mut order = match self.deepest.take() {
            Some((deepest, stuck)) if deepest >= depth => {
                self.deepest = Some((deepest, stuck));
                return;
            }
            deepest => deepest.map_or_else(Vec::new, |(_, stuck)| stuck.order),
        };
        // Copies only the part that differs, because orders can be long.
        order.truncate(self.shared);
        order.extend(self.stack[self.shared..].iter().map(|it| it.operation));
        self.shared = self.stack.len();
        let stuck = Stuck {
            order,
            state: self.state.clone(),
            blocked: operation,
        };
        self.deepest = Some((depth, stuck));
    }

    fn failed(self) -> CheckResult<M::State> {
        let (_, stuck) = self
            .deepest
            .expect("a failed search has reached at least one return entry");
        CheckResult::NotLinearizable(stuck)
    }
}
