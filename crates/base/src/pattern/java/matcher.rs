//! A backtracking matcher that tries alternatives in the order of `java.util.regex`.
//!
//! The matcher does not repeat a choice that has failed, so most patterns take linear time. A limit
//! on the number of steps bounds the time and memory of the others.

use std::collections::HashSet;
use std::ops::Range;

use super::Undecidable;
use super::program::Instruction;
use crate::pattern::syntax::{Anchor, Isolation, LineBreaks};

/// For all matches of one pattern in one name. Typical rules need about 10 steps per character.
const STEPS_MAX: usize = 1_000_000;

/// The range of each group, from group 0. A group that has not matched is empty.
pub(super) type Groups = Vec<Range<usize>>;

/// Everything on which the success of the remaining program depends.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    instruction: usize,
    position: usize,
    /// The number of enclosing loops whose current iteration has consumed nothing.
    empty_iterations: usize,
}

enum Frame {
    Retry(State),
    RestoreStart(usize, usize),
    RestoreGroup(usize, Range<usize>),
    Pinned(usize, Range<usize>),
}

pub(super) struct Matcher<'a> {
    name: &'a str,
    groups: Groups,
    /// The position at which each group was last opened.
    starts: Vec<usize>,
    steps_left: usize,
    needs_groups: bool,
    /// How often a group was set in a way that backtracking does not undo.
    lasting_captures: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(name: &'a str, group_count: usize) -> Matcher<'a> {
        Matcher {
            name,
            groups: vec![0..0; group_count + 1],
            starts: vec![0; group_count + 1],
            steps_left: STEPS_MAX,
            needs_groups: true,
            lasting_captures: 0,
        }
    }

    /// Whether the program matches at the start of the name.
    pub(super) fn matches(mut self, program: &[Instruction]) -> Result<bool, Undecidable> {
        self.needs_groups = false;
        Ok(self.run(program, 0, &mut HashSet::new())?.is_some())
    }

    /// Returns the first match that starts at `from` or later.
    pub(super) fn find(
        &mut self,
        program: &[Instruction],
        from: usize,
    ) -> Result<Option<Groups>, Undecidable> {
        self.groups.fill(0..0);
        let (name, mut tried) = (self.name, HashSet::new());
        for start in (from..=name.len()).filter(|it| name.is_char_boundary(*it)) {
            if let Some(end) = self.run(program, start, &mut tried)? {
                self.groups[0] = start..end;
                return Ok(Some(self.groups.clone()));
            }
        }
        Ok(None)
    }

    /// Returns the end of the match. As in Java, a later failure of an enclosing program does not
    /// reset the groups of this match.
    fn run(
        &mut self,
        program: &[Instruction],
        position: usize,
        tried: &mut HashSet<State>,
    ) -> Result<Option<usize>, Undecidable> {
        let (mut state, mut stack) = (
            State {
                position,
                ..State::default()
            },
            Vec::new(),
        );
        while let Some(instruction) = program.get(state.instruction) {
            self.steps_left = self.steps_left.checked_sub(1).ok_or(Undecidable)?;
            let has_failed = matches!(instruction, Instruction::Split(..)) && !tried.insert(state);
            let before = self.lasting_captures;
            let next = if has_failed {
                None
            } else {
                self.step(instruction, state, &mut stack)?
            };
            if self.needs_groups && self.lasting_captures != before {
                // Java would set these groups again when it repeats a failed choice.
                *tried = HashSet::new();
            }
            match next.or_else(|| self.backtrack(&mut stack)) {
                Some(next) => state = next,
                None => return Ok(None),
            }
        }
        for frame in stack.into_iter().rev() {
            match frame {
                Frame::Pinned(group, range) => self.groups[group] = range,
                Frame::RestoreGroup(..) => self.lasting_captures += 1,
                Frame::Retry(_) | Frame::RestoreStart(..) => {}
            }
        }
        Ok(Some(state.position))
    }

    /// Returns `None` if the instruction does not match.
    fn step(
        &mut self,
        instruction: &Instruction,
        mut state: State,
        stack: &mut Vec<Frame>,
    ) -> Result<Option<State>, Undecidable> {
        let position = state.position;
        match instruction {
            Instruction::Class(class) => {
                let next = self.name[position..].chars().next().filter(|next| {
                    let at = class.ranges().partition_point(|it| it.end() < *next);
                    class.ranges().get(at).is_some_and(|it| it.start() <= *next)
                });
                return Ok(next.map(|it| state.advance(position + it.len_utf8())));
            }
            Instruction::Anchor(anchor) => {
                return Ok(is_at(*anchor, self.name, position).then(|| state.jump(1)));
            }
            Instruction::Isolated(isolation, program) => {
                let end = self.run(program, position, &mut HashSet::new())?;
                return Ok(match isolation {
                    Isolation::Atomic => end.map(|it| state.advance(it)),
                    Isolation::Lookahead => end.is_some().then(|| state.jump(1)),
                    Isolation::NegativeLookahead => end.is_none().then(|| state.jump(1)),
                });
            }
            Instruction::Jump(distance) => return Ok(Some(state.jump(*distance))),
            Instruction::Split(first, second) => {
                stack.push(Frame::Retry(state.jump(*second)));
                return Ok(Some(state.jump(*first)));
            }
            Instruction::Open(group) => {
                stack.push(Frame::RestoreStart(*group, self.starts[*group]));
                self.starts[*group] = position;
            }
            Instruction::Close(group) => {
                stack.push(Frame::RestoreGroup(*group, self.groups[*group].clone()));
                self.groups[*group] = self.starts[*group]..position;
            }
            Instruction::Pin(group) => {
                stack.push(Frame::Pinned(*group, self.groups[*group].clone()))
            }
            Instruction::BeginIteration => state.empty_iterations += 1,
            Instruction::EndIteration(exit) if state.empty_iterations > 0 => {
                state.empty_iterations -= 1;
                return Ok(exit.map(|it| state.jump(it)));
            }
            Instruction::EndIteration(_) => {}
        }
        Ok(Some(state.jump(1)))
    }

    fn backtrack(&mut self, stack: &mut Vec<Frame>) -> Option<State> {
        loop {
            match stack.pop()? {
                Frame::Retry(state) => return Some(state),
                Frame::RestoreStart(group, start) => self.starts[group] = start,
                Frame::RestoreGroup(group, range) => self.groups[group] = range,
                Frame::Pinned(..) => {}
            }
        }
    }
}

