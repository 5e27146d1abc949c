//! ApiVersions: advertises the served APIs and versions, and the cluster's feature level.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use drave_base::log_message_rate;
use drave_kafka_server::{Connection, Outcome, Pending};
use drave_metadata::state::feature_level::{FEATURE, FeatureLevel, KNOWN};
use drave_metadata::state::image::Image;
use drave_metadata::state::names::kafka_uuid;
use drave_protocol::api_key::ApiKey;
use drave_protocol::api_versions::{APIS, Api, find};
use drave_protocol::header::Request;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::StrBytes;
use tracing::warn;

use crate::handlers::control_calls::{decode, encode};

/// Kafka's feature for the transaction protocol. In version 2, each transaction bumps the producer
/// epoch.
pub(crate) const TRANSACTION_VERSION: &str = "transaction.version";
const TRANSACTION_VERSION_MAX: i16 = 2;
/// Kafka's feature for the group protocols. Version 1 adds the consumer protocol.
pub(crate) const GROUP_VERSION: &str = "group.version";
const GROUP_VERSION_MAX: i16 = 1;
/// Kafka's feature for share groups. Version 2 adds dead-letter queues.
pub(crate) const SHARE_VERSION: &str = "share.version";
const SHARE_VERSION_MAX: i16 = 2;
/// Kafka's feature for streams groups.
pub(crate) const STREAMS_VERSION: &str = "streams.version";
const STREAMS_VERSION_MAX: i16 = 1;
/// The Kafka features whose levels are derived from [`FEATURE`].
const PROTOCOLS: [&str; 4] = [
    TRANSACTION_VERSION,
    GROUP_VERSION,
    SHARE_VERSION,
    STREAMS_VERSION,
];
/// The key under which the dynamic broker configs store the disabled features. It is not a broker
/// id, so the config APIs cannot reach it.
pub(crate) const DISABLED_FEATURES: &str = "features";
/// First version whose clients accept a feature with minimum level 0.
const FEATURES_FROM_ZERO: i16 = 4;
/// Kafka's error code for a client that has reached a different broker or cluster than it expected.
const REBOOTSTRAP_REQUIRED: i16 = 129;
/// First version with client software name and version.
const SOFTWARE: i16 = 3;

/// Handles ApiVersions. An unsupported version gets UNSUPPORTED_VERSION in the layout of version 0,
/// which every client can read.
pub(crate) fn api_versions(
    request: Request,
    connection: &Connection,
    broker: u32,
    image: &Image,
) -> Pending {
    Box::pin(ready(handle_request(request, connection, broker, image)))
}

fn handle_request(
    mut request: Request,
    connection: &Connection,
    broker: u32,
    image: &Image,
) -> Outcome {
    let api = find(ApiKey::ApiVersions as i16).expect("ApiVersions is served");
    if !api.serves(request.header.api_version) {
        request.header.api_version = 0;
        let response = ApiVersionsResponse::default()
            .with_error_code(ResponseError::UnsupportedVersion.code())
            .with_api_keys(vec![advertised(api)]);
        return encode::<ApiVersionsRequest>(&request.header, &response);
    }
    let body: ApiVersionsRequest = decode(&request)?;
    let mut response = ApiVersionsResponse::default();
    if request.header.api_version >= SOFTWARE {
        let (name, version) = (&body.client_software_name, &body.client_software_version);
        if !is_software_name(name) || !is_software_name(version) {
            response.error_code = ResponseError::InvalidRequest.code();
            return encode::<ApiVersionsRequest>(&request.header, &response);
        }
        if is_librdkafka(name) {
            connection.is_librdkafka.store(true, Ordering::Relaxed);
        }
    }
    if !is_expected_broker(&body, connection.peer, broker, image) {
        response.error_code = REBOOTSTRAP_REQUIRED;
        return encode::<ApiVersionsRequest>(&request.header, &response);
    }
    response.api_keys = APIS.iter().map(advertised).collect();
    response.supported_features = vec![supported(FEATURE, KNOWN.min as i16, KNOWN.max as i16)];
    if request.header.api_version >= FEATURES_FROM_ZERO {
        let transactions = supported(TRANSACTION_VERSION, 0, TRANSACTION_VERSION_MAX);
        let groups = supported(GROUP_VERSION, 0, GROUP_VERSION_MAX);
        let shares = supported(SHARE_VERSION, 0, SHARE_VERSION_MAX);
        let streams = supported(STREAMS_VERSION, 0, STREAMS_VERSION_MAX);
        (response.supported_features).extend([transactions, groups, shares, streams]);
    }
    if !image.cluster_id.is_nil() {
        let FeatureLevel(level) = image.feature_level;
        response.finalized_features_epoch = image.applied_index as i64;
        response.finalized_features = vec![finalized(FEATURE, KNOWN.min as i16, level as i16)];
        for feature in PROTOCOLS {
            if let Some(level) = level_of(feature)
                && !is_disabled(image, feature)
            {
                let feature = finalized(feature, level, level);
                response.finalized_features.push(feature);
            }
        }
    }
    encode::<ApiVersionsRequest>(&request.header, &response)
}

