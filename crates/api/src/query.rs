//! The list of all queries, and their encoding.

use bytes::Bytes;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeClusterRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{broker, mirror, remote, restore, role};

/// The tag of the query in a DescribeCluster request, and of the answer in the response. It is far
/// above the tags that Kafka may add.
pub const TAG: i32 = 7_400;

/// The maximum size of an encoded query. The largest query creates a mirror with its certificates.
pub const QUERY_BYTES_MAX: usize = 1 << 20;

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
    ExposedDirectories(broker::ExposedDirectories) -> Vec<String>,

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
