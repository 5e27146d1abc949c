//! Starts the components of a broker above its store and Raft node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use drave_auth::accounts::Accounts;
use drave_auth::audit::recorder::Recorder;
use drave_auth::authorizer::Authorizer;
use drave_auth::kerberos::Kerberos;
use drave_auth::oauth::Provider;
use drave_config::memory::Memory;
use drave_config::{AuditFailurePolicy, Config, cluster_id_file};
use drave_groups::{Groups, GroupsConfig, offset_expiry};
use drave_kafka_server::Options;
use drave_kafka_server::listener::{Access, Server};
use drave_metadata::audit_topic;
use drave_metadata::broker::{catch_up, follower_lag};
use drave_metadata::state::image::Endpoint;
use drave_metadata::{Metadata, PersistClusterId};
use drave_mirror::Mirroring;
use drave_partition::Partitions;
use drave_partition::disk::Disk;
use drave_raft::{ParkingPolicy, RaftNode};
use drave_registry::{Budgets, Registry};
use drave_remote::{Connector, Remote};
use drave_storage::SharedStore;
use futures_util::future::LocalBoxFuture;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::broker::Broker;
use crate::broker_records;
use crate::dead_letters;
use crate::handlers::dispatch::Handlers;
use crate::handlers::throttling::Throttling;
use crate::schema_registry::log::TopicLog;
use crate::schema_registry::validation::SchemaValidator;
use crate::transactions::Transactions;

/// A broker and its background tasks.
pub type Started = (Arc<Broker>, Vec<JoinHandle<()>>);

/// Starts the broker's components on top of its store and Raft node. The caller must abort the
/// returned tasks at shutdown.
pub fn start_parts(
    config: Arc<Config>,
    raft: Arc<RaftNode>,
    store: SharedStore,
    disk: Arc<Disk>,
    endpoints: Vec<Endpoint>,
    persist_cluster_id: PersistClusterId,
) -> LocalBoxFuture<'static, anyhow::Result<Started>> {
    // Boxed, so that the tasks are compiled in this crate and not in the caller's.
    Box::pin(assemble(
        config,
        raft,
        store,
        disk,
        endpoints,
        persist_cluster_id,
        Arc::new(drave_remote::connect),
    ))
}

pub(crate) async fn assemble(
    config: Arc<Config>,
    raft: Arc<RaftNode>,
    store: SharedStore,
    disk: Arc<Disk>,
    endpoints: Vec<Endpoint>,
    persist_cluster_id: PersistClusterId,
    connector: Connector,
) -> anyhow::Result<Started> {
    raft.set_parking(ParkingPolicy {
        idle: Duration::from_millis(config.replica_park_after_ms),
        budget_bytes: Memory::of(&config).running_replicas,
        ..ParkingPolicy::default()
    });
    let accounts = Accounts::load(config.sasl_admin_password_file.as_deref())?;
    let token_provider = Provider::load(&config).await?;
    let kerberos = Kerberos::load(&config).await?;
    let settings = drave_metadata::Settings {
        endpoints,
        peer_address: config.peer_advertised().clone(),
        rack: config.rack.clone(),
        peers: config.brokers(),
        coordinator_groups: config.coordinator_groups as usize,
        default_replication_factor: config.default_replication_factor,
        partitions_max: config.partitions_max as usize,
        no_bootstrap_reason: cluster_id_file::no_bootstrap_reason(&config),
    };
    let metadata =
        Metadata::start(settings, raft.clone(), store.clone(), persist_cluster_id).await?;
    let clock = raft.clock();
    let audit = Recorder::new(
        config.node_id,
        audit_topic::is_on(&config),
        config.audit_failure_policy == AuditFailurePolicy::Reject,
        Arc::new(move || clock.now_ms()),
    );
    let authorizer = Arc::new(Authorizer::new(&config, metadata.watch()).with_audit(audit.clone()));
    let (groups, groups_task) =
        Groups::start(raft.clone(), metadata.watch(), GroupsConfig::of(&config));
    let partitions = Partitions::start(
        config.clone(),
        raft.clone(),
        store.clone(),
        metadata.clone(),
        disk,
    );
    let schemas = TopicLog::new(
        raft.clone(),
        metadata.clone(),
        partitions.clone(),
        store.never_blocks(),
    );
    let memory = Memory::of(&config);
    let budgets = Budgets {
        stored_bytes: memory.stored_schemas,
        parsed_bytes: memory.parsed_schemas,
    };
    let registry = Registry::new(schemas.clone(), budgets);
    let (transactions, transactions_upkeep) = Transactions::start(
        &config,
        raft.clone(),
        metadata.clone(),
        groups.clone(),
        partitions.clone(),
    );
    let (remote, remote_task) = Remote::start(
        config.clone(),
        raft.clone(),
        metadata.clone(),
        groups.clone(),
        partitions.clone(),
        audit.clone(),
        connector,
    );
    let (mirrors, mirrors_task) = Mirroring::start(
        config.clone(),
        raft.clone(),
        metadata.clone(),
        groups.clone(),
        partitions.clone(),
        remote.clone(),
        authorizer.clone(),
        audit.clone(),
        registry.clone(),
    );
    let lag_ms_max = Duration::from_millis(config.replica_lag_time_max_ms);
    let mut tasks = vec![
        groups_task,
        mirrors_task,
        remote_task,
        transactions_upkeep,
        tokio::spawn(registry.follow()),
        tokio::spawn(offset_expiry::run(groups.clone(), metadata.clone())),
        tokio::spawn(follower_lag::run(metadata.clone(), lag_ms_max)),
        tokio::spawn(catch_up::sampler::run(metadata.clone())),
    ];
    if let Some(provider) = &token_provider {
        tasks.push(tokio::spawn(provider.watch(raft.retries().clone())));
    }
    let broker = Arc::new(Broker {
        elections: Default::default(),
        config,
        raft,
        store,
        metadata,
        partitions,
        groups,
        transactions,
        mirrors,
        remote,
        schema_validator: SchemaValidator::new(registry.clone()),
        registry,
        accounts,
        token_provider,
        kerberos,
        authorizer,
        audit,
        is_stopping: Default::default(),
        has_staying_consumers: Default::default(),
        http_stopping: Default::default(),
        key_maps: Arc::default(),
        quotas: Arc::default(),
        request_metrics: Arc::default(),
        metrics_text: Default::default(),
        collectors: Default::default(),
        unreadable_table: Default::default(),
        outdated_directories: Default::default(),
        has_corrupt_table: Default::default(),
        unreconciled_partitions: Default::default(),
    });
    schemas.attach(&broker);
    broker_records::serve(&broker);
    crate::holding_offsets::serve(&broker);
    crate::rest_records::serve(&broker);
    crate::handlers::records::rest_reads::serve(&broker);
    tasks.push(dead_letters::start(&broker));
    tasks.extend(crate::audit_writer::start(&broker));
    Ok((broker, tasks))
}

/// Serves Kafka clients with the broker's handlers and quotas. Returns the server, and the task
/// that applies quota changes, which the caller must abort at shutdown.
pub fn serve_clients(
    broker: &Arc<Broker>,
    listeners: Vec<(TcpListener, Access)>,
    options: Options,
) -> io::Result<(Server, JoinHandle<()>)> {
    let handlers = Arc::new(Throttling {
        handlers: Handlers(broker.clone()),
        quotas: broker.quotas.clone(),
    });
    let quotas = tokio::spawn(broker.quotas.clone().follow(broker.metadata.watch()));
    let responses = broker.partitions.response_budget.clone();
    Ok((
        Server::start(listeners, handlers, options, responses)?,
        quotas,
    ))
}
