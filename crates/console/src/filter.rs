//! The filter of a record search.

use std::sync::Mutex;

use drave_client::Record;
use drave_storage::Unpoisoned;
use memchr::memmem::Finder;
use serde::Serialize;

use super::expression::Expression;
use super::record_view::{Contents, RecordView};
use super::schemas::Schemas;
use crate::limits::CONSOLE_SHOWN_BYTES_MAX;

/// Substrings that a record's key, value and headers must contain, and an expression that the
/// record must match. Both see a key or value that has a schema as the JSON that is displayed.
pub(crate) struct Filter {
    topic: String,
    key: Option<Finder<'static>>,
    value: Option<Finder<'static>>,
    header: Option<Finder<'static>>,
    expression: Option<Expression>,
    schemas: Schemas,
    unread: Mutex<Unread>,
}

/// Records for which the filter could not be evaluated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Unread {
    pub(crate) count: usize,
    /// The error for the first record that the filter could not evaluate.
    because: String,
}

impl Filter {
    /// An empty substring or expression matches every record.
    pub(crate) fn of(
        topic: &str,
        [key, value, header]: [&str; 3],
        expression: &str,
        schemas: Schemas,
    ) -> Result<Filter, String> {
        let expression = (!expression.trim().is_empty()).then(|| Expression::parse(expression));
        let find = |text: &str| {
            let finder = Finder::new(text.as_bytes()).into_owned();
            (!text.is_empty()).then_some(finder)
        };
        Ok(Filter {
            topic: topic.to_owned(),
            key: find(key),
            value: find(value),
            header: find(header),
            expression: expression.transpose()?,
            schemas,
            unread: Mutex::default(),
        })
    }

    /// Returns the record for display if it matches. May block.
    pub(crate) fn show(&self, partition: i32, record: &Record) -> Option<RecordView> {
        if !self.has_header(record) {
            return None;
        }
        let read = Contents::of(&self.topic, record, &self.schemas);
        let matches = self.matches(partition, record, &read);
        let matches = matches.unwrap_or_else(|because| {
            let mut unread = self.unread.lock().unpoisoned();
            if unread.count == 0 {
                let offset = record.offset;
                unread.because = format!("partition {partition}, offset {offset}: {because}");
            }
            unread.count += 1;
            false
        });
        matches.then(|| RecordView::new(partition, record, &read, CONSOLE_SHOWN_BYTES_MAX))
    }

    pub(crate) fn unread(&self) -> Unread {
        self.unread.lock().unpoisoned().clone()
    }

    /// Fails if the result depends on a key or value that cannot be decoded, or if the expression
    /// cannot be evaluated.
    fn matches(
        &self,
        partition: i32,
        record: &Record,
        read: &Contents<'_>,
    ) -> Result<bool, String> {
        let texts = [
            ("key", &self.key, read.key()),
            ("value", &self.value, read.value()),
        ];
        for (name, wanted, shown) in texts {
            if let Some(wanted) = wanted
                && shown.is_none_or(|it| wanted.find(it).is_none())
            {
                let problem = read.problem(|variable| variable == name);
                return problem.map_or(Ok(false), |it| Err(it.to_owned()));
            }
        }
        let Some(expression) = &self.expression else {
            return Ok(true);
        };
        match read.problem(|variable| expression.names(variable)) {
            Some(problem) => Err(problem.to_owned()),
            None => expression.passes(record, partition, (read.key(), read.value())),
        }
    }

    fn has_header(&self, record: &Record) -> bool {
        let in_header = |it: &Finder<'_>| {
            let mut headers = record.headers.iter();
            headers.any(|(name, value)| {
                let value = value.as_deref().unwrap_or_default();
                it.find(name.as_bytes()).is_some() || it.find(value).is_some()
            })
        };
        self.header.as_ref().is_none_or(in_header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_matches_if_each_field_contains_its_substring() {
        let record = Record {
            offset: 1,
            timestamp: 0,
            key: None,
            value: Some("an order".into()),
            headers: vec![("trace".to_owned(), Some("abc".into()))],
        };
        let passes = |key: &str, value: &str, header: &str| {
            let filter = Filter::of("t", [key, value, header], "", Schemas::default()).unwrap();
            filter.show(0, &record).is_some()
        };
        assert!(passes("", "", "") && passes("", "order", "bc") && passes("", "", "race"));
        assert!(!passes("a", "", "") && !passes("", "Order", "") && !passes("", "order", "x"));
        let fits = |expression| {
            let filter =
                Filter::of("t", ["", "order", ""], expression, Schemas::default()).unwrap();
            filter.show(0, &record).is_some()
        };
        assert!(fits(" ") && fits("offset == 1") && !fits("offset == 2"));
    }
}
