//! Supports API versions that kafka-protocol does not implement yet.
//!
//! These versions differ by only a few fields from the newest version that kafka-protocol
//! implements, so their messages are translated to and from that version. Tables with one row per
//! field drive the translation: [`request_guard`] has those for requests, and [`RESPONSES`] those
//! for responses.
//!
//! - A topic id that replaces a topic name is translated to text in the name field.
//! - Any other added field is translated to a tagged field of its structure.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition;
use kafka_protocol::messages::{
    ApiVersionsRequest, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::api_key::ApiKey;
use super::api_versions;
use super::fields::*;
use super::request_guard;
use super::wire::{Malformed, Reader, Writer};

/// Base of the tags for added fields. It is far above Kafka's own tags.
const FIRST: u32 = 1 << 20;
// Each tag is the base plus the field's position in its table.
const CLUSTER_ID: u32 = FIRST + 2;
const NODE_ID: u32 = FIRST + 3;
const ERROR_MESSAGE: u32 = FIRST + 2;
const ACQUIRE_MODE: u32 = FIRST + 8;
const FETCH_RENEWS: u32 = FIRST + 9;
const ACKNOWLEDGE_RENEWS: u32 = FIRST + 3;
const LOCK_TIMEOUT_MS: u32 = FIRST + 3;
const LAG: u32 = FIRST + 3;

/// Responses whose fields have changed since the newest version that kafka-protocol implements.
const RESPONSES: &[(ApiKey, &[Field])] = &[
    (
        ApiKey::OffsetCommit,
        &[I32, array(&[topic_by_id_since(10), array(&[I32, I16])])],
    ),
    (
        ApiKey::OffsetFetch,
        &[
            I32,
            array(&[
                STRING,
                array(&[topic_by_id_since(10), array(&[I32, I64, I32, STRING, I16])]),
                I16,
            ]),
        ],
    ),
    (
        ApiKey::TxnOffsetCommit,
        &[I32, array(&[topic_by_id_since(6), array(&[I32, I16])])],
    ),
    (
        ApiKey::DescribeLogDirs,
        &[
            I32,
            I16,
            array(&[
                I16,
                STRING,
                array(&[STRING, array(&[I32, I64, I64, BOOL])]),
                I64,
                I64,
                since(5, BOOL),
            ]),
        ],
    ),
    (
        ApiKey::DeleteGroups,
        &[I32, array(&[STRING, I16, since(3, STRING)])],
    ),
    (
        ApiKey::ShareAcknowledge,
        &[
            I32,
            I16,
            STRING,
            since(2, I32),
            array(&[
                UUID,
                array(&[I32, I16, STRING, of(Kind::Structure(&[I32, I32]))]),
            ]),
            array(&[I32, STRING, I32, STRING]),
        ],
    ),
    (
        ApiKey::DescribeShareGroupOffsets,
        &[
            I32,
            array(&[
                STRING,
                array(&[
                    STRING,
                    UUID,
                    array(&[I32, I64, I32, since(1, I64), I16, STRING]),
                ]),
                I16,
                STRING,
            ]),
        ],
    ),
];

/// The cluster and broker that the client expects. `None` before version 5, or if the client does
/// not know them yet.
pub fn expected_broker(request: &ApiVersionsRequest) -> Option<(StrBytes, i32)> {
    let field = |tag: u32| request.unknown_tagged_fields.get(&(tag as i32));
    let cluster_id = Reader::new(field(CLUSTER_ID)?, true).nullable_string();
    let node_id = Reader::new(field(NODE_ID)?, true).i32();
    Some((cluster_id.ok()??, node_id.ok()?))
}

/// Adds the error message for a group that was not deleted (version 3 and later).
pub fn with_message(result: DeletableGroupResult, message: &str) -> DeletableGroupResult {
    let mut writer = Writer::new();
    writer.set_flexible(true);
    writer.string(message);
    let field = writer.into_chunks().concat();
    result.with_unknown_tagged_field(ERROR_MESSAGE as i32, field.into())
}

/// Whether the member's record limit is strict, even in the middle of a batch (KIP-1206).
pub fn has_record_limit(request: &ShareFetchRequest) -> bool {
    is_one(&request.unknown_tagged_fields, ACQUIRE_MODE)
}

/// Whether this request renews acquisition locks (KIP-1222).
pub fn fetch_renews(request: &ShareFetchRequest) -> bool {
    is_one(&request.unknown_tagged_fields, FETCH_RENEWS)
}

/// Like [`fetch_renews`], for ShareAcknowledge.
pub fn acknowledge_renews(request: &ShareAcknowledgeRequest) -> bool {
    is_one(&request.unknown_tagged_fields, ACKNOWLEDGE_RENEWS)
}

fn is_one(fields: &BTreeMap<i32, Bytes>, tag: u32) -> bool {
    fields
        .get(&(tag as i32))
        .is_some_and(|field| **field == [1])
}

/// Adds the acquisition lock timeout (version 2 and later).
pub fn with_lock_timeout(response: ShareAcknowledgeResponse, ms: i32) -> ShareAcknowledgeResponse {
    let field = Bytes::copy_from_slice(&ms.to_be_bytes());
    response.with_unknown_tagged_field(LOCK_TIMEOUT_MS as i32, field)
}

/// Adds a share group's lag, or -1. Version 1 has a regular field for it. In version 0 it is a
/// tagged field, which only drave's client reads.
pub fn with_lag(
    partition: DescribeShareGroupOffsetsResponsePartition,
    lag: i64,
) -> DescribeShareGroupOffsetsResponsePartition {
    let field = Bytes::copy_from_slice(&lag.to_be_bytes());
    partition.with_unknown_tagged_field(LAG as i32, field)
}

/// The lag that [`with_lag`] has set; `None` if it is unknown, or the broker is not drave.
pub fn lag(partition: &DescribeShareGroupOffsetsResponsePartition) -> Option<i64> {
    let field = partition.unknown_tagged_fields.get(&(LAG as i32))?;
    let lag = i64::from_be_bytes(field.as_ref().try_into().ok()?);
    Some(lag).filter(|lag| *lag >= 0)
}

/// Whether the response has changed since the newest version that kafka-protocol implements.
pub(crate) fn has_other_fields(key: i16) -> bool {
    RESPONSES.iter().any(|(api, _)| *api as i16 == key)
}

/// Translates a request from version `from` to version `to`.
pub(crate) fn request(key: i16, body: &Bytes, from: i16, to: i16) -> Result<Bytes, Malformed> {
    let api = api_versions::find(key).ok_or(Malformed::NoSchema)?;
    let fields = request_guard::fields(api.key).ok_or(Malformed::NoSchema)?;
    translate(Reader::new(body, true), fields, from, to)
}

/// Translates a response from version `from` to version `to`.
pub(crate) fn response(key: i16, body: &Bytes, from: i16, to: i16) -> Result<Bytes, Malformed> {
    match RESPONSES.iter().find(|(api, _)| *api as i16 == key) {
        Some((_, fields)) => translate(Reader::of_response(body), fields, from, to),
        None => Ok(body.clone()),
    }
}

fn translate(reader: Reader<'_>, fields: &[Field], from: i16, to: i16) -> Result<Bytes, Malformed> {
    let mut writer = Writer::new();
    writer.set_flexible(true);
    let mut translation = Translation {
        reader,
        writer,
        from,
        to,
    };
    translation.structure(fields)?;
    Ok(translation.writer.buffer().split().freeze())
}

struct Translation<'a> {
    reader: Reader<'a>,
    writer: Writer,
    from: i16,
    to: i16,
}

