//! Fuzz tests: arbitrary URL parameters are parsed or rejected, and never cause a panic.

use axum::extract::Query;
use axum::http::Uri;
use drave_client::Record;
use drave_corpus::fuzz;

use super::cursor::Cursor;
use super::expression::Expression;
use super::records::SearchParams;

const CASES: u64 = 20_000;

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[test]
fn arbitrary_search_parameters_cause_no_panic() {
    let good = texts(&[
        "/api/v1/topics/orders/records?from=newest&count=50&key=a%20b&value=%F0%9F%98%80",
        "/api/v1/topics/a.b/records?next=up,0.17.40,2.0.5&expression=value.total%3E1",
        "/api/v1/topics/a.b/records?next=down.800,0.17.40&header=x+y",
    ]);
    fuzz("searches", &good, CASES, |bytes| {
        let Ok(uri) = Uri::try_from(bytes) else {
            return;
        };
        if let Ok(Query(wanted)) = Query::<SearchParams>::try_from_uri(&uri) {
            let cursor = wanted.next.as_deref().and_then(Cursor::parse);
            if let Some(cursor) = cursor {
                assert!(cursor.left() >= 0);
                assert_eq!(Cursor::parse(&cursor.text()), Some(cursor));
            }
        }
    });
}

#[test]
fn arbitrary_expressions_cause_no_panic() {
    let good = texts(&[
        "value.total > 100 && key.startsWith(\"eu-\")",
        "value.items.exists(item, item.name == 'cup') || headers[\"trace\"].contains(\"b\")",
        "has(value.note) ? partition % 2 == 0 : timestamp - offset * 3 >= 12u",
        "value.items.filter(it, it.price / 2.5 < -1.0).size() == [1, 2][0]",
    ]);
    let record = Record {
        offset: 12,
        timestamp: 1_000,
        key: Some("eu-7".into()),
        value: Some(r#"{"total":120,"items":[{"name":"cup","price":2.5}]}"#.into()),
        headers: vec![("trace".to_owned(), Some("abc".into()))],
    };
    // Fewer cases, because parsing takes about as long as a request.
    fuzz("expressions", &good, CASES / 20, |bytes| {
        if let Ok(expression) = Expression::parse(&String::from_utf8_lossy(bytes)) {
            let contents = (record.key.as_ref(), record.value.as_ref());
            expression.passes(&record, 3, contents).ok();
        }
    });
}
