//! What common clients of server-sent events need.

use serde_json::{Value, json};

use super::{all, start};
use crate::recover::write;
use crate::rest::Http;

/// The values and the id of each event.
fn parse(text: &str) -> Vec<(Value, String)> {
    let fields = |name| text.lines().filter_map(move |it| it.strip_prefix(name));
    let values = fields("data: ").map(|it| all(&serde_json::from_str(it).unwrap(), "value"));
    values.zip(fields("id: ").map(str::to_owned)).collect()
}

#[test]
fn a_stream_names_its_charset_and_escapes_unicode_line_breaks() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 1, &[]);
    let text = "Grüße ✅ \u{85}\u{2028}\u{2029}";
    write(&cluster.kafka(), "orders", 0, text);
    write(&cluster.kafka(), "orders", 0, &format!("[\"{text}\"]"));
    let mut stream = Http::to(&cluster, 1).request_events("");
    let (head, expected) = (
        stream.head_lines(),
        "content-type: text/event-stream; charset=utf-8",
    );
    assert!(head.iter().any(|it| it == expected), "{head:?}");
    let sent = stream.event_text();
    assert!(!sent.contains(['\u{85}', '\u{2028}', '\u{2029}']), "{sent}");
    assert_eq!(parse(&sent)[0].0, json!([text, [text]]));
}

#[test]
fn a_backlog_has_short_lines_and_resumes_after_each_event() {
    let cluster = start(1, &[]);
    cluster.kafka().create("orders", 3, &[]);
    let record = |it| json!({ "partition": it % 3, "key": "k".repeat(200), "value": it });
    let records = Vec::from_iter((0..600).map(record));
    Http::to(&cluster, 1).written("orders", "json", &json!({ "records": records }));
    let values = |query: &str| {
        let text = Http::to(&cluster, 1).subscribe(query).event_text();
        assert!(text.lines().all(|it| it.len() < 33 << 10));
        parse(&text)
    };
    let sorted = |events: &[(Value, String)]| {
        let values = events.iter().flat_map(|it| it.0.as_array().unwrap());
        let mut values = Vec::from_iter(values.map(|it| it.as_i64().unwrap()));
        values.sort_unstable();
        values
    };
    let events = values("");
    assert_eq!(sorted(&events), Vec::from_iter(0..600));
    for (index, (_, id)) in events.iter().enumerate() {
        // event-source-polyfill appends the parameter to its first URL.
        let resumed = values(&format!("cursor={}&lastEventId={id}", events[0].1));
        assert_eq!(sorted(&resumed), sorted(&events[index + 1..]));
    }
}
