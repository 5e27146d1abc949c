//! The format of the log's records, and the state's independence of their order.

use std::sync::Arc;

use drave_schema::SchemaType;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde_json::json;
use uuid::Uuid;

use super::{Node, numbered, record, referring};
use crate::Record;
use crate::config::Mode;
use crate::content::{Content, Reference, Stored};
use crate::memory_log::MemoryLog;
use crate::record::{Counter, Entry, Version};
use crate::state::State;

fn raw(key: &str, value: &str) -> Record {
    Record {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
    }
}

fn full_schema() -> Stored {
    let metadata = json!({"tags": {"f": ["PII"]}, "properties": {"k": "v"}, "sensitive": ["k"]});
    let rule = json!({
        "name": "r", "doc": "d", "kind": "CONDITION", "mode": "READ", "type": "CEL", "tags": ["t"],
        "params": {"p": "q"}, "expr": "e", "onSuccess": "NONE", "onFailure": "DLQ",
    });
    let rule_set = json!({"domainRules": [rule], "enableAt": "ALL"});
    let content = Content {
        kind: SchemaType::Json,
        text: "{\n}".into(),
        references: Box::new([Reference {
            name: "n".into(),
            subject: "s".into(),
            version: 2,
        }]),
        metadata: serde_json::from_value(metadata).unwrap(),
        rule_set: serde_json::from_value(rule_set).unwrap(),
    };
    Stored {
        id: 7,
        guid: content.guid(),
        former_guids: Box::new([Uuid::from_u128(1)]),
        fingerprint: content.fingerprint(),
        is_imported: true,
        content,
    }
}

#[test]
fn a_schema_record_matches_its_golden_bytes_and_hashes() {
    let value = concat!(
        r#"{"v":1,"value":{"guid":"3b194fed-a36b-89a5-2f7a-292a930bb581","#,
        r#""formerGuids":["00000000-0000-0000-0000-000000000001"],"imported":true,"#,
        r#""schemaType":"JSON","schema":"{\n}","#,
        r#""references":[{"name":"n","subject":"s","version":2}],"#,
        r#""metadata":{"tags":{"f":["PII"]},"properties":{"k":"v"},"sensitive":["k"]},"#,
        r#""ruleSet":{"domainRules":[{"name":"r","doc":"d","kind":"CONDITION","mode":"READ","#,
        r#""type":"CEL","tags":["t"],"params":{"p":"q"},"expr":"e","onSuccess":"NONE","#,
        r#""onFailure":"DLQ","disabled":false}],"enableAt":"ALL"}},"#,
        r#""fingerprint":"0002b17e-933d-79d4-b899-1121af9830c0"}"#,
    );
    assert_golden(
        Entry::Schema(Arc::new(full_schema())),
        r#"{"schema":{"id":7}}"#,
        value,
    );
}

#[track_caller]
fn assert_golden(entry: Entry, key: &str, value: &str) {
    assert_eq!(entry.encode().unwrap(), raw(key, value));
    assert_eq!(Entry::decode(&raw(key, value)).unwrap(), entry);
}

#[test]
fn the_other_record_types_match_their_golden_bytes() {
    let (id, fingerprint) = (7, Uuid::from_u128(2));
    let value = r#"{"v":1,"fingerprint":"00000000-0000-0000-0000-000000000002"}"#;
    assert_golden(
        Entry::Purged { id, fingerprint },
        r#"{"schema":{"id":7}}"#,
        value,
    );

    let key = r#"{"version":{"subject":"a\"","version":3}}"#;
    let mut version = Version::new(3, 7);
    let entry = |version: &Version| Entry::Version("a\"".into(), version.clone());
    assert_golden(entry(&version), key, r#"{"v":1,"value":{"id":7}}"#);
    (version.is_deleted, version.former_ids) = (true, Box::new([5]));
    let value = r#"{"v":1,"value":{"id":7,"deleted":true,"formerIds":[5]}}"#;
    assert_golden(entry(&version), key, value);
    version.is_retained = true;
    let value = r#"{"v":1,"value":{"id":7,"deleted":true,"retained":true,"formerIds":[5]}}"#;
    assert_golden(entry(&version), key, value);
    assert_golden(Entry::VersionRemoved("a\"".into(), 3), key, r#"{"v":1}"#);

    let config = concat!(
        r#"{"compatibilityLevel":"FULL_TRANSITIVE","compatibilityGroup":"g","alias":"b","#,
        r#""normalize":true,"validateFields":false,"defaultMetadata":{},"overrideMetadata":{},"#,
        r#""defaultRuleSet":{},"overrideRuleSet":{}}"#,
    );
    let entry = Entry::Config(Some("a".into()), serde_json::from_str(config).unwrap());
    let value = format!(r#"{{"v":1,"value":{config}}}"#);
    assert_golden(entry, r#"{"config":{"subject":"a"}}"#, &value);
    assert_golden(
        Entry::Config(None, None),
        r#"{"config":{"subject":null}}"#,
        r#"{"v":1}"#,
    );

    let entry = Entry::Mode(None, Some(Mode::ReadOnlyOverride));
    let value = r#"{"v":1,"value":"READONLY_OVERRIDE"}"#;
    assert_golden(entry, r#"{"mode":{"subject":null}}"#, value);

    let (next_id, history) = (8, 255);
    let value = r#"{"v":1,"value":{"nextId":8,"history":"00000000-0000-0000-0000-0000000000ff"}}"#;
    assert_golden(
        Entry::Counter(Counter { next_id, history }),
        r#"{"counter":{}}"#,
        value,
    );
}

#[test]
fn unknown_records_are_errors() {
    for (key, value) in [
        (r#"{"mode":{"subject":null}}"#, r#"{"v":2}"#),
        (
            r#"{"mode":{"subject":null}}"#,
            r#"{"v":1,"value":"FORWARD"}"#,
        ),
        (r#"{"mode":{"subject":null,"context":"c"}}"#, r#"{"v":1}"#),
        (r#"{"schema":{"id":1}}"#, r#"{"v":1}"#),
        (r#"{"exporter":{}}"#, r#"{"v":1}"#),
        ("", ""),
    ] {
        assert!(Entry::decode(&raw(key, value)).is_err(), "{key} {value}");
    }
}

#[tokio::test]
async fn compaction_keeps_the_state_and_removes_hard_deleted_text() {
    let log = MemoryLog::default();
    let node = Node::on(log.clone());
    node.id("label", record("Label", "")).await;
    node.id("parcel", referring("Parcel", "Label", "label"))
        .await;
    node.id("secret", referring("Secret", "Label", "label"))
        .await;
    for number in 0..6 {
        node.id(["a", "b"][number % 2], numbered(number / 2)).await;
    }
    node.set_level("FULL").await;
    node.delete("/config").await.ok();
    node.delete("/subjects/a").await.ok();
    node.purge("/subjects/b/versions/2").await;
    node.purge("/subjects/secret").await;

    let state_of = |records: &[Record]| {
        let mut state = State::default();
        for record in records {
            state.apply(Entry::decode(record).unwrap());
        }
        state
    };
    let expected = state_of(&log.read_batches(0, 0, usize::MAX).await.records);
    log.compact();
    let mut records = log.read_batches(0, 0, usize::MAX).await.records;
    assert!(!format!("{records:?}").contains("Secret"));
    for seed in 0..20 {
        assert_eq!(state_of(&records), expected);
        records.shuffle(&mut StdRng::seed_from_u64(seed));
    }
}
