//! Compiles a syntax tree into the instructions of the backtracking matcher.
//!
//! Counts are unrolled and jumps are relative, so a part of a program can be copied.

use std::sync::Arc;

use regex_syntax::hir::ClassUnicode;

use self::Instruction::{BeginIteration, Close, EndIteration, Isolated, Jump, Open, Pin, Split};
use crate::pattern::characters::characters_of;
use crate::pattern::syntax::{
    Anchor, Greed, Group, InvalidPattern, Isolation, Node, Quantifier, Result,
};

const INSTRUCTIONS_MAX: usize = 500_000;

#[derive(Clone, Debug)]
pub(super) enum Instruction {
    Class(Arc<ClassUnicode>),
    Anchor(Anchor),
    Jump(isize),
    /// Tries the first jump, and then the second.
    Split(isize, isize),
    Open(usize),
    Close(usize),
    /// Makes a group's current text final, even if the group matches again.
    Pin(usize),
    Isolated(Isolation, Arc<[Instruction]>),
    BeginIteration,
    /// If the iteration was empty, jumps out of the loop, or fails if there is no jump.
    EndIteration(Option<isize>),
}

pub(super) fn compile(node: &Node) -> Result<Vec<Instruction>> {
    let mut program = Vec::new();
    match node {
        Node::Class(class) => program.push(Instruction::Class(characters_of(class)?.into())),
        Node::Anchor(anchor) => program.push(Instruction::Anchor(*anchor)),
        Node::Sequence(nodes) => {
            for node in nodes {
                append(&mut program, &compile(node)?)?;
            }
        }
        Node::Alternatives(nodes) => {
            let mut jumps = Vec::new();
            for (at, node) in nodes.iter().enumerate() {
                let body = compile(node)?;
                if at + 1 < nodes.len() {
                    program.push(Split(1, body.len() as isize + 2));
                }
                append(&mut program, &body)?;
                jumps.push(program.len());
                program.push(Jump(0));
            }
            for at in jumps {
                program[at] = Jump((program.len() - at) as isize);
            }
        }
        Node::Group(kind, inner) => program = group(*kind, compile(inner)?),
        Node::Repeat(quantifier, atom) => program = repeat(*quantifier, atom)?,
    }
    Ok(program)
}

fn captures(program: &[Instruction]) -> bool {
    program.iter().any(|it| matches!(it, Open(_)))
}

fn append(program: &mut Vec<Instruction>, more: &[Instruction]) -> Result<()> {
    program.extend_from_slice(more);
    (program.len() <= INSTRUCTIONS_MAX)
        .then_some(())
        .ok_or(InvalidPattern::TooLarge)
}

fn group(kind: Group, body: Vec<Instruction>) -> Vec<Instruction> {
    match kind {
        Group::Plain => body,
        Group::Capture(number) => [vec![Open(number)], body, vec![Close(number)]].concat(),
        Group::Isolated(isolation) => vec![Isolated(isolation, body.into())],
    }
}

fn atomic(body: Vec<Instruction>) -> Vec<Instruction> {
    group(Group::Isolated(Isolation::Atomic), body)
}

fn has_choices(node: &Node) -> bool {
    match node {
        Node::Class(_)
        | Node::Anchor(_)
        | Node::Group(Group::Isolated(Isolation::Lookahead | Isolation::NegativeLookahead), _) => {
            false
        }
        Node::Alternatives(_) => true,
        Node::Sequence(nodes) => nodes.iter().any(has_choices),
        Node::Group(_, inner) => has_choices(inner),
        Node::Repeat(it, inner) => it.max != Some(it.min) || has_choices(inner),
    }
}

fn repeat(quantifier: Quantifier, atom: &Node) -> Result<Vec<Instruction>> {
    let is_optional = (quantifier.min, quantifier.max) == (0, Some(1));
    match atom {
        _ if quantifier.greed == Greed::Possessive => {
            unroll(quantifier, &atomic(compile(atom)?), Loop::General).map(atomic)
        }
        Node::Group(kind, inner) if !is_optional && !has_choices(inner) => {
            let body = compile(inner)?;
            let body = if captures(&body) { atomic(body) } else { body };
            unroll(quantifier, &group(*kind, body), Loop::Fixed(*kind))
        }
        _ => unroll(quantifier, &compile(atom)?, Loop::General),
    }
}

/// Java has two kinds of loops, which match the same names but capture different text.
#[derive(Clone, Copy)]
enum Loop {
    /// An empty iteration counts, and ends the loop.
    General,
    /// Repeats a group without choices. An optional iteration must not be empty. After a greedy
    /// optional iteration, an enclosing loop no longer changes the group's text.
    Fixed(Group),
}

fn unroll(quantifier: Quantifier, body: &[Instruction], kind: Loop) -> Result<Vec<Instruction>> {
    let Quantifier { min, max, greed } = quantifier;
    let split = |again, exit| match greed {
        Greed::Lazy => Split(exit, again),
        Greed::Greedy | Greed::Possessive => Split(again, exit),
    };
    let copies = max.map_or(min as usize + 1, |it| it as usize);
    let size = body.len() + 3;
    if copies * size > INSTRUCTIONS_MAX {
        return Err(InvalidPattern::TooLarge);
    }
    // The last instruction runs only after an optional iteration.
    let last = copies * size + usize::from(max.is_none());
    let mut program = Vec::with_capacity(last + 1);
    for copy in 0..copies {
        let is_required = copy < min as usize;
        let exit = (last - program.len()) as isize + isize::from(copy == min as usize);
        program.push(if is_required { Jump(1) } else { split(1, exit) });
        program.push(BeginIteration);
        program.extend_from_slice(body);
        let may_be_empty = is_required || matches!(kind, Loop::General);
        program.push(EndIteration(
            may_be_empty.then_some((last + 1 - program.len()) as isize),
        ));
    }
    if max.is_none() {
        program.push(split(1 - size as isize, 1));
    }
    program.push(match kind {
        Loop::Fixed(Group::Capture(number)) if greed == Greed::Greedy && max != Some(min) => {
            Pin(number)
        }
        _ => Jump(1),
    });
    Ok(program)
}
