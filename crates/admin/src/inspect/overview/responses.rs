//! [`BrokerResponses`]: the requests that the overview sends to one broker, and their responses.

use std::collections::BTreeMap;

use drave_api::broker::{BrokerStatus, Status};
use drave_api::upgrade_fields::health::BrokerHealth;
use drave_base::utc;
use drave_client::{ClientError, Connection, host_port, metadata_request};
use kafka_protocol::messages::MetadataResponse;

use super::BrokerLine;
use crate::inspect::controller::{Described, REQUEST_TIMEOUT, try_describe};
use crate::inspect::visibility::Hidden;
use crate::query::ask;

pub(super) struct BrokerResponses {
    /// The address that the requests were sent to.
    pub(super) address: String,
    pub(super) metadata: MetadataResponse,
    described: Option<Described>,
    /// Requested only from a broker that has reported its health. The health does not depend on it.
    pub(super) status: Option<Result<BrokerStatus, ClientError>>,
    /// The local time at the midpoint of the request for the status.
    pub(super) status_at_ms: i64,
}

impl BrokerResponses {
    pub(super) async fn of(connection: &Connection) -> Result<BrokerResponses, ClientError> {
        let request = metadata_request()
            .with_topics(None)
            .with_allow_auto_topic_creation(false);
        let described = try_describe(connection).await?;
        let metadata = connection.call(&request, REQUEST_TIMEOUT).await?;
        if metadata.brokers.is_empty() {
            return Err(ClientError::NotReady(connection.address().to_owned()));
        }
        let began_ms = utc::now_ms();
        let status = if described.as_ref().is_some_and(|it| it.health.is_some()) {
            Some(ask(connection, Status, REQUEST_TIMEOUT).await)
        } else {
            None
        };
        Ok(BrokerResponses {
            address: connection.address().to_owned(),
            metadata,
            described,
            status,
            status_at_ms: began_ms.midpoint(utc::now_ms()),
        })
    }

    pub(super) fn controller(&self) -> Option<i32> {
        let described = self.described.as_ref();
        let described = described.map(|it| *it.cluster.controller_id);
        let controller = described.unwrap_or(*self.metadata.controller_id);
        Some(controller).filter(|id| *id >= 0)
    }

    pub(super) fn health(&self) -> Option<&BrokerHealth> {
        self.described.as_ref()?.health.as_ref()
    }

    pub(super) fn hidden(&self) -> Option<Hidden> {
        Hidden::of(self.described.as_ref()?)
    }

    /// Whether the responding broker refuses broker `id`, because its data directory is stale.
    pub(super) fn refuses_as_stale(&self, id: i32) -> bool {
        match (&self.status, u32::try_from(id)) {
            (Some(Ok(status)), Ok(id)) => status.stale_brokers.contains(&id),
            _ => false,
        }
    }

    /// All brokers in the responses, including fenced ones.
    pub(super) fn brokers(&self) -> BTreeMap<i32, BrokerLine> {
        let mut brokers = BTreeMap::new();
        let mut add = |id: i32, address: String, rack: Option<String>, alive: bool| {
            let line = BrokerLine {
                id,
                address,
                rack,
                alive,
                ..BrokerLine::default()
            };
            brokers.entry(id).or_insert(line);
        };
        for broker in self.described.iter().flat_map(|it| &it.cluster.brokers) {
            let rack = broker.rack.as_ref().map(ToString::to_string);
            let address = match broker.host.as_str() {
                "" => String::new(),
                host => host_port(host, broker.port),
            };
            add(*broker.broker_id, address, rack, !broker.is_fenced);
        }
        for broker in &self.metadata.brokers {
            let rack = broker.rack.as_ref().map(ToString::to_string);
            let address = host_port(&broker.host, broker.port);
            add(*broker.node_id, address, rack, true);
        }
        brokers
    }
}

impl BrokerLine {
    /// Adds what the broker has reported about itself.
    pub(super) fn add_report(&mut self, responses: &BrokerResponses, has_controller: bool) {
        let health = responses.health();
        self.is_stale = health.is_none_or(|it| it.metadata.age_ms != Some(0));
        if let Some(health) = health {
            self.refuses_because = health.refusals.clone();
            self.is_disk_full = health.is_disk_full;
            self.disk_privileged_bytes = health.placement.privileged_bytes;
            self.disk_max_load = Some(health.placement.disk_load_max);
            self.emptied = health.placement.is_emptied;
            let replicas = health.replicas.filter(|_| has_controller);
            self.groups = replicas.map(|it| it.placed);
            self.catching_up = replicas.map(|it| it.catching_up);
        }
        match &responses.status {
            Some(Ok(status)) => {
                self.clock_ahead_ms = Some(status.now_ms - responses.status_at_ms);
                self.open_files_max = Some(status.open_files_max);
                self.erasure = Some(status.erasure.clone());
                self.refused_clients = status.refused_clients.clone();
            }
            Some(Err(error)) => self.status_error = Some(error.to_string()),
            None => {}
        }
    }
}
