//! Decides whether a reader's schema can read all data of a writer's.
//!
//! Each pair of types is presumed readable until one of its conditions fails. The failure then
//! spreads to the pairs that depend on it. This handles recursive types without recursion, and
//! examines each pair once.
//!
//! The verdicts are those of Java's `SchemaCompatibility`, with three exceptions. Java accepts any
//! default, even one that its reader cannot use. It keeps conclusions that rest on a failed
//! presumption, so it accepts a few incompatible changes of recursive unions. It also throws an
//! exception if a field and its aliases match several times.

mod defaults;
mod rules;

use std::collections::{HashMap, HashSet};
use std::iter::successors;

use self::rules::{Condition, Pair, Problem, Rule, Rules};
use super::model::{Kind, Model, TypeId};
use super::path::{SEGMENTS_MAX, Segment, render};
use crate::limits::{INCOMPATIBILITIES_MAX, charge};
use crate::{Error, Incompatibility};

/// Remembering a pair costs more than a lookup. This also limits the memory.
const STEPS_PER_PAIR: usize = 3;
const PAIR_BYTES: usize = 320;

pub(super) fn check(reader: &Model, writer: &Model) -> Result<Vec<Incompatibility>, Error> {
    let root = Pair {
        reader: reader.root,
        writer: writer.root,
    };
    let mut search = Search {
        rules: Rules::new(reader, writer),
        presumed: HashMap::from([(root, Presumption::default())]),
        failed: HashSet::new(),
        unexamined: vec![root],
        refuted: Vec::new(),
    };
    search.run()?;
    report(Rules::new(reader, writer), root, &search.failed)
}

#[derive(Default)]
struct Presumption {
    dependents: Vec<Pair>,
    /// The untried branches of the reader's union.
    alternatives: Vec<TypeId>,
}

struct Search<'a> {
    rules: Rules<'a>,
    presumed: HashMap<Pair, Presumption>,
    failed: HashSet<Pair>,
    unexamined: Vec<Pair>,
    /// Pairs that fail unless they have an alternative.
    refuted: Vec<Pair>,
}

impl Search<'_> {
    fn run(&mut self) -> Result<(), Error> {
        while let Some(pair) = self.unexamined.pop() {
            self.rules.budget.spend(STEPS_PER_PAIR)?;
            self.examine(pair)?;
            while let Some(pair) = self.refuted.pop() {
                self.refute(pair);
            }
        }
        Ok(())
    }

    fn examine(&mut self, pair: Pair) -> Result<(), Error> {
        match self.rules.of(pair)? {
            Rule::All(conditions) => {
                charge(PAIR_BYTES * conditions.len())?;
                for (_, condition) in conditions {
                    match condition {
                        Condition::Readable(part) => self.depend(pair, part),
                        Condition::Violated(_) => self.refuted.push(pair),
                    }
                }
            }
            Rule::Any(branches) => {
                charge(PAIR_BYTES * branches.len())?;
                self.presumed.entry(pair).or_default().alternatives = branches;
                self.refuted.push(pair);
            }
        }
        Ok(())
    }

    fn depend(&mut self, pair: Pair, part: Pair) {
        if self.failed.contains(&part) {
            return self.refuted.push(pair);
        }
        let presumption = self.presumed.entry(part).or_insert_with(|| {
            self.unexamined.push(part);
            Presumption::default()
        });
        presumption.dependents.push(pair);
    }

    fn refute(&mut self, pair: Pair) {
        let presumption = self.presumed.get_mut(&pair);
        if let Some(reader) = presumption.and_then(|it| it.alternatives.pop()) {
            self.depend(pair, Pair { reader, ..pair });
        } else if let Some(presumption) = self.presumed.remove(&pair) {
            self.failed.insert(pair);
            self.refuted.extend(presumption.dependents);
        }
    }
}

/// Lists the problems in the order of the reader's fields. A named type is explained only at its
/// first use.
fn report(
    mut rules: Rules,
    root: Pair,
    failed: &HashSet<Pair>,
) -> Result<Vec<Incompatibility>, Error> {
    let mut found = Vec::new();
    let mut explained = HashSet::new();
    // A tree of paths: each segment with the position of its parent.
    let mut places: Vec<(Segment, Option<usize>)> = Vec::new();
    let mut stack = vec![(root, None, Condition::Readable(root))];
    while let Some((owner, place, condition)) = stack.pop()
        && found.len() < INCOMPATIBILITIES_MAX
    {
        let pair = match condition {
            Condition::Readable(pair) => pair,
            Condition::Violated(problem) => {
                let reader = &rules.reader[owner.reader].kind;
                let (kind, reason) = problem.explain(reader, &rules.writer[owner.writer].kind);
                let outwards = successors(place, |at: &usize| places[*at].1);
                let outwards = outwards.map(|at| places[at].0).take(SEGMENTS_MAX + 1);
                let path = render(&outwards.collect::<Vec<_>>());
                found.push(Incompatibility { kind, path, reason });
                continue;
            }
        };
        // Fields share their primitive types, so those are explained at every use.
        let is_shared = matches!(rules.reader[pair.reader].kind, Kind::Primitive(_));
        if !failed.contains(&pair) || (!explained.insert(pair) && !is_shared) {
            continue;
        }
        let conditions = match rules.of(pair)? {
            Rule::All(conditions) => conditions,
            Rule::Any(mut branches) => {
                let likeliest = branches.pop().map(|reader| Pair { reader, ..pair });
                let mut conditions = vec![(None, Condition::Violated(Problem::NoBranch))];
                conditions.extend(likeliest.map(|it| (None, Condition::Readable(it))));
                conditions
            }
        };
        for (segment, condition) in conditions.into_iter().rev() {
            let inner = segment.map(|segment| {
                places.push((segment, place));
                places.len() - 1
            });
            stack.push((pair, inner.or(place), condition));
        }
    }
    Ok(found)
}
