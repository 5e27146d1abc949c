//! Compares two texts line by line, with Myers' algorithm and a limit on its work.
//!
//! Beyond the limit, everything between the first and the last difference counts as replaced. That
//! result is still correct, but not minimal.

use std::iter::repeat_n;

use serde::Serialize;

/// Maximum edit distance for a minimal diff. Memory use is quadratic in this value.
const EDITS_MAX: usize = 1_000;
/// Maximum bytes compared in the search for a minimal diff.
const WORK_MAX: usize = 256 << 20;
/// The fixed cost of comparing two lines, in the same unit.
const WORK_PER_LINE: usize = 16;
/// The number of unchanged lines before and after a change.
const CONTEXT_LINES: usize = 3;
/// Maximum number of lines in a result.
const LINES_MAX: usize = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    Same,
    Removed,
    Added,
}

/// A line, with its line number in each text that contains it. Numbers start at 1.
#[derive(Debug, Serialize)]
struct Line<'a> {
    change: Change,
    old: Option<usize>,
    new: Option<usize>,
    text: &'a str,
}

/// The changed lines and their context.
#[derive(Debug, Serialize)]
pub(crate) struct Diff<'a> {
    lines: Vec<Line<'a>>,
    /// False if unchanged lines may be listed as removed and added.
    minimal: bool,
    /// Whether lines beyond [`LINES_MAX`] were omitted.
    cut: bool,
}

/// Returns the changes that turn `old` into `new`.
pub(crate) fn diff<'a>(old: &'a str, new: &'a str) -> Diff<'a> {
    let (old, new) = (Vec::from_iter(old.lines()), Vec::from_iter(new.lines()));
    let (changes, minimal) = changes(&old, &new);
    let mut lines = Vec::new();
    let (mut old_count, mut new_count) = (0, 0);
    for (at, &change) in changes.iter().enumerate() {
        old_count += usize::from(change != Change::Added);
        new_count += usize::from(change != Change::Removed);
        let near = at.saturating_sub(CONTEXT_LINES)..changes.len().min(at + CONTEXT_LINES + 1);
        if changes[near].iter().all(|it| *it == Change::Same) {
            continue;
        }
        lines.push(Line {
            change,
            old: (change != Change::Added).then_some(old_count),
            new: (change != Change::Removed).then_some(new_count),
            text: match change {
                Change::Removed => old[old_count - 1],
                Change::Same | Change::Added => new[new_count - 1],
            },
        });
        if lines.len() > LINES_MAX {
            break;
        }
    }
    let cut = lines.len() > LINES_MAX;
    lines.truncate(LINES_MAX);
    Diff {
        lines,
        minimal,
        cut,
    }
}

/// Returns a change for every line, and whether the result is minimal.
fn changes(old: &[&str], new: &[&str]) -> (Vec<Change>, bool) {
    let prefix = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let (old, new) = (&old[prefix..], &new[prefix..]);
    let from_end = old.iter().rev().zip(new.iter().rev());
    let suffix = from_end.take_while(|(a, b)| a == b).count();
    let (old, new) = (&old[..old.len() - suffix], &new[..new.len() - suffix]);

    let shortest = shortest_path(old, new);
    let is_minimal = shortest.is_some() || old.is_empty() || new.is_empty();
    let mut changes = vec![Change::Same; prefix];
    match shortest {
        Some(path) => changes.extend(path),
        None => {
            changes.extend(repeat_n(Change::Removed, old.len()));
            changes.extend(repeat_n(Change::Added, new.len()));
        }
    }
    changes.extend(repeat_n(Change::Same, suffix));
    (changes, is_minimal)
}

