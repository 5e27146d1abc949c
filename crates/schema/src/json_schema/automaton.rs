//! Matches a pattern with a nondeterministic automaton over characters (Thompson's construction).
//!
//! The `regex` crate matches bytes, so it compiles `\p{L}{1,50}` to 50 UTF-8 automata of 40 KB, and
//! keeps a cache of unknown size for each thread. Here the repetitions share one class, and a match
//! retains nothing. Unlike with backtracking, the memory does not grow with the text.

use regex_syntax::hir::{Class, ClassUnicodeRange, Hir, HirKind, Look, Repetition};

use crate::Error;
use crate::budget::Budget;
use crate::heap::{heap_of_fields, no_heap};
use crate::limits::charge;

/// `.{0,n}` has 2n states.
const STATES_MAX: usize = 250_000;
const VISITS_PER_STEP: usize = 8;
const GREEDY_VISITS_PER_BYTE: usize = 4;
/// The number of visits after which a match pays its budget.
const UNPAID_VISITS_MAX: usize = 4096;

/// A state leads to the next one in the list, and the end of the list is a match. Distances are
/// relative, so that a repetition can copy its states.
#[derive(Clone, Copy)]
enum State {
    Literal(char),
    /// An index into [`Automaton::classes`].
    Class(u32),
    Assert(Look),
    /// Also leads to the state at this distance.
    Fork(i32),
    /// Leads only to the state at this distance.
    Jump(i32),
}

struct CharacterClass {
    /// One bit for each ASCII character.
    ascii: u128,
    ranges: Vec<ClassUnicodeRange>,
}

impl CharacterClass {
    fn new(class: &Class) -> CharacterClass {
        let ranges: Vec<ClassUnicodeRange> = match class {
            Class::Unicode(class) => class.ranges().to_vec(),
            // The parser accepts only ASCII in a class of bytes.
            Class::Bytes(class) => (class.iter())
                .map(|it| ClassUnicodeRange::new(it.start().into(), it.end().into()))
                .collect(),
        };
        let members = ranges.iter().flat_map(|it| it.start()..=it.end());
        let ascii = members
            .take_while(char::is_ascii)
            .map(|it| 1_u128 << u32::from(it))
            .sum();
        CharacterClass { ascii, ranges }
    }

    fn contains(&self, character: char) -> bool {
        if character.is_ascii() {
            return (self.ascii >> u32::from(character)) & 1 == 1;
        }
        let index = self.ranges.partition_point(|it| it.end() < character);
        (self.ranges.get(index)).is_some_and(|it| it.start() <= character)
    }
}

pub(super) struct Automaton {
    states: Vec<State>,
    classes: Vec<CharacterClass>,
    /// Whether every match begins at the start of the text.
    is_anchored: bool,
}

no_heap!(State, ClassUnicodeRange);

heap_of_fields! {
    Automaton { states, classes; is_anchored }
    CharacterClass { ranges; ascii }
}

impl Automaton {
    pub(super) fn new(tree: &Hir) -> Result<Automaton, Error> {
        let mut automaton = Automaton {
            states: Vec::new(),
            classes: Vec::new(),
            is_anchored: tree.properties().look_set_prefix().contains(Look::Start),
        };
        automaton.compile(tree)?;
        automaton.states.shrink_to_fit();
        Ok(automaton)
    }

    fn append(&mut self, states: &[State]) -> Result<(), Error> {
        if self.states.len() + states.len() > STATES_MAX {
            return Err(Error::Invalid("it is too large".to_owned()));
        }
        // The states, the unused capacity, and the copy that removes it.
        charge(3 * size_of_val(states))?;
        self.states.extend_from_slice(states);
        Ok(())
    }

    /// Appends a state whose target [`Automaton::link`] sets later, and returns its index.
    fn open(&mut self, state: fn(i32) -> State) -> Result<usize, Error> {
        self.append(&[state(0)]).map(|()| self.states.len() - 1)
    }

    /// Makes the state at `index` lead to the state that is appended next.
    fn link(&mut self, index: usize) {
        let end = self.states.len();
        if let State::Fork(distance) | State::Jump(distance) = &mut self.states[index] {
            *distance = (end - index) as i32;
        }
    }

