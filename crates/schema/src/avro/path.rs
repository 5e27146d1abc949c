//! Field paths in messages, such as `/lines[]/price` in a schema and `/lines[2]/price` in a record.
//!
//! Names and paths are shortened, so that the size of a message does not depend on the input.

use std::borrow::Cow;

use crate::Error;
use crate::json::Json;

const NAME_CHARS_MAX: usize = 120;
pub(super) const SEGMENTS_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Segment<'a> {
    /// A record's field, or a key in a map.
    Field(&'a str),
    /// One item of an array.
    Index(usize),
    /// All items of an array.
    Items,
    /// All values of a map.
    Values,
}

pub(super) fn shorten(name: &str) -> Cow<'_, str> {
    match name.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]).into(),
        None => name.into(),
    }
}

/// A short description of a value for an error message.
pub(super) fn describe(json: &Json) -> String {
    match json {
        Json::Null | Json::Bool(_) => json.to_string(),
        Json::Number(literal) => shorten(literal).into_owned(),
        Json::String(text) => format!("{:?}", shorten(text)),
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
    }
}

/// Writes a path whose segments are given from the innermost to the outermost.
pub(super) fn render(outwards: &[Segment]) -> String {
    let shown = &outwards[..outwards.len().min(SEGMENTS_MAX)];
    let mut path = String::new();
    if shown.len() < outwards.len() {
        path.push_str("/…");
    }
    for segment in shown.iter().rev() {
        path.push_str(&match segment {
            Segment::Field(name) => format!("/{}", shorten(name)),
            Segment::Index(index) => format!("[{index}]"),
            Segment::Items => "[]".to_owned(),
            Segment::Values => "{}".to_owned(),
        });
    }
    if !path.starts_with('/') {
        path.insert(0, '/');
    }
    path
}

/// An error that collects its path while it is returned from a recursion.
pub(super) struct Failure<'a> {
    pub(super) error: Error,
    pub(super) outwards: Vec<Segment<'a>>,
}

impl<'a> Failure<'a> {
    pub(super) fn within(mut self, segment: Segment<'a>) -> Failure<'a> {
        self.outwards.push(segment);
        self
    }
}

pub(super) fn invalid<'a>(problem: impl Into<String>) -> Failure<'a> {
    Error::Invalid(problem.into()).into()
}

impl From<Error> for Failure<'_> {
    fn from(error: Error) -> Self {
        Failure {
            error,
            outwards: Vec::new(),
        }
    }
}

impl From<Failure<'_>> for Error {
    fn from(failure: Failure) -> Error {
        if failure.outwards.is_empty() {
            return failure.error;
        }
        prefixed(&render(&failure.outwards), failure.error)
    }
}

/// Puts the place of an error before its text.
pub(super) fn prefixed(place: &str, error: Error) -> Error {
    match error {
        Error::Invalid(problem) => Error::Invalid(format!("{place}: {problem}")),
        Error::Limit(problem) => Error::Limit(format!("{place}: {problem}")),
    }
}