/// Whether this is the broker that the client expects. If not, the client has a stale address and
/// must rebootstrap.
fn is_expected_broker(
    body: &ApiVersionsRequest,
    client: SocketAddr,
    broker: u32,
    image: &Image,
) -> bool {
    let (Some(cluster_id), node_id) = (&body.cluster_id, body.node_id) else {
        return true;
    };
    let here = kafka_uuid(image.cluster_id);
    if image.cluster_id.is_nil() || (cluster_id.as_str() == here && node_id == broker as i32) {
        return true;
    }
    if let Some(withheld) = log_message_rate::pass("client meant another broker") {
        warn!(
            %client,
            withheld,
            "client expected broker {node_id} of cluster {}, but reached broker {broker} of \
             cluster {here}: check the advertised addresses",
            cluster_id.as_str()
        );
    }
    false
}

/// Whether an operator has set a feature to level 0.
pub(crate) fn is_disabled(image: &Image, feature: &str) -> bool {
    let disabled = image.broker_configs.get(DISABLED_FEATURES);
    disabled.is_some_and(|disabled| disabled.contains_key(feature))
}

/// The feature level that a Kafka feature has in this cluster when enabled; `None` if the feature
/// is unknown.
pub(crate) fn level_of(feature: &str) -> Option<i16> {
    match feature {
        TRANSACTION_VERSION => Some(TRANSACTION_VERSION_MAX),
        GROUP_VERSION => Some(GROUP_VERSION_MAX),
        SHARE_VERSION => Some(SHARE_VERSION_MAX),
        STREAMS_VERSION => Some(STREAMS_VERSION_MAX),
        _ => None,
    }
}

fn supported(feature: &'static str, min: i16, max: i16) -> SupportedFeatureKey {
    SupportedFeatureKey::default()
        .with_name(StrBytes::from_static_str(feature))
        .with_min_version(min)
        .with_max_version(max)
}

fn finalized(feature: &'static str, min: i16, max: i16) -> FinalizedFeatureKey {
    FinalizedFeatureKey::default()
        .with_name(StrBytes::from_static_str(feature))
        .with_min_version_level(min)
        .with_max_version_level(max)
}

fn advertised(api: &Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key as i16)
        .with_min_version(api.advertised_min())
        .with_max_version(api.max)
}

/// librdkafka's bindings keep its software name, or set one such as `rdkafka-ruby` or
/// `confluent-kafka-go`.
fn is_librdkafka(software_name: &str) -> bool {
    software_name.contains("rdkafka") || software_name.starts_with("confluent-kafka")
}

/// Kafka's rule: letters and digits, with dots and dashes between them.
fn is_software_name(text: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'-';
    let (Some(first), Some(last)) = (text.bytes().next(), text.bytes().next_back()) else {
        return false;
    };
    first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric() && text.bytes().all(is_inner)
}

#[cfg(test)]
mod tests {
    use bytes::{Buf, Bytes, BytesMut};
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;
    use drave_protocol::header::RequestHeader;

    const CLIENT: &str = "127.0.0.1:9";