impl Translation<'_> {
    fn structure(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        let (mut removed, mut added) = (Vec::new(), Vec::new());
        for (tag, field) in (FIRST..).zip(fields) {
            match (field.is_in(self.from), field.is_in(self.to)) {
                (true, true) => self.field(field)?,
                (true, false) => removed.push((tag, self.read(field)?)),
                (false, true) => added.push((self.writer.buffer().len(), tag, field)),
                (false, false) => {}
            }
        }
        let mut tagged = Vec::new();
        self.reader.tags(|tag, content| {
            tagged.push((tag, content.rest()));
            Ok(())
        })?;
        // The values of the added fields are known only now, so insert them between the other
        // fields.
        for (place, tag, field) in added.into_iter().rev() {
            let rest = self.writer.buffer().split_off(place);
            match tagged.iter().position(|(known, _)| *known == tag) {
                Some(at) => self.writer.buffer().put_slice(&tagged.remove(at).1),
                None => self.zero(field),
            }
            self.writer.buffer().put_slice(&rest);
        }
        tagged.extend(removed);
        self.writer.tag_count(tagged.len());
        for (tag, content) in tagged {
            self.writer.tag_header(tag, content.len());
            self.writer.buffer().put_slice(&content);
        }
        Ok(())
    }

    fn field(&mut self, field: &Field) -> Result<(), Malformed> {
        match field.kind {
            Kind::Array(element) => {
                let count = self.reader.nullable_count()?;
                self.writer
                    .unsigned_varint(count.map_or(0, |count| count as u32 + 1));
                for _ in 0..count.unwrap_or(0) {
                    self.structure(element)?;
                }
            }
            Kind::Topic(ids) if self.from >= ids && self.to < ids => {
                let id = self.reader.uuid()?;
                let mut text = [0; uuid::fmt::Hyphenated::LENGTH];
                self.writer.string(id.hyphenated().encode_lower(&mut text));
            }
            Kind::Topic(ids) if self.from < ids && self.to >= ids => {
                let id = Uuid::parse_str(&self.reader.string()?).unwrap_or_default();
                self.writer.buffer().put_slice(id.as_bytes());
            }
            _ => {
                let bytes = self.read(field)?;
                self.writer.buffer().put_slice(&bytes);
            }
        }
        Ok(())
    }

    fn read(&mut self, field: &Field) -> Result<Bytes, Malformed> {
        let begin = self.reader.position();
        step(&mut self.reader, field, self.from)?;
        Ok(self.reader.since(begin))
    }

    /// Writes 0 or null.
    fn zero(&mut self, field: &Field) {
        let bytes = match field.kind {
            Kind::Fixed(bytes) => bytes,
            _ => 1,
        };
        self.writer.buffer().put_bytes(0, bytes);
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::messages::describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponseTopic,
    };
    use kafka_protocol::messages::*;
    use kafka_protocol::protocol::{Decodable, Encodable, Request as _};
    use proptest::prelude::*;

    use super::*;
    use crate::api_versions::find;
    use crate::control::ControlRequest;
    use crate::request_guard::tests::make_from;

    fn bytes(hex: &str) -> Bytes {
        let digits = (0..hex.len()).step_by(2);
        let bytes = digits.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        bytes.collect::<Vec<_>>().into()
    }

    /// The expected bytes come from the Java client.
    #[test]
    fn topic_ids_replace_topic_names() {
        let body = "027802670000000000000005000100000004036d6502690200000000000000010000000000000002\
                    0200000003000000000000000700000002026d000000";
        let request = TxnOffsetCommitRequest::read(bytes(body), 6).unwrap();
        let topic = &request.topics[0];
        let id = "00000000-0000-0001-0000-000000000002";
        assert_eq!((request.generation_id, &topic.name[..]), (4, id));
        assert_eq!(topic.partitions[0].committed_offset, 7);

        let response = "00000000020000000000000001000000000000000202000000030064000000";
        let named = super::response(TxnOffsetCommitRequest::KEY, &bytes(response), 6, 5).unwrap();
        let decoded = TxnOffsetCommitResponse::decode(&mut named.clone(), 5).unwrap();
        assert_eq!(&decoded.topics[0].name[..], id);
        let mut written = BytesMut::new();
        TxnOffsetCommitRequest::write(&decoded, &mut written, 6).unwrap();
        assert_eq!(written, bytes(response));
    }

    #[test]
    fn added_fields_are_read_and_written() {
        let body = "026a0231096e6f742d6d696e650000000700";
        let request = ApiVersionsRequest::read(bytes(body), 5).unwrap();
        let meant = expected_broker(&request).unwrap();
        assert_eq!((&meant.0[..], meant.1), ("not-mine", 7));
        assert_eq!(expected_broker(&ApiVersionsRequest::default()), None);

        let result = with_message(DeletableGroupResult::default(), "why");
        let response =
            DeleteGroupsResponse::default().with_results(vec![result, Default::default()]);
        let mut written = BytesMut::new();
        DeleteGroupsRequest::write(&response, &mut written, 3).unwrap();
        assert_eq!(written, bytes("00000000030100000477687900010000000000"));
    }

    /// The expected bytes come from the Java client.
    #[test]
    fn share_lock_renewal_and_lag_fields_are_translated() {
        let body = "0267026d0000000100000000000000000000000000000000000000000101010100";
        let fetch = ShareFetchRequest::read(bytes(body), 2).unwrap();
        assert!(has_record_limit(&fetch) && fetch_renews(&fetch));
        assert!(!fetch_renews(&ShareFetchRequest::default()));
        let request = ShareAcknowledgeRequest::read(bytes("0267026d00000001010100"), 2).unwrap();
        assert!(acknowledge_renews(&request));
        let mut written = BytesMut::new();
        let response = with_lock_timeout(ShareAcknowledgeResponse::default(), 30_000);
        ShareAcknowledgeRequest::write(&response, &mut written, 2).unwrap();
        assert_eq!(written, bytes("0000000000000000007530010100"));

        let partition = DescribeShareGroupOffsetsResponsePartition::default()
            .with_partition_index(1)
            .with_start_offset(2)
            .with_leader_epoch(3)
            .with_error_message(None);
        let topic = DescribeShareGroupOffsetsResponseTopic::default()
            .with_topic_name(TopicName(StrBytes::from_static_str("t")))
            .with_partitions(vec![with_lag(partition, 4)]);
        let group = DescribeShareGroupOffsetsResponseGroup::default()
            .with_group_id(GroupId(StrBytes::from_static_str("g")))
            .with_error_message(None)
            .with_topics(vec![topic]);
        let response = DescribeShareGroupOffsetsResponse::default().with_groups(vec![group]);
        let mut written = BytesMut::new();
        DescribeShareGroupOffsetsRequest::write(&response, &mut written, 1).unwrap();
        let java = "000000000202670202740000000000000000000000000000000002000000010000000000000002\
                    00000003000000000000000400000000000000000000";
        assert_eq!(written, bytes(java));
    }

    /// Translates a random response to kafka-protocol's newest version, decodes it with that crate,
    /// and translates it back.
    fn round_trip<Req: ControlRequest>(seed: u64) -> Result<(), TestCaseError>
    where
        Req::Response: Decodable + Encodable,
    {
        let (_, fields) = *(RESPONSES.iter())
            .find(|(api, _)| *api as i16 == Req::KEY)
            .unwrap();
        let newest = find(Req::KEY).unwrap().max;
        let body = make_from(fields, true, newest, seed);
        let known = super::response(Req::KEY, &body, newest, Req::VERSIONS.max).unwrap();
        let mut rest = known;
        let response = Req::Response::decode(&mut rest, Req::VERSIONS.max).unwrap();
        prop_assert!(rest.is_empty());
        let mut written = BytesMut::new();
        Req::write(&response, &mut written, newest).unwrap();
        prop_assert_eq!(written, body);
        Ok(())
    }

    proptest! {
        #[test]
        fn newer_responses_survive_a_round_trip(seed: u64) {
            round_trip::<OffsetCommitRequest>(seed)?;
            round_trip::<OffsetFetchRequest>(seed)?;
            round_trip::<TxnOffsetCommitRequest>(seed)?;
            round_trip::<DescribeLogDirsRequest>(seed)?;
            round_trip::<DeleteGroupsRequest>(seed)?;
            round_trip::<ShareAcknowledgeRequest>(seed)?;
            round_trip::<DescribeShareGroupOffsetsRequest>(seed)?;
        }
    }
}
