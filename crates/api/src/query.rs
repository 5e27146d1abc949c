//! The list of all queries, and their encoding.

use std::collections::BTreeMap;

use bytes::Bytes;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::limits::QUERY_BYTES_MAX;
use crate::{broker, holds, mirror, partitions, rebalances, remote, restore, role, share, verify};

/// The tag of the query in a DescribeCluster request, and of the answer in the response. It is far
/// above the tags that Kafka may add.
pub const TAG: i32 = 7_400;

/// The content of one variant of [`Query`], with the type of its answer.
pub trait Question: Into<Query> {
    /// The broker's answer, unless it refuses the query.
    type Answer: Serialize + DeserializeOwned;
}

/// Defines [`Query`], and implements [`Question`] for the content of each variant.
macro_rules! queries {
    ($($variant:ident($question:ty) -> $answer:ty,)+) => {
        /// Every request of drave's tools. The names of the variants are part of the encoding.
        #[derive(Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Query {
            $(#[doc = concat!("See [`", stringify!($question), "`].")] $variant($question),)+
        }

        $(impl From<$question> for Query {
            fn from(question: $question) -> Query {
                Query::$variant(question)
            }
        }

        impl Question for $question {
            type Answer = $answer;
        })+
    };
}

queries! {
    Status(broker::Status) -> broker::BrokerStatus,
    ExposedDirectories(broker::ExposedDirectories) -> Vec<String>,
    Registry(broker::Registry) -> Option<broker::RegistryStatus>,
    Report(broker::Report) -> broker::Files,
    Compaction(partitions::Compaction) -> BTreeMap<i32, partitions::CleaningStatus>,
    Readers(partitions::Readers) -> BTreeMap<i32, Vec<partitions::Reader>>,
    Holds(holds::Holds) -> Vec<holds::Hold>,
    Verify(verify::Request) -> verify::Response,
    Rebalances(rebalances::Rebalances) -> Vec<rebalances::Rebalance>,
    ShareGroup(share::ShareGroup) -> share::ShareGroupStatus,

    DescribeMirrors(mirror::DescribeMirrors) -> Vec<mirror::Description>,
    AlterMirror(mirror::AlterMirror) -> (),
    VerifyMirrorRecords(mirror::VerifyRecords) -> mirror::Verified,
    VerifyMirrorKeys(mirror::VerifyKeys) -> mirror::VerifiedKeys,

    DescribeRemote(remote::DescribeRemote) -> remote::Status,
    OperateRemote(remote::Action) -> (),
    DescribeCheck(remote::DescribeCheck) -> remote::CheckReport,
    DescribeRestore(restore::DescribeRestore) -> Option<restore::Progress>,
    PreviewRestore(restore::PreviewRestore) -> restore::Preview,
    ListBackup(restore::ListBackup) -> restore::Backup,

    DescribeRoles(role::DescribeRoles) -> role::Roles,
    AlterRole(role::AlterRole) -> (),
}

impl Query {
    /// The Kafka request that carries this query.
    pub fn to_request(&self) -> DescribeClusterRequest {
        let json =
            serde_json::to_vec(self).expect("all map keys of a query are strings or numbers");
        DescribeClusterRequest::default().with_unknown_tagged_field(TAG, Bytes::from(json))
    }

    /// Decodes the tagged field that `broker` has received. The refusal omits the parser's message,
    /// which can quote a credential.
    pub fn decode(field: &[u8], broker: u32) -> Result<Query, Refusal> {
        if field.len() > QUERY_BYTES_MAX {
            let message = format!("The request exceeds {QUERY_BYTES_MAX} bytes.");
            return Err(Refusal::new(ResponseError::InvalidRequest, message));
        }
        serde_json::from_slice(field).map_err(|error| {
            if error.is_data() {
                let message = format!(
                    "Broker {broker} does not know this request: it runs an older version of drave \
                     than this client. Upgrade the broker, or use the command of its version."
                );
                Refusal::new(ResponseError::UnsupportedVersion, message)
            } else {
                Refusal::new(ResponseError::InvalidRequest, "The request is malformed.")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(field: &[u8]) -> Refusal {
        Query::decode(field, 3).err().expect("a refusal")
    }

    #[test]
    fn the_encoding_is_stable() {
        let topic = "orders".to_owned();
        let request = Query::from(partitions::Readers { topic }).to_request();
        let field = &request.unknown_tagged_fields[&7_400];
        assert_eq!(field[..], *br#"{"readers":{"topic":"orders"}}"#);
        let decoded = Query::decode(field, 3);
        assert!(matches!(decoded, Ok(Query::Readers(it)) if it.topic == "orders"));
    }

    #[test]
    fn an_unknown_query_or_field_is_refused_with_the_id_of_the_older_broker() {
        for field in [
            r#"{"secret":null}"#,
            r#"{"readers":{"topic":"orders","secret":1}}"#,
            r#"{"holds":{"topics":"secret"}}"#,
        ] {
            let Refusal { code, message } = refusal(field.as_bytes());
            assert_eq!(code, ResponseError::UnsupportedVersion.code());
            assert!(message.starts_with("Broker 3 "), "{message}");
            assert!(message.contains("older version") && !message.contains("secret"));
        }
    }

    #[test]
    fn malformed_and_oversized_queries_are_refused() {
        let valid = br#"{"readers":{"topic":"orders"}}"#;
        let invalid = ResponseError::InvalidRequest.code();
        for end in 0..valid.len() {
            assert_eq!(refusal(&valid[..end]).code, invalid, "{end} bytes");
        }
        assert_eq!(refusal(b"\xff\xfe").code, invalid);
        let mut padded = valid.to_vec();
        padded.resize(QUERY_BYTES_MAX, b' ');
        assert!(Query::decode(&padded, 3).is_ok());
        padded.push(b' ');
        assert_eq!(refusal(&padded).code, invalid);
    }

    #[test]
    fn deep_nesting_is_refused_without_a_stack_overflow() {
        for (start, level) in [
            ("", "["),
            (r#"{"holds":{"topics":"#, "["),
            ("", r#"{"holds":"#),
        ] {
            let nested = start.to_owned() + &level.repeat(100_000);
            assert!(Query::decode(nested.as_bytes(), 3).is_err());
        }
    }

    #[test]
    fn unknown_fields_of_an_answer_are_ignored() {
        let json = r#"{"0":[{"client_id":"c","host":"::1","fetched_ms_ago":7,"later":[1]}]}"#;
        let answer: <partitions::Readers as Question>::Answer = serde_json::from_str(json).unwrap();
        assert_eq!(answer[&0][0].fetched_ms_ago, 7);
    }
}
