//! Builds and evaluates character classes in the syntax of the `regex` crate.

use std::sync::LazyLock;

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::syntax::InvalidPattern::TooLarge;
use super::syntax::Result;

pub(super) fn code_point(character: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(character))
}

pub(super) fn negate_if(is_negated: bool, class: &str) -> String {
    format!("[{}{class}]", if is_negated { "^" } else { "" })
}

pub(super) fn span(low: char, high: char) -> String {
    format!("{}-{}", code_point(low), code_point(high))
}

pub(super) fn characters_of(class: &str) -> Result<ClassUnicode> {
    let parsed = regex_syntax::parse(class).map_err(|_| TooLarge)?;
    Ok(match parsed.into_kind() {
        HirKind::Class(Class::Unicode(characters)) => characters,
        HirKind::Literal(it) => ClassUnicode::new(
            String::from_utf8_lossy(&it.0)
                .chars()
                .map(|it| ClassUnicodeRange::new(it, it)),
        ),
        _ => ClassUnicode::empty(),
    })
}

/// Adds the other cases of each letter to a class. A flag cannot apply to only a part of a class.
pub(super) fn fold_case(class: &str) -> Result<String> {
    static CASED: LazyLock<Result<ClassUnicode>> = LazyLock::new(|| characters_of(r"\p{Cased}"));
    // Folding visits each code point, so it gets only those that have a case.
    let (original, mut added) = (characters_of(class)?, CASED.clone()?);
    added.intersect(&original);
    added.case_fold_simple();
    added.difference(&original);
    let added: String = added.iter().map(|it| span(it.start(), it.end())).collect();
    Ok(format!("[{class}{added}]"))
}
