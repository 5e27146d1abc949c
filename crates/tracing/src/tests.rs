//! Tests of the log macros, with the formatter and the filter that the broker uses.

use std::io::read_to_string;
use std::sync::Mutex;

use super::*;

/// Returns the lines that `events` logs under `filter`.
fn logged(filter: &str, events: impl FnOnce()) -> String {
    let (reader, writer) = std::io::pipe().unwrap();
    let logger = tracing_subscriber::fmt()
        .with_env_filter(parse_filter(filter).unwrap())
        .with_writer(Mutex::new(writer))
        .with_ansi(false)
        .without_time();
    tracing::subscriber::with_default(logger.finish(), events);
    read_to_string(reader).unwrap()
}

#[test]
fn debug_events_have_the_same_format_as_info_events() {
    let (topic, metadata) = ("a\n\x1b[2J", Some(7));
    macro_rules! events {
        ($log:ident) => {
            || {
                $log!("plain");
                $log!(topic, ?metadata, id = %1, "{} of {topic}", 2);
                $log!(target: "other", topic, ?metadata);
                $log!(%topic, "trailing comma",);
            }
        };
    }
    let expected = logged("info", events!(info)).replace(" INFO", "DEBUG");
    assert_eq!(expected.matches("DEBUG").count(), 4);
    assert_eq!(logged("debug", events!(debug)), expected);
}

#[test]
fn the_filter_selects_events_by_level_module_and_field() {
    for (filter, lines) in [
        ("", 0),
        ("info", 0),
        ("debug", 1),
        ("trace", 2),
        ("info,drave_tracing::tests=debug", 1),
        ("info,drave_raft=trace", 0),
        ("trace,drave_tracing=info", 0),
        ("info,[{group}]=trace", 1),
    ] {
        let mut evaluated = 0;
        let mut next = || {
            evaluated += 1;
            evaluated
        };
        let log = logged(filter, || {
            debug!(group = next(), "first");
            trace!("second {}", next());
        });
        assert_eq!((log.lines().count(), evaluated), (lines, lines), "{filter}");
    }
    assert!(parse_filter("drave=loud").is_err());
}

#[test]
fn the_debug_events_of_dependencies_are_not_compiled() {
    assert_eq!(logged("trace", || tracing::debug!("removed")), "");
}