    fn send(version: i16, body: Bytes) -> Bytes {
        send_with(&Image::default(), version, body)
    }

    fn send_with(image: &Image, version: i16, body: Bytes) -> Bytes {
        let header = RequestHeader {
            api_key: 18,
            api_version: version,
            correlation_id: 7,
            client_id: None,
        };
        let connection = Connection::new(CLIENT.parse().unwrap());
        let response = handle_request(Request { header, body }, &connection, 1, image)
            .unwrap()
            .unwrap();
        let mut reply = Bytes::from(response.chunks.concat());
        assert_eq!(
            reply.get_i32(),
            7,
            "no tagged fields follow the correlation id"
        );
        reply
    }

    fn body(name: &'static str, version: i16) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut request = ApiVersionsRequest::default();
        if version >= SOFTWARE {
            request.client_software_name = StrBytes::from_static_str(name);
            request.client_software_version = StrBytes::from_static_str("1.2.3");
        }
        request.encode(&mut buffer, version).unwrap();
        buffer.freeze()
    }

    #[test]
    fn every_api_versions_response_version_lists_all_apis() {
        for version in 0..=4 {
            let mut reply = send(version, body("kcat", version));
            let response = ApiVersionsResponse::decode(&mut reply, version).unwrap();
            assert!(reply.is_empty());
            assert_eq!(
                (response.error_code, response.api_keys.len()),
                (0, APIS.len())
            );
            let produce = &response.api_keys[0];
            assert_eq!((produce.min_version, produce.max_version), (0, 13));
        }
    }

    #[test]
    fn protocol_features_are_finalized_and_supported_from_version_4() {
        let image = Image {
            cluster_id: uuid::Uuid::from_u128(7),
            feature_level: FeatureLevel(KNOWN.max),
            ..Image::default()
        };
        for (version, supported) in [(3, 1), (4, 5)] {
            let mut reply = send_with(&image, version, body("kcat", version));
            let response = ApiVersionsResponse::decode(&mut reply, version).unwrap();
            assert_eq!(response.supported_features.len(), supported);
            let features = response.finalized_features.iter();
            let features: Vec<_> = features
                .map(|it| (it.name.as_str(), it.max_version_level))
                .collect();
            let expected = [
                ("drave.version", KNOWN.max as i16),
                ("transaction.version", 2),
                ("group.version", 1),
                ("share.version", 2),
                ("streams.version", 1),
            ];
            assert_eq!(features, expected);
        }
    }

    #[test]
    fn an_unknown_version_gets_a_version_0_response() {
        for version in [6, 99, -1, i16::MAX] {
            let reply = send(version, Bytes::from_static(b"anything"));
            assert_eq!(reply[..], [0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]);
        }
    }

    #[test]
    fn a_client_that_expects_another_broker_must_rebootstrap() {
        let image = Image {
            cluster_id: uuid::Uuid::from_u128(7),
            ..Image::default()
        };
        let here = kafka_uuid(image.cluster_id);
        let meant = |cluster_id: &str, node_id: i32| {
            let mut body = b"\x02a\x021".to_vec();
            body.push(cluster_id.len() as u8 + 1);
            body.extend(cluster_id.as_bytes());
            body.extend(node_id.to_be_bytes());
            body.push(0);
            let mut reply = send_with(&image, 5, body.into());
            ApiVersionsResponse::decode(&mut reply, 4)
                .unwrap()
                .error_code
        };
        assert_eq!(meant(&here, 1), 0);
        assert_eq!((meant(&here, 2), meant("another", 1)), (129, 129));
        let unknown = Bytes::from_static(b"\x02a\x021\0\xff\xff\xff\xff\0");
        assert_eq!(send_with(&image, 5, unknown)[..2], [0, 0]);
    }

    #[test]
    fn an_invalid_client_software_name_is_rejected() {
        for name in ["", "-x", "x y"] {
            let mut reply = send(3, body(name, 3));
            assert_eq!(
                ApiVersionsResponse::decode(&mut reply, 3)
                    .unwrap()
                    .error_code,
                42
            );
        }
    }
}
