//! The calls and returns of completed operations, as a linked list in time order. Operations can be
//! removed, and reinserted in reverse order.

use super::Call;

/// Index of an entry in order of time.
pub(super) type Position = usize;

/// Beginning or end of the operation with this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Call(usize),
    Return(usize),
}

/// A linked list of entries. An operation's number is its index in the input of [`Entries::new`].
#[derive(Debug)]
pub(super) struct Entries {
    entries: Vec<Entry>,
    /// Time of each entry in microseconds.
    times: Vec<u64>,
    /// Number of calls before each entry.
    calls_before: Vec<usize>,
    /// Neighbours of each entry. The last element is the list's head.
    next: Vec<Position>,
    previous: Vec<Position>,
    /// Entries of each operation.
    call: Vec<Position>,
    answer: Vec<Position>,
}

impl Entries {
    pub(super) fn new<S>(calls: &[Call<S>]) -> Entries {
        let mut sorted: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * calls.len());
        for (number, call) in calls.iter().enumerate() {
            if let Some(answered_us) = call.answered_us {
                sorted.push((call.called_us, false, number));
                // The checker reports a result that is earlier than its call.
                sorted.push((answered_us.max(call.called_us), true, number));
            }
        }
        // Calls sort before returns with the same time.
        sorted.sort_unstable();
        let end = sorted.len();
        let mut list = Entries {
            entries: Vec::with_capacity(end),
            times: Vec::with_capacity(end),
            calls_before: Vec::with_capacity(end),
            next: (0..=end)
                .map(|position| (position + 1) % (end + 1))
                .collect(),
            previous: (0..=end)
                .map(|position| (position + end) % (end + 1))
                .collect(),
            call: vec![end; calls.len()],
            answer: vec![end; calls.len()],
        };
        let mut begun = 0;
        for (position, (time, is_return, number)) in sorted.into_iter().enumerate() {
            list.times.push(time);
            list.calls_before.push(begun);
            if is_return {
                list.answer[number] = position;
                list.entries.push(Entry::Return(number));
            } else {
                begun += 1;
                list.call[number] = position;
                list.entries.push(Entry::Call(number));
            }
        }
        list
    }

    /// Index of the list's head.
    fn end(&self) -> Position {
        self.entries.len()
    }

    /// First entry; `None` if the list is empty.
    pub(super) fn first(&self) -> Option<Position> {
        let first = self.next[self.end()];
        (first != self.end()).then_some(first)
    }

    /// Returns the next entry. Every call has a next entry, because its return follows it.
    pub(super) fn after(&self, position: Position) -> Position {
        self.next[position]
    }

    pub(super) fn entry(&self, position: Position) -> Entry {
        self.entries[position]
    }

    /// Time of an entry in microseconds.
    pub(super) fn time(&self, position: Position) -> u64 {
        self.times[position]
    }

    /// Number of calls before an entry, including removed ones.
    pub(super) fn calls_before(&self, position: Position) -> usize {
        self.calls_before[position]
    }

    /// Entry of an operation's call.
    pub(super) fn call(&self, operation: usize) -> Position {
        self.call[operation]
    }

    /// First return in the list.
    pub(super) fn first_return(&self) -> Option<Position> {
        let mut position = self.first()?;
        while matches!(self.entries[position], Entry::Call(_)) {
            position = self.next[position];
        }
        Some(position)
    }

    pub(super) fn remove(&mut self, operation: usize) {
        for position in [self.call[operation], self.answer[operation]] {
            let (previous, next) = (self.previous[position], self.next[position]);
            self.next[previous] = next;
            self.previous[next] = previous;
        }
    }

    /// Reinserts the operation that was removed last.
    pub(super) fn reinsert(&mut self, operation: usize) {
        for position in [self.answer[operation], self.call[operation]] {
            let (previous, next) = (self.previous[position], self.next[position]);
            self.next[previous] = position;
            self.previous[next] = position;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(list: &Entries) -> Vec<Entry> {
        let mut order = Vec::new();
        let mut position = list.first();
        while let Some(at) = position {
            order.push(list.entry(at));
            position = Some(list.after(at)).filter(|next| *next != list.end());
        }
        order
    }

    #[test]
    fn a_removed_operation_is_reinserted_at_its_position() {
        let call = |called_us, answered_us| Call {
            called_us,
            answered_us,
            step: (),
        };
        let calls = [
            call(5, Some(9)),
            call(0, Some(5)),
            call(1, None),
            call(6, Some(7)),
        ];
        let mut list = Entries::new(&calls);
        let all = [
            Entry::Call(1),
            Entry::Call(0),
            Entry::Return(1),
            Entry::Call(3),
            Entry::Return(3),
            Entry::Return(0),
        ];
        assert_eq!(order(&list), all);
        assert_eq!(list.first_return(), Some(2));
        for taken in [[1, 3, 0], [0, 1, 3], [3, 0, 1]] {
            for operation in taken {
                list.remove(operation);
            }
            assert_eq!((list.first(), list.first_return()), (None, None));
            for operation in taken.into_iter().rev() {
                list.reinsert(operation);
            }
            assert_eq!(order(&list), all);
        }
        list.remove(1);
        assert_eq!(list.first_return(), Some(4));
        assert_eq!((list.time(4), list.calls_before(4)), (7, 3));
    }
}
