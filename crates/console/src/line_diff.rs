//! Compares two texts line by line, and lists the changes with their context.

use std::time::{Duration, Instant};

use serde::Serialize;
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};

/// Time limit of the search for a minimal diff. After it, the lines that are left count as
/// replaced. That result is still correct.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);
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

impl From<ChangeTag> for Change {
    fn from(tag: ChangeTag) -> Change {
        match tag {
            ChangeTag::Equal => Change::Same,
            ChangeTag::Delete => Change::Removed,
            ChangeTag::Insert => Change::Added,
        }
    }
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
    diff_until(old, new, Instant::now() + SEARCH_TIME_MAX)
}

fn diff_until<'a>(old: &'a str, new: &'a str, deadline: Instant) -> Diff<'a> {
    let old = Vec::from_iter(old.lines());
    let new = Vec::from_iter(new.lines());
    let operations = capture_diff_slices_deadline(Algorithm::RawMyers, &old, &new, Some(deadline));
    let minimal = Instant::now() < deadline;
    let mut lines: Vec<Line<'a>> = group_diff_ops(operations, CONTEXT_LINES)
        .iter()
        .flatten()
        .flat_map(|operation| operation.iter_changes(&old, &new))
        .take(LINES_MAX + 1)
        .map(|change| Line {
            change: change.tag().into(),
            old: change.old_index().map(|index| index + 1),
            new: change.new_index().map(|index| index + 1),
            text: change.value(),
        })
        .collect();
    let cut = lines.len() > LINES_MAX;
    lines.truncate(LINES_MAX);
    Diff {
        lines,
        minimal,
        cut,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_line_is_listed_as_removed_and_added() {
        let found = diff("a\nb\nc", "a\nx\nc");
        let lines = found
            .lines
            .iter()
            .map(|it| (it.change, it.old, it.new, it.text));
        let expected = [
            (Change::Same, Some(1), Some(1), "a"),
            (Change::Removed, Some(2), None, "b"),
            (Change::Added, None, Some(2), "x"),
            (Change::Same, Some(3), Some(3), "c"),
        ];
        assert_eq!(Vec::from_iter(lines), expected);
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
        let found = diff_until(&old, &new, Instant::now() + Duration::from_secs(600));
        let texts = Vec::from_iter(found.lines.iter().map(|it| it.text));
        assert_eq!(texts.join(" "), "6 7 8 9 10 11 12 99997 99998 99999 end");
        let (removed, added) = (&found.lines[3], &found.lines[10]);
        assert_eq!((removed.old, removed.new), (Some(10), None));
        assert_eq!((added.old, added.new), (None, Some(100_000)));
        assert!(found.minimal && !found.cut);
    }

    #[test]
    fn long_texts_get_a_coarse_and_truncated_diff_after_the_deadline() {
        let old = numbers(1);
        let new = numbers(7);
        let found = diff_until(&old, &new, Instant::now());
        assert!(!found.minimal && found.cut && found.lines.len() == LINES_MAX);
    }
}