impl State {
    fn jump(mut self, distance: isize) -> State {
        self.instruction = self.instruction.wrapping_add_signed(distance);
        self
    }

    fn advance(mut self, position: usize) -> State {
        if position > self.position {
            (self.position, self.empty_iterations) = (position, 0);
        }
        self.jump(1)
    }
}

fn is_at(anchor: Anchor, name: &str, position: usize) -> bool {
    let (before, after) = name.split_at(position);
    let (previous, next) = (before.chars().next_back(), after.chars().next());
    let is_break = |breaks: LineBreaks, character: Option<char>| {
        let splits_pair = breaks.contains('\r') && (previous, next) == (Some('\r'), Some('\n'));
        !splits_pair && character.is_none_or(|it| breaks.contains(it))
    };
    match anchor {
        Anchor::Start => previous.is_none(),
        Anchor::End => next.is_none(),
        Anchor::LineStart(breaks) => next.is_some() && is_break(breaks, previous),
        Anchor::LineEnd(breaks) => is_break(breaks, next),
        Anchor::LastLineEnd(breaks) => {
            is_break(breaks, next) && (after == "\r\n" || after.chars().nth(1).is_none())
        }
        Anchor::WordBoundary {
            is_negated,
            is_unicode,
        } => {
            let is_word =
                |it: char| (is_unicode || it.is_ascii()) && regex_syntax::is_word_character(it);
            (previous.is_some_and(is_word) == next.is_some_and(is_word)) == is_negated
        }
    }
}
