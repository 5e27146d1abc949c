//! Formats a count with its singular or plural noun.

/// A number with its noun: `1 topic`, `2 topics`.
pub fn count(number: usize, of: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {of}{plural}")
}