    fn compile(&mut self, tree: &Hir) -> Result<(), Error> {
        match tree.kind() {
            HirKind::Empty => Ok(()),
            HirKind::Literal(literal) => (String::from_utf8_lossy(&literal.0).chars())
                .try_for_each(|it| self.append(&[State::Literal(it)])),
            HirKind::Class(class) => {
                self.classes.push(CharacterClass::new(class));
                self.append(&[State::Class(self.classes.len() as u32 - 1)])
            }
            HirKind::Look(look) => self.append(&[State::Assert(*look)]),
            HirKind::Capture(group) => self.compile(&group.sub),
            HirKind::Concat(parts) => parts.iter().try_for_each(|it| self.compile(it)),
            HirKind::Alternation(branches) => self.alternation(branches),
            HirKind::Repetition(repetition) => self.repetition(repetition),
        }
    }

    fn alternation(&mut self, branches: &[Hir]) -> Result<(), Error> {
        let (last, others) = branches.split_last().expect("at least two branches");
        let mut exits = Vec::new();
        for branch in others {
            let fork = self.open(State::Fork)?;
            self.compile(branch)?;
            exits.push(self.open(State::Jump)?);
            self.link(fork);
        }
        self.compile(last)?;
        exits.into_iter().for_each(|it| self.link(it));
        Ok(())
    }

    fn repetition(&mut self, Repetition { min, max, sub, .. }: &Repetition) -> Result<(), Error> {
        let start = self.states.len();
        self.compile(sub)?;
        let body = self.states.split_off(start);
        if body.is_empty() {
            return Ok(());
        }
        (0..*min).try_for_each(|_| self.append(&body))?;
        let optional = self.states.len();
        // Without a maximum, the last copy is a loop, so there is at least one copy.
        for _ in *min..max.unwrap_or(1) {
            self.open(State::Fork)?;
            self.append(&body)?;
        }
        let forks = (optional..self.states.len()).step_by(body.len() + 1);
        if max.is_none() {
            self.append(&[State::Fork(-(body.len() as i32))])?;
        }
        forks.for_each(|it| self.link(it));
        Ok(())
    }

    /// Whether the pattern matches anywhere in `text`.
    pub(super) fn matches(&self, text: &str, budget: &Budget) -> Result<bool, Error> {
        let (is_match, visits) = self.follow_greedy_path(text);
        budget.spend(1 + visits / VISITS_PER_STEP)?;
        Ok(is_match || self.follow_all_paths(text, budget)?)
    }

    /// Whether a state needs another character than `next`.
    fn rejects(&self, state: State, next: Option<char>) -> bool {
        match state {
            State::Literal(it) => next != Some(it),
            State::Class(class) => {
                !next.is_some_and(|it| self.classes[class as usize].contains(it))
            }
            State::Assert(_) | State::Fork(_) | State::Jump(_) => false,
        }
    }

    /// Most valid texts match on one path that repeats whenever it can, which needs no memory.
    /// Returns whether that path is a match, and the number of visits.
    fn follow_greedy_path(&self, text: &str) -> (bool, usize) {
        let (mut characters, mut index) = (text.chars(), 0_usize);
        let (mut previous, mut next) = (None, characters.next());
        // A loop can be empty.
        let visits_max = GREEDY_VISITS_PER_BYTE * (text.len() + 2);
        for visits in 0..visits_max {
            let Some(&state) = self.states.get(index) else {
                return (true, visits);
            };
            let at = move |distance: i32| index.wrapping_add_signed(distance as isize);
            index = match state {
                State::Literal(_) | State::Class(_) if !self.rejects(state, next) => {
                    (previous, next) = (next, characters.next());
                    at(1)
                }
                State::Assert(look) if holds(look, previous, next) => at(1),
                State::Fork(distance) => {
                    let (body, exit) = (at(distance.min(1)), at(distance.max(1)));
                    let fails = self
                        .states
                        .get(body)
                        .is_some_and(|it| self.rejects(*it, next));
                    if fails { exit } else { body }
                }
                State::Jump(distance) => at(distance),
                State::Literal(_) | State::Class(_) | State::Assert(_) => return (false, visits),
            };
        }
        (false, visits_max)
    }

