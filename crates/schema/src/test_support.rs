//! Shortcuts for the tests of all schema languages.

use crate::{Error, Import, Incompatibility};

pub(crate) fn import(name: &str, text: &(impl ToString + ?Sized)) -> Import {
    let (name, text) = (name.to_owned(), text.to_string());
    Import { name, text }
}

/// The kind and the path of each incompatibility.
#[track_caller]
pub(crate) fn summarize(found: Result<Vec<Incompatibility>, Error>) -> Vec<String> {
    let found = found.expect("a comparison within the limits").into_iter();
    found.map(|it| format!("{} {}", it.kind, it.path)).collect()
}

#[track_caller]
pub(crate) fn assert_limited<T>(result: Result<T, Error>) {
    let error = result.err();
    assert!(matches!(error, Some(Error::Limit(_))), "{error:?}");
}
