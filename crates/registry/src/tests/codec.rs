//! Encoding and decoding records with cached schemas, within the memory budget.

use drave_schema::{Notation, SchemaId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use serde_json::{Value, json};
use tokio::task::unconstrained;

use super::{Node, with};
use crate::limits::CODEC_REASONS_MAX;
use crate::memory_log::MemoryLog;
use crate::{Budgets, CodecError, Converted};

type Encoded = Result<Vec<Converted>, CodecError>;

async fn register(node: &Node, subject: &str, body: Value) -> u32 {
    let id = node.id(subject, body).await;
    node.registry.catch_up().await.unwrap();
    id as u32
}

fn json_schema(schema: Value) -> Value {
    json!({"schemaType": "JSON", "schema": schema.to_string()})
}

fn encode<'a>(node: &'a Node, id: u32, records: &[&Value]) -> BoxFuture<'a, Encoded> {
    let texts = records.iter().map(|it| it.to_string().into()).collect();
    node.registry.encode(id, texts, 1 << 20, Box::new(drop))
}

#[tokio::test]
async fn later_records_need_neither_a_parser_nor_a_thread() {
    let node = Node::new();
    let protobuf = |text: &str| json!({"schemaType": "PROTOBUF", "schema": text});
    // As in protovalidate, the charge for parsing is far above the retained memory.
    let rules = format!("option (rule) = \"{}\";", "a == b, ".repeat(8_000));
    node.id("rules", protobuf(&rules)).await;
    let importing = with(
        protobuf("import \"rules.proto\"; message M { optional string name = 1; }"),
        json!({"references": [{"name": "rules.proto", "subject": "rules", "version": 1}]}),
    );
    let patterns = [r"^[\p{L} .'-]{1,50}$", "^.{1,40000}$"].map(|it| json!({"pattern": it}));
    let patterned = json_schema(json!({"properties": {"name": {"allOf": patterns}}}));
    let record = json!({"name": "Ann Lee"});
    for (subject, schema) in [("importing", importing), ("patterned", patterned)] {
        let id = register(&node, subject, schema).await;
        let writer = node.registry.writer_schema(SchemaId::Id(id)).unwrap();
        let round_trip = async || {
            let encoded = encode(&node, id, &[&record]).await?.remove(0)?;
            (node
                .registry
                .decode(&writer, &[], &encoded[5..], Notation::Plain))
            .await
        };
        round_trip().await.unwrap();
        let _busy = node.registry.record_parser().occupy().await;
        let counts = allocation_counter::measure(|| {
            let decoded = unconstrained(round_trip()).now_or_never();
            assert_eq!(decoded, Some(Ok(record.to_string())));
        });
        assert!(counts.bytes_total < 32 << 10, "{subject}: {counts:?}");
    }
}

#[tokio::test]
async fn large_records_wait_for_memory_and_only_one_that_cannot_fit_is_refused() {
    let budgets = Budgets {
        parsed_bytes: 8 << 20,
        ..Budgets::default()
    };
    let node = Node::within(MemoryLog::default(), budgets);
    let id = register(&node, "a", json_schema(json!({}))).await;
    let [small, large, huge] = [1, 15_000, 40_000].map(|it| json!(vec![json!({"a": 1}); it]));
    encode(&node, id, &[&small]).await.unwrap();

    // Each large record needs more than half of the memory of a job.
    let records = [&small, &large, &small, &large];
    let busy = node.registry.record_parser().occupy().await;
    let mut requests = join_all((0..3).map(|_| encode(&node, id, &records)));
    assert!(unconstrained(&mut requests).now_or_never().is_none());
    encode(&node, id, &[&small]).await.unwrap();
    drop(busy);
    let expected = records.map(|it| Ok(format!("\0\0\0\0\x01{it}").into_bytes()));
    for encoded in requests.await {
        assert!(encoded.unwrap() == expected);
    }
    let results = encode(&node, id, &[&small, &huge, &large]).await.unwrap();
    assert_eq!(results[1], Err(CodecError::RecordTooLarge(4 << 20)));
    assert!(results[0] == expected[0] && results[2] == expected[1]);
}

#[tokio::test]
async fn a_mismatch_fails_alone_and_only_the_first_ones_keep_their_reason() {
    let node = Node::new();
    let id = register(&node, "a", json_schema(json!({"type": "string"}))).await;
    let [valid, invalid] = [json!("a"), json!(1)];
    let mut records = vec![&invalid; CODEC_REASONS_MAX + 1];
    records.push(&valid);
    let mut results = encode(&node, id, &records).await.unwrap();
    assert!(results.pop().unwrap().is_ok());
    let is_omitted = |it: &Converted| it.clone().unwrap_err().to_string().contains("omitted");
    assert_eq!(results.iter().position(is_omitted), Some(CODEC_REASONS_MAX));
}

#[tokio::test]
async fn many_small_records_yield_the_thread_and_their_total_size_is_limited() {
    let node = Node::new();
    let id = register(&node, "a", json_schema(json!({}))).await;
    let record = json!("a".repeat(1_017));
    encode(&node, id, &[&record]).await.unwrap();
    let mut request = encode(&node, id, &[&record; 1_024]);
    assert!((&mut request).now_or_never().is_none());
    assert_eq!(request.await.unwrap().len(), 1_024);
    let refusal = encode(&node, id, &[&record; 1_025]).await.err();
    assert_eq!(refusal, Some(CodecError::TooLarge(1 << 20)));
}