    /// Visits a state at most once per character.
    fn follow_all_paths(&self, text: &str, budget: &Budget) -> Result<bool, Error> {
        // For each 32 states, the position of the last visit, and the states visited there.
        let mut visited = vec![[0_u32; 2]; self.states.len().div_ceil(32)];
        let (mut pending, mut advanced) = (vec![0], Vec::new());
        let (mut characters, mut previous) = (text.chars(), None);
        let (mut position, mut visits) = (0, visited.len() / 32);
        let is_match = 'text: loop {
            let next = characters.next();
            while let Some(index) = pending.pop() {
                let Some(&state) = self.states.get(index) else {
                    break 'text true;
                };
                let ([last, bits], bit) = (&mut visited[index / 32], 1 << (index % 32));
                if std::mem::replace(last, position) != position {
                    *bits = 0;
                } else if *bits & bit != 0 {
                    continue;
                }
                *bits |= bit;
                visits += 1;
                let at = |distance: i32| index.wrapping_add_signed(distance as isize);
                match state {
                    State::Literal(_) | State::Class(_) if !self.rejects(state, next) => {
                        advanced.push(at(1))
                    }
                    State::Assert(look) if holds(look, previous, next) => pending.push(at(1)),
                    State::Fork(distance) => pending.extend_from_slice(&[at(distance), at(1)]),
                    State::Jump(distance) => pending.push(at(distance)),
                    State::Literal(_) | State::Class(_) | State::Assert(_) => {}
                }
            }
            if !self.is_anchored {
                advanced.push(0);
            }
            if next.is_none() || advanced.is_empty() {
                break false;
            }
            if visits > UNPAID_VISITS_MAX {
                budget.spend(std::mem::take(&mut visits) / VISITS_PER_STEP)?;
            }
            std::mem::swap(&mut pending, &mut advanced);
            (previous, position) = (next, position + 1);
        };
        budget.spend(1 + visits / VISITS_PER_STEP)?;
        Ok(is_match)
    }
}

/// Whether an assertion holds between two characters.
fn holds(look: Look, previous: Option<char>, next: Option<char>) -> bool {
    let is_word = |it: Option<char>| matches!(it, Some('0'..='9' | 'A'..='Z' | 'a'..='z' | '_'));
    let is_break = |it: Option<char>| {
        matches!(it, None | Some('\r' | '\n')) && (previous, next) != (Some('\r'), Some('\n'))
    };
    match look {
        Look::Start => previous.is_none(),
        Look::End => next.is_none(),
        Look::StartLF => matches!(previous, None | Some('\n')),
        Look::EndLF => matches!(next, None | Some('\n')),
        Look::StartCRLF => is_break(previous),
        Look::EndCRLF => is_break(next),
        Look::WordAscii => is_word(previous) != is_word(next),
        Look::WordAsciiNegate => is_word(previous) == is_word(next),
        // ECMA-262 has no other word boundaries, so no translated pattern has them.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pattern() -> impl Strategy<Value = String> {
        let atom = r"a|b|é|\.|\[\^a\]|\^|\$|\(\?mR?:[$^]\)|\(\?-u:\\b\)|";
        atom.prop_recursive(4, 16, 2, |part| {
            let count = r"[*+?]?|\{[0-2](,[23]?)?\}";
            (part.clone(), r"\|?", part, count)
                .prop_map(|(left, bar, right, count)| format!("({left}{bar}{right}){count}"))
        })
    }

    proptest! {
        #[test]
        fn verdicts_equal_those_of_the_regex_crate(
            pattern in pattern(),
            texts in prop::collection::vec("[ab]{0,6}|[abé\r\n]{0,4}", 20),
        ) {
            for pattern in [format!("^{pattern}$"), pattern] {
                let automaton = Automaton::new(&regex_syntax::parse(&pattern).unwrap()).unwrap();
                let regex = regex::Regex::new(&pattern).unwrap();
                for text in &texts {
                    let verdict = automaton.matches(text, &Budget::validation(0));
                    prop_assert_eq!(verdict, Ok(regex.is_match(text)), "{} {:?}", pattern, text);
                }
            }
        }
    }
}
