//! HTTP consume: pages, cursors and event streams.

mod abandoned;
mod cursors;
mod events;
mod limits;
mod pages;
mod security;

use std::io::Read;

use serde_json::{Value, json};

use super::Http;
use crate::cluster::Cluster;
use crate::cluster::kafka::eventually;

fn start(brokers: u16, flags: &[&str]) -> Cluster {
    super::start(brokers, &[flags, &["--rest-consume-enable=true"]].concat())
}

/// One field of each record.
fn all(records: &Value, field: &str) -> Value {
    let records = records.as_array().unwrap_or_else(|| panic!("{records}"));
    records.iter().map(|it| it[field].clone()).collect()
}

#[derive(Debug, Default)]
struct Event {
    id: String,
    is_error: bool,
    data: Value,
}

impl Http {
    /// Reads `orders`, and retries as a client must.
    fn fetch(&mut self, query: &str) -> (u16, Value) {
        let path = format!("/topics/orders/records?{query}");
        eventually("another status than 503", || {
            Some(self.get(&path)).filter(|it| it.0 != 503)
        })
    }

    /// Returns the values of a page, and the query that continues after it.
    fn page(&mut self, query: &str) -> (Value, String) {
        let (status, body) = self.fetch(query);
        assert_eq!(status, 200, "{body}");
        let cursor = body["cursor"].as_str().unwrap();
        (all(&body["records"], "value"), format!("cursor={cursor}"))
    }

    fn request_events(mut self, query: &str) -> Http {
        let headers = format!("{}Accept: text/event-stream\r\n", self.headers);
        let request = format!("GET /topics/orders/records?{query} HTTP/1.1\r\n{headers}\r\n");
        self.write(&request).unwrap();
        self
    }

    fn subscribe(self, query: &str) -> Http {
        let mut stream = self.request_events(query);
        assert_eq!(stream.head().unwrap(), (200, 0));
        stream
    }

    /// Empty at the end of the stream.
    fn event_text(&mut self) -> String {
        let length = usize::from_str_radix(&self.line().unwrap(), 16).unwrap();
        let mut chunk = vec![0; length + 2];
        self.socket.read_exact(&mut chunk).unwrap();
        String::from_utf8(chunk[..length].to_vec()).unwrap()
    }

    /// Skips heartbeats. Returns `None` at the end of the stream.
    fn event(&mut self) -> Option<Event> {
        let text = eventually("an event", || {
            Some(self.event_text()).filter(|it| it != ":\n")
        });
        let mut event = Event::default();
        for line in text.strip_suffix("\n\n")?.split(['\r', '\n']) {
            match line.split_once(": ").unwrap() {
                ("id", id) => event.id = id.to_owned(),
                ("data", json) => event.data = serde_json::from_str(json).unwrap(),
                ("event", "error") => event.is_error = true,
                (name, _) => assert_eq!(name, "retry"),
            }
        }
        Some(event)
    }

    /// The values of the next event that has records.
    fn streamed(&mut self) -> Value {
        let event = std::iter::from_fn(|| self.event()).find(|it| it.data != json!([]));
        all(&event.unwrap().data, "value")
    }

    #[track_caller]
    fn assert_ends_with(&mut self, code: u32) {
        let event = self.event().unwrap();
        assert!(
            event.is_error && event.data["error_code"] == code,
            "{event:?}"
        );
        assert!(self.event().is_none());
    }
}
