//! What files, variables and flags make of the settings.

use clap::{Args, FromArgMatches};

use super::*;

pub(super) fn load(file: Option<&str>, flags: &[&str]) -> Result<Config, ConfigError> {
    load_bytes(file.map(str::as_bytes), flags)
}

fn load_bytes(file: Option<&[u8]>, flags: &[&str]) -> Result<Config, ConfigError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    if let Some(text) = file {
        std::fs::write(&path, text).unwrap();
    }
    let command = Overrides::augment_args(clap::Command::new("server"));
    let matches = command.get_matches_from([&["server"], flags].concat());
    let overrides = Overrides::from_arg_matches(&matches).unwrap();
    Config::load(file.map(|_| path.as_path()), &overrides)
}

#[test]
fn a_flag_beats_the_file_and_the_file_beats_the_default() {
    let file = "node_id = 2\nnum.partitions = 3\nauto_create_topics_enable = false";
    let config = load(Some(file), &["--num-partitions", "5"]).unwrap();
    assert_eq!((config.node_id, config.num_partitions), (2, 5));
    assert!(!config.auto_create_topics_enable);
    assert_eq!(config.message_max_bytes, 1_048_588);
}

#[test]
fn a_file_is_read_in_every_encoding_that_tells_itself() {
    let text = "# für uns\r\nrack = \"küche\"\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
    let marked = [&b"\xff\xfe"[..], &utf16.collect::<Vec<u8>>()].concat();
    for file in [text.as_bytes(), &marked] {
        let config = load_bytes(Some(file), &[]).unwrap();
        assert_eq!(config.rack.as_deref(), Some("küche"));
    }
    let legacy = b"node_id = 1\nrack = \"k\xfcche\"\n";
    let error = load_bytes(Some(legacy), &[]).unwrap_err().to_string();
    assert!(
        error.contains("line 2 is not UTF-8: save the file in that encoding"),
        "{error}"
    );
}

#[test]
fn every_default_reads_back_as_itself() {
    for setting in SETTINGS {
        let mut config = Config::default();
        let text = setting.value(&config);
        if !(text.is_empty() && setting.key == "peers") {
            setting.set(&mut config, &text).unwrap();
        }
        assert_eq!(config, Config::default(), "{}", setting.key);
    }
    Config::default().validate().unwrap();
}

#[test]
fn an_unknown_key_is_refused_by_name_in_one_line() {
    let error = load(Some("node_id = 1\nnum.partition = 3\n"), &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("unknown key `num.partition`"), "{error}");
    assert!(error.contains("did you mean `num.partitions`?"), "{error}");
    assert_eq!(error.lines().count(), 1);
    let error = load(Some("log.retention.huors = 1\n"), &[]).unwrap_err();
    assert!(
        error.to_string().contains("`log.retention.hours`?"),
        "{error}"
    );
}

#[test]
fn a_malformed_file_is_refused_with_its_line() {
    let error = load(Some("node_id = 1\nlisten = = 3\n"), &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("line 2"), "{error}");
    assert_eq!(error.lines().count(), 1, "{error}");
}

#[test]
fn a_bad_value_names_where_it_came_from() {
    let error = load(None, &["--listen", "localhost"])
        .unwrap_err()
        .to_string();
    assert_eq!(
        error,
        "--listen: `localhost` is no value of listen: HOST:PORT is expected"
    );
}

#[test]
fn every_listener_is_on_loopback_by_default() {
    let config = Config::default();
    for address in [config.listen, config.peer_listen, config.http_listen] {
        assert!(address.ip().unwrap().is_loopback());
    }
    let error = load(None, &["--listen", "0.0.0.0:9092"])
        .unwrap_err()
        .to_string();
    assert!(error.contains("advertise must be set"), "{error}");
}

#[test]
fn without_peers_a_broker_is_alone() {
    let config = load(None, &["--node-id", "7"]).unwrap();
    assert_eq!(config.brokers(), vec![(7, loopback(9093))]);
}
