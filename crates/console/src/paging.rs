//! Filters, sorts and paginates lists, so that the browser receives only the rows that it displays.

use std::ops::Range;

use serde::Deserialize;
use serde_json::{Map, Value};

/// The default and maximum number of rows per page.
const PAGE: usize = 100;
const PAGE_MAX: usize = 1_000;

/// The filter, sort order and page of a list request.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Page {
    /// A case-insensitive substring of the name.
    contains: String,
    sort: String,
    descending: bool,
    /// Zero-based page number.
    page: usize,
    per_page: Option<usize>,
}

impl Page {
    /// Returns the response with one page of the rows in its field `list`, filtered by their field
    /// `name`. Adds `all`, the total number of rows, and `found`, the number of matches.
    pub(crate) fn of(&self, response: &Value, list: &str, name: &str) -> Value {
        self.cut(response, list, &[name], PAGE)
    }

    /// Like `of`, but a row matches if any of the fields in `names` matches.
    pub(crate) fn searching(&self, response: &Value, list: &str, names: &[&str]) -> Value {
        self.cut(response, list, names, PAGE)
    }

    /// Like `of`, but returns all matching rows, as a command does, unless `per_page` is given.
    pub(crate) fn or_all_of(&self, response: &Value, list: &str, name: &str) -> Value {
        self.cut(response, list, &[name], usize::MAX)
    }

    /// Returns one page of a sorted list of names, and the number of matches. Names need much less
    /// memory than rows.
    pub(crate) fn of_sorted<'a>(&self, names: &'a [Value]) -> (Vec<&'a Value>, usize) {
        let wanted = self.contains.to_lowercase();
        let fits = |name: &&Value| wanted.is_empty() || text(name).contains(&wanted);
        let mut found: Vec<&Value> = names.iter().filter(fits).collect();
        if self.descending {
            found.reverse();
        }
        (found[self.range(found.len())].to_vec(), found.len())
    }

    /// The indexes of this page in a list of `length` rows.
    pub(crate) fn range(&self, length: usize) -> Range<usize> {
        let size = self.per_page.map_or(PAGE, |size| size.clamp(1, PAGE_MAX));
        let start = self.page.saturating_mul(size).min(length);
        start..length.min(start + size)
    }

    fn cut(&self, response: &Value, list: &str, names: &[&str], size: usize) -> Value {
        let all = response[list].as_array().map_or(&[][..], Vec::as_slice);
        let wanted = self.contains.to_lowercase();
        let fits = |line: &&Value| {
            wanted.is_empty() || names.iter().any(|it| text(&line[*it]).contains(&wanted))
        };
        let mut lines: Vec<&Value> = all.iter().filter(fits).collect();
        if !self.sort.is_empty() {
            lines.sort_by_cached_key(|line| Key::of(&line[&self.sort]));
        }
        if self.descending {
            lines.reverse();
        }
        let size = self.per_page.map_or(size, |size| size.clamp(1, PAGE_MAX));
        let shown = lines.iter().skip(self.page.saturating_mul(size)).take(size);
        let others = response.as_object().into_iter().flatten();
        let others = others.filter(|(field, _)| *field != list);
        let mut cut: Map<String, Value> =
            (others.map(|(field, it)| (field.clone(), it.clone()))).collect();
        cut.insert("all".to_owned(), all.len().into());
        cut.insert("found".to_owned(), lines.len().into());
        cut.insert(list.to_owned(), shown.copied().cloned().collect());
        cut.into()
    }
}

/// The rows of a page that [`Page::of`] has returned, for figures that are too expensive to compute
/// for a whole list.
pub(crate) fn rows_of<'a>(page: &'a mut Value, list: &str) -> &'a mut [Value] {
    let rows = page[list].as_array_mut();
    rows.map(Vec::as_mut_slice).unwrap_or_default()
}

/// Converts a value to lowercase text.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.to_lowercase(),
        value => value.to_string(),
    }
}

/// A sort key. Unknown values sort first, then numbers, then text.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Unknown,
    /// A number, in thousandths.
    Number(i128),
    Text(String),
}

impl Key {
    fn of(value: &Value) -> Key {
        let whole = |number: i128| Key::Number(number * 1_000);
        match value {
            Value::String(_) => Key::Text(text(value)),
            Value::Bool(is) => whole(i128::from(*is)),
            Value::Array(all) => whole(all.len() as i128),
            Value::Number(number) => match (number.as_i128(), number.as_f64()) {
                (Some(number), _) => whole(number),
                (None, real) => Key::Number((real.unwrap_or(0.0) * 1_000.0) as i128),
            },
            Value::Null | Value::Object(_) => Key::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_list_of_names_is_filtered_and_paginated() {
        let names = Vec::from_iter((0..100_000).map(|at| Value::from(format!("Name{at:05}"))));
        let params = json!({ "contains": "nAME99", "page": 9, "descending": true });
        let page: Page = serde_json::from_value(params).unwrap();
        let (shown, found) = page.of_sorted(&names);
        assert_eq!((shown.len(), found), (100, 1_000));
        assert_eq!(shown[99].as_str(), Some("Name99000"));
        assert_eq!(page.of_sorted(&names[..10]).0.len(), 0);
    }

    #[test]
    fn a_page_is_a_slice_of_the_matching_rows() {
        let lines = [
            ("b", json!(9.5)),
            ("A1", json!(9)),
            ("a2", json!(100)),
            ("c", Value::Null),
        ];
        let lines = lines.map(|(name, size)| json!({ "name": name, "size": size }));
        let response = json!({ "of": "x", "lines": lines });
        let shown = |params: Value| {
            let page: Page = serde_json::from_value(params).unwrap();
            let cut = page.of(&response, "lines", "name");
            assert_eq!((&cut["all"], &cut["of"]), (&json!(4), &json!("x")));
            let lines = cut["lines"].as_array().unwrap().iter();
            let names: Vec<&str> = lines.map(|it| it["name"].as_str().unwrap()).collect();
            format!("{}: {}", cut["found"], names.join(" "))
        };
        assert_eq!(shown(json!({})), "4: b A1 a2 c");
        assert_eq!(shown(json!({ "sort": "size" })), "4: c A1 b a2");
        let largest = json!({ "contains": "A", "sort": "size", "descending": true });
        assert_eq!(shown(largest), "2: a2 A1");
        let second = json!({ "sort": "name", "page": 1, "per_page": 3 });
        assert_eq!(shown(second), "4: c");
        let beyond = json!({ "sort": "nothing", "page": usize::MAX, "per_page": 0 });
        assert_eq!(shown(beyond), "4: ");
    }
}
