//! Anonymizes a diagnostic bundle: replaces the names of topics, groups, users, clients and hosts.
//!
//! Names are collected from metric labels, JSON fields, log fields and [`KnownNames`]. A name gets
//! the same pseudonym in every file. Addresses and paths are replaced wherever they occur. The
//! values of settings that may contain user-chosen names are omitted.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::LazyLock;

use drave_api::broker::Files;
use regex::{Captures, Regex};

/// Labels and fields that contain names, each with the kind of name.
const NAMED: [(&str, &str); 19] = [
    ("topic", "topic"),
    ("topics", "topic"),
    ("member", "client"),
    ("name", "topic"),
    ("group", "group"),
    ("transactional_id", "transaction"),
    ("user", "user"),
    ("principal", "user"),
    ("claimed", "user"),
    ("client_id", "client"),
    ("client", "host"),
    ("peer", "host"),
    ("host", "host"),
    ("address", "host"),
    ("addresses", "host"),
    ("listen", "host"),
    ("file", "file"),
    ("rack", "rack"),
    ("mirror", "mirror"),
];

/// Settings whose values are numbers or fixed keywords. The values of other settings are omitted.
const PUBLIC: [&str; 4] = [".ms", ".bytes", ".enable", "protocol"];

/// A quoted string, which may contain escaped quotes.
const QUOTED: &str = r#""((?:[^"\\\n]|\\.)+)""#;
static TEXT: LazyLock<Regex> = LazyLock::new(|| regex(QUOTED));
/// `label="value"`, `"label": "value"`, `label={"one", "other"}` and `label=value`.
static FIELD: LazyLock<Regex> = LazyLock::new(|| {
    let labels: Vec<&str> = NAMED.iter().map(|(label, _)| *label).collect();
    let labels = labels.join("|");
    let texts = format!(r#"{QUOTED}|[{{\[]\s*{QUOTED}(?:,\s*{QUOTED})*"#);
    let pattern = format!(
        r#"(?:\b|"|%)({labels})"?\s*[=:]\s*(?:(?<texts>{texts})|(?<word>[^\s",;{{}}\[\]]+))"#
    );
    regex(&pattern)
});
/// A path of 2 or more components, which may name people and projects.
static PATH: LazyLock<Regex> = LazyLock::new(|| regex(r#"([\s="(])\.{0,2}(?:/[^\s"/,:)]+){2,}"#));
/// The error in a log line about a mirror. It can name hosts, topics and groups of the source.
static MIRROR_ERROR: LazyLock<Regex> =
    LazyLock::new(|| regex(r"(?m)^(.*?mirror.*?\b(?:error|verdict)=).*$"));
/// The error or URL in a log line about remote storage. It can name the bucket and its server.
static REMOTE_DETAIL: LazyLock<Regex> = LazyLock::new(|| {
    regex(r"(?m)^(.*?(?:remote|object.store|restor|catalog|bucket).*?\b(?:error|url)=).*$")
});
/// The rest of a log line after `retention.groups`, whose values are lists of groups.
static GROUP_LISTS: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?m)^(.*?\bretention\.groups"?).*$"#));
/// A candidate IP address, which is then parsed as [`IpAddr`].
static ADDRESS: LazyLock<Regex> =
    LazyLock::new(|| regex(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}|\w*:[\w:.]*:[\w:.]*"));
static IPV4: LazyLock<Regex> = LazyLock::new(|| regex(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}"));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// Names that the doctor's checks mention in prose, where no label identifies them.
#[derive(Default)]
pub(super) struct KnownNames {
    /// The names in the brokers' certificates.
    pub(super) hosts: Vec<String>,
    /// The user that the client authenticated as.
    pub(super) user: Option<String>,
    pub(super) mirrors: Vec<String>,
    pub(super) groups: Vec<String>,
    pub(super) clients: Vec<String>,
}

pub(super) fn anonymize(files: &mut Files, known: &KnownNames) {
    for (name, text) in files.iter_mut() {
        if name.ends_with("settings.toml") {
            *text = text.lines().map(|line| setting(line) + "\n").collect();
        } else if name.ends_with("log.txt") {
            *text = MIRROR_ERROR.replace_all(text, "${1}…").into_owned();
            *text = GROUP_LISTS.replace_all(text, "${1} …").into_owned();
            *text = REMOTE_DETAIL.replace_all(text, "${1}…").into_owned();
        }
    }
    let names = names(files, known);
    for text in files.values_mut() {
        let without_paths = PATH.replace_all(text, "${1}PATH");
        *text = without_addresses(&replaced(&without_paths, &names));
    }
}

fn setting(line: &str) -> String {
    let (key, value) = line.split_once(" = ").unwrap_or((line, ""));
    let value = value.trim_matches('"');
    let is_number = value.parse::<f64>().is_ok() || value.parse::<bool>().is_ok();
    if is_number || PUBLIC.iter().any(|end| key.ends_with(end)) {
        line.to_owned()
    } else {
        format!("{key} = \"…\"")
    }
}

/// Maps every name to its pseudonym.
fn names(files: &Files, known: &KnownNames) -> HashMap<String, String> {
    let mut found = BTreeSet::new();
    for captures in files.values().flat_map(|text| FIELD.captures_iter(text)) {
        let kind = NAMED.iter().find(|(label, _)| *label == &captures[1]);
        let Some((_, kind)) = kind else {
            continue;
        };
        let texts = captures.name("texts").into_iter();
        let texts = texts.flat_map(|texts| TEXT.captures_iter(texts.as_str()));
        let texts = texts.filter_map(|text| Some((text.get(1)?, true)));
        for (value, is_quoted) in texts.chain(captures.name("word").map(|word| (word, false))) {
            if let Some(name) = name_in(value.as_str(), is_quoted) {
                // The log also contains the unescaped form.
                found.insert((name.replace("\\\"", "\"").replace("\\\\", "\\"), *kind));
                found.insert((name.to_owned(), *kind));
            }
        }
    }
    for (values, kind) in [
        (known.hosts.as_slice(), "host"),
        (known.user.as_slice(), "user"),
        (known.mirrors.as_slice(), "mirror"),
        (known.groups.as_slice(), "group"),
        (known.clients.as_slice(), "client"),
    ] {
        for name in values.iter().filter_map(|value| name_in(value, true)) {
            // JSON files contain the escaped form.
            found.insert((name.replace('\\', "\\\\").replace('"', "\\\""), kind));
            found.insert((name.to_owned(), kind));
        }
    }
    let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
    let mut names = HashMap::new();
    for (name, kind) in found {
        if names.contains_key(&name) {
            continue;
        }
        let number = numbers.entry(kind).or_default();
        *number += 1;
        names.insert(name, format!("{kind}-{number}"));
    }
    names
}

/// Numbers with fewer digits are not anonymized: they are common and identify nothing.
const NUMBER_DIGITS_MIN: usize = 5;

/// Extracts the name from a field's value, unless the value is a keyword or a plain number.
fn name_in(value: &str, is_quoted: bool) -> Option<&str> {
    let value = value.strip_prefix("User:").unwrap_or(value);
    // In `HOST:PORT`, only the host is replaced.
    let host = value.rsplit_once(':');
    let host = host.filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = host.map_or(value, |(host, _)| host);
    let is_ours = match name.parse::<f64>() {
        Ok(_) => !is_quoted || name.len() < NUMBER_DIGITS_MIN,
        Err(_) => {
            name.parse::<IpAddr>().is_ok() || ["true", "false", "null", "None"].contains(&name)
        }
    };
    (name.chars().count() > 1 && !is_ours).then_some(name)
}

/// Whether the character can be part of an ordinary name.
fn is_part(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '-' | '.' | '/')
}

/// Replaces whole-word names, including the topic in a partition name such as `orders-0`.
fn replaced(text: &str, names: &HashMap<String, String>) -> String {
    // The few names that contain other characters are searched for individually.
    let mut text = Cow::Borrowed(text);
    for (name, other) in names.iter().filter(|(name, _)| !name.chars().all(is_part)) {
        if text.contains(&**name) {
            text = text.replace(&**name, other).into();
        }
    }
    let mut written = String::with_capacity(text.len());
    let mut rest = &*text;
    while !rest.is_empty() {
        let end = rest.find(|it| !is_part(it)).unwrap_or(rest.len());
        let (word, behind) = rest.split_at(end);
        written.push_str(&without_name(word, names));
        let next = behind.find(is_part).unwrap_or(behind.len());
        written.push_str(&behind[..next]);
        rest = &behind[next..];
    }
    written
}

fn without_name<'a>(word: &'a str, names: &HashMap<String, String>) -> Cow<'a, str> {
    let ends = word
        .char_indices()
        .filter(|(_, it)| matches!(it, '-' | '.' | '/'));
    let mut ends: Vec<usize> = ends.map(|(at, _)| at).collect();
    ends.push(word.len());
    for end in ends.into_iter().rev() {
        if let Some(other) = names.get(&word[..end]) {
            return format!("{other}{}", &word[end..]).into();
        }
    }
    word.into()
}

fn without_addresses(text: &str) -> String {
    let replace = |found: &Captures<'_>| {
        // The address may end a sentence, or precede an error reason.
        let address = found[0].trim_end_matches(['.', ':']);
        match address.parse::<IpAddr>() {
            Ok(_) => format!("ADDRESS{}", &found[0][address.len()..]),
            Err(_) => IPV4.replace_all(&found[0], "ADDRESS").into_owned(),
        }
    };
    ADDRESS.replace_all(text, replace).into_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use drave_corpus::growth::thread_cpu_ns;

    use super::*;

    fn anonymized(files: &[(&str, &str)], known: &KnownNames) -> Files {
        let owned = |&(name, text): &(&str, &str)| (name.to_owned(), text.to_owned());
        let mut files: Files = files.iter().map(owned).collect();
        anonymize(&mut files, known);
        files
    }

    #[test]
    fn mirror_errors_do_not_reveal_the_source_cluster() {
        let line = "WARN retrying mirror=\"legacy\" error=kafka.example:9092: can't connect\n";
        let files = anonymized(&[("log.txt", line)], &KnownNames::default());
        assert_eq!(
            files["log.txt"],
            "WARN retrying mirror=\"mirror-1\" error=…\n"
        );
    }

    #[test]
    fn a_name_gets_the_same_pseudonym_everywhere() {
        let metrics = "a{topic=\"orders\",partition=\"0\"} 1\nb{group=\"billing/ü x\"} 2";
        let log = "orders-0 is led, orders_old is not; billing/ü x at kafka-1.example.com:9092 \
                   client=10.1.2.3:55 principal=User:alice user=bob";
        let cluster = "{\"address\": \"kafka-1.example.com:9092\", \"rack\": \"a\"}";
        let settings = "super.users = \"User:carol\"\nretention.ms = \"5\"\nnode_id = \"2\"";
        let files = [
            ("metrics.txt", metrics),
            ("log.txt", log),
            ("cluster.json", cluster),
            ("b/settings.toml", settings),
        ];
        let files = anonymized(&files, &KnownNames::default());
        assert_eq!(
            files["metrics.txt"],
            "a{topic=\"topic-1\",partition=\"0\"} 1\nb{group=\"group-1\"} 2"
        );
        assert_eq!(
            files["log.txt"],
            "topic-1-0 is led, orders_old is not; group-1 at host-1:9092 client=ADDRESS:55 principal=User:user-1 user=user-2"
        );
        assert_eq!(
            files["cluster.json"],
            "{\"address\": \"host-1:9092\", \"rack\": \"a\"}"
        );
        assert_eq!(
            files["b/settings.toml"],
            "super.users = \"…\"\nretention.ms = \"5\"\nnode_id = \"2\"\n"
        );
    }

    #[test]
    fn all_kinds_of_name_are_replaced_and_keywords_are_kept() {
        let log = r#"drave::node: erasing topics={"gone", "lost"} path=/home/carol/data group=17
drave_raft::log: at [fe80::1]:9092 and 2001:db8::2: refused; tcp:10.1.2.3:55; group=say "boo" has left
"a broker behind TLS, for alpha.example, beta.example, logged in as dora""#;
        let metrics = r#"a{topic="4711471",partition="0"} 1
b{group="say \"boo\""} 2"#;
        let known = KnownNames {
            hosts: vec!["alpha.example".to_owned(), "beta.example".to_owned()],
            user: Some("dora".to_owned()),
            ..KnownNames::default()
        };
        let files = anonymized(&[("log.txt", log), ("metrics.txt", metrics)], &known);
        let all = format!("{} {}", files["log.txt"], files["metrics.txt"]);
        for name in [
            "gone", "lost", "carol", "fe80", "db8", "10.1", "4711471", "boo", "alpha", "beta",
            "dora",
        ] {
            assert!(!all.contains(name), "{name}: {all}");
        }
        for ours in [
            "drave::node:",
            "drave_raft::log:",
            "group=17",
            ":9092",
            "partition=\"0\"",
        ] {
            assert!(all.contains(ours), "{ours}: {all}");
        }
    }

    #[test]
    fn a_known_name_is_replaced_in_free_text_and_in_json() {
        let user = r#"corp\"emil""#;
        let text = serde_json::json!({ "found": format!("welcome, {user}") }).to_string();
        let known = KnownNames {
            user: Some(user.to_owned()),
            ..KnownNames::default()
        };
        let files = anonymized(&[("doctor.json", text.as_str())], &known);
        let text = &files["doctor.json"];
        assert!(
            text.contains("welcome, user-") && !text.contains("emil"),
            "{text}"
        );
    }

    #[test]
    fn anonymizing_many_names_takes_bounded_cpu_time() {
        let lines = (0..10_000)
            .map(|at| format!("a{{topic=\"topic-of-{at}\",partition=\"0\"}} 12345678\n"));
        let text: String = lines.collect();
        let mut files = Files::from([("metrics.txt".to_owned(), text.repeat(3))]);
        let began = thread_cpu_ns();
        anonymize(&mut files, &KnownNames::default());
        assert!(!files["metrics.txt"].contains("topic-of-"));
        let took = Duration::from_nanos(thread_cpu_ns() - began);
        assert!(took.as_secs() < 10, "{took:?}");
    }

    #[test]
    fn the_groups_of_a_topic_config_are_omitted() {
        for line in [
            r#"created a topic configs={"retention.groups": "billing,audit"}"#,
            r#"changed a config config="retention.groups" from="billing" to="audit""#,
        ] {
            let masked = GROUP_LISTS.replace_all(line, "${1}");
            assert!(masked.ends_with("retention.groups\""), "{masked}");
        }
    }
}
