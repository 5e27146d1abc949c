//! Runs the published configurations in `published.toml`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::find;
use super::tests::{Setup, assert_messages};

#[derive(Deserialize)]
struct Cases {
    case: Vec<Case>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    source: String,
    /// `NAME=VALUE` on each line. A case with variables runs in a container.
    variables: String,
    properties: String,
    volumes: Vec<String>,
    /// Files in /etc/kafka/secrets.
    secrets: Vec<String>,
    /// A part of each expected message.
    errors: Vec<String>,
    warnings: Vec<String>,
    /// Expected values, if there are no errors.
    settings: BTreeMap<String, String>,
}

fn strs(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

fn setup(case: &Case) -> Setup {
    if case.variables.is_empty() {
        return Setup::properties(&case.properties);
    }
    let variables = case.variables.lines().map(|it| it.split_once('=').unwrap());
    let mut setup = Setup::new()
        .container(&strs(&case.volumes))
        .env(&variables.collect::<Vec<_>>());
    if !case.properties.is_empty() {
        setup = setup.write("/mnt/shared/config/server.properties", &case.properties);
    }
    for name in &case.secrets {
        setup = setup.write(&format!("/etc/kafka/secrets/{name}"), "changeit\n");
    }
    setup
}

#[test]
fn each_published_configuration_works_or_is_refused_with_the_remedy() {
    let Cases { case: cases } = toml::from_str(include_str!("published.toml")).unwrap();
    assert!(cases.len() >= 20);
    for case in cases {
        println!("{}", case.source);
        let mut setup = setup(&case);
        if case.variables.is_empty() {
            // A data directory of a real Kafka on this machine must not change the outcome.
            setup = setup.container(&[]);
        }
        let report = setup.report();
        assert_messages(&report.errors, &strs(&case.errors));
        assert_messages(&report.warnings, &strs(&case.warnings));
        assert_eq!(case.settings.is_empty(), !case.errors.is_empty());
        for (key, expected) in &case.settings {
            assert_eq!(
                &find(key).unwrap().value(&setup.config()),
                expected,
                "{key}"
            );
        }
        if case.variables.is_empty() && case.errors.is_empty() {
            let original = Setup::properties(&case.properties);
            assert_eq!(
                Setup::toml(original.convert().0).config(),
                original.config()
            );
        }
    }
}
