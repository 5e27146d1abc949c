//! Tests with a broker that needs longer for each response than a caller first waits.

use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::Encodable;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::*;

const METADATA_VERSION: i16 = 8;

async fn serve(mut socket: DuplexStream, slow_key: i16) -> std::io::Result<()> {
    loop {
        let mut request = vec![0; socket.read_u32().await? as usize];
        socket.read_exact(&mut request).await?;
        let (key, mut response) = (i16::from(request[1]), request[4..8].to_vec());
        if key == slow_key {
            tokio::time::sleep(Duration::from_secs(4)).await;
        }
        if key == ApiVersionsRequest::KEY {
            let metadata = ApiVersion::default()
                .with_api_key(MetadataRequest::KEY)
                .with_max_version(METADATA_VERSION);
            let versions = ApiVersionsResponse::default().with_api_keys(vec![metadata]);
            versions.encode(&mut response, 3).unwrap();
        } else {
            let brokers = vec![MetadataResponseBroker::default()];
            let metadata = MetadataResponse::default().with_brokers(brokers);
            metadata.encode(&mut response, METADATA_VERSION).unwrap();
        }
        socket.write_u32(response.len() as u32).await?;
        socket.write_all(&response).await?;
    }
}

fn slow_cluster(slow_key: i16) -> Cluster {
    let security = Security::dialed(Arc::new(move |_| {
        let (own, broker) = tokio::io::duplex(4096);
        tokio::spawn(serve(broker, slow_key));
        Ok(own)
    }));
    Cluster::secured("a:1", "test", RETRY_TIMEOUT, security)
}

#[tokio::test]
async fn a_retry_uses_the_connection_of_a_slow_handshake() {
    let cluster = slow_cluster(ApiVersionsRequest::KEY);
    cluster.metadata_with_retry(None).await.unwrap();
}

#[tokio::test]
async fn a_retry_waits_longer_for_slow_metadata() {
    let cluster = slow_cluster(MetadataRequest::KEY);
    cluster.metadata_with_retry(None).await.unwrap();
}

#[tokio::test]
async fn a_handshake_timeout_names_its_step() {
    let security = Security::dialed(Arc::new(|_| {
        let (own, mut silent) = tokio::io::duplex(4096);
        tokio::spawn(async move { silent.read_to_end(&mut Vec::new()).await });
        Ok(own)
    }));
    let cluster = Cluster::secured("a:1", "test", RETRY_TIMEOUT, security);
    let error = cluster.any().await.err().unwrap().to_string();
    assert_eq!(error, "a:1: can't connect: ApiVersions request: timed out");
}