/// Returns `None` if the search reaches a limit.
fn shortest_path(old: &[&str], new: &[&str]) -> Option<Vec<Change>> {
    // `rounds[edits][removals]` is the furthest position in `old` that these edits reach.
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    let mut work_left = WORK_MAX;
    for edits in 0..=EDITS_MAX {
        let mut round = Vec::with_capacity(edits + 1);
        for removals in 0..=edits {
            let mut x = rounds.last().map_or(0, |it| last_edit(it, removals).1);
            let mut y = x + edits - 2 * removals;
            while x < old.len() && y < new.len() {
                work_left = work_left.checked_sub(WORK_PER_LINE + old[x].len())?;
                if old[x] != new[y] {
                    break;
                }
                x += 1;
                y += 1;
            }
            if x >= old.len() && y >= new.len() {
                return Some(trace_back(&rounds, removals, x));
            }
            round.push(x);
        }
        rounds.push(round);
    }
    None
}

/// Returns the edit that best extends the previous round, and the position in `old` after it.
fn last_edit(previous: &[usize], removals: usize) -> (Change, usize) {
    if removals == 0 || (removals < previous.len() && previous[removals - 1] < previous[removals]) {
        (Change::Added, previous[removals])
    } else {
        (Change::Removed, previous[removals - 1] + 1)
    }
}

fn trace_back(rounds: &[Vec<usize>], mut removals: usize, mut x: usize) -> Vec<Change> {
    let mut path = Vec::new();
    for previous in rounds.iter().rev() {
        let (change, start) = last_edit(previous, removals);
        path.extend(repeat_n(Change::Same, x - start));
        path.push(change);
        removals -= usize::from(change == Change::Removed);
        x = previous[removals];
    }
    path.extend(repeat_n(Change::Same, x));
    path.reverse();
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn common_length(old: &[&str], new: &[&str]) -> usize {
        match (old, new) {
            ([a, old @ ..], [b, new @ ..]) if a == b => 1 + common_length(old, new),
            ([_, a @ ..], [_, b @ ..]) => common_length(a, new).max(common_length(old, b)),
            _ => 0,
        }
    }

    #[test]
    fn every_pair_of_short_texts_gets_a_correct_and_minimal_diff() {
        let text = |bits: usize| -> Vec<&'static str> {
            let lines = (0..bits.ilog2()).map(|at| ["a", "b"][(bits >> at) & 1]);
            lines.collect()
        };
        for pair in 0..63 * 63 {
            let (old, new) = (text(1 + pair / 63), text(1 + pair % 63));
            let (changes, is_minimal) = changes(&old, &new);
            let kept = |lines: &[&str], absent: Change| -> Vec<String> {
                let own = Vec::from_iter(changes.iter().filter(|it| **it != absent));
                assert_eq!(own.len(), lines.len());
                let same = lines.iter().zip(own).filter(|it| *it.1 == Change::Same);
                same.map(|it| (*it.0).to_owned()).collect()
            };
            let common = kept(&old, Change::Added);
            assert_eq!(common, kept(&new, Change::Removed));
            assert!(is_minimal && common.len() == common_length(&old, &new));
        }
    }

    fn numbers(step: usize) -> String {
        (0..100_000)
            .map(|it| (it * step).to_string() + "\n")
            .collect()
    }

    #[test]
    fn distant_changes_in_a_long_text_are_shown_with_their_context() {
        let old = numbers(1);
        assert!(diff(&old, &old).lines.is_empty());
        let new = old.replace("\n9\n", "\n") + "end";
        let found = diff(&old, &new);
        let texts = Vec::from_iter(found.lines.iter().map(|it| it.text));
        assert_eq!(texts.join(" "), "6 7 8 9 10 11 12 99997 99998 99999 end");
        let (removed, added) = (&found.lines[3], &found.lines[10]);
        assert_eq!((removed.old, removed.new), (Some(10), None));
        assert_eq!((added.old, added.new), (None, Some(100_000)));
        assert!(found.minimal && !found.cut);
    }

    #[test]
    fn unrelated_long_texts_get_a_coarse_and_truncated_diff() {
        let (old, new) = (numbers(1), numbers(7));
        let found = diff(&old, &new);
        assert!(!found.minimal && found.cut && found.lines.len() == LINES_MAX);
    }
}
