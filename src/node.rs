//! Wires the parts of a broker, starts them and stops them.
//!
//! Startup order: the check for older brokers, listeners, data directory, store, Raft node,
//! metadata, coordinators, partitions, client server. Listeners precede the data directory, so that
//! a port in use is detected before anything changes.
//! On shutdown, the broker finishes the requests of its HTTP APIs. It transfers its leaderships and
//! is fenced while it still serves Kafka clients. It then stops the components in reverse order.
//!
//! rustc compiles generic functions and `async fn` bodies in the crate that uses them. Code that
//! runs per request or per partition is therefore started through non-generic functions that spawn
//! a task or return a boxed future, so that it is optimized with its own crate.

use std::future::{Future, ready};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use drave_admin::balancer;
use drave_auth::expiry;
use drave_auth::peers::PeerTls;
use drave_base::version;
use drave_broker::audit_writer;
use drave_broker::broker::Broker;
use drave_broker::collectors::ScrubMetrics;
use drave_broker::disk_reports;
use drave_broker::envelope;
use drave_broker::lag;
use drave_broker::recovery;
use drave_broker::scrub;
use drave_broker::shutdown;
use drave_broker::startup::{serve_clients, start_parts};
use drave_cli::deployment;
use drave_config::memory::Memory;
use drave_config::{Config, HostPort, OnCorruption};
use drave_http::http_server::serve_http;
use drave_http::rest;
use drave_http::schema_registry;
use drave_kafka_server::listener::Server;
use drave_metadata::name_brokers;
use drave_metadata::state::feature_level;
use drave_metadata::state::image::Endpoint;
use drave_metadata::state::names::kafka_uuid;
use drave_partition::disk::Disk;
use drave_raft::{NodeConfig, PeerListener, RaftNode, Rejected, ReplicaId, Security};
use drave_storage::generation::Fence;
use drave_storage::{DataDirectory, StorageError, Unpoisoned};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::cli::recover;
use crate::client_listeners::{ClientListeners, bind};
use crate::cluster_id_file;
use crate::data_directory;
use crate::descriptors::{DescriptorBudget, Optional, raise_limit};
use crate::divergence;
use crate::http_listeners::{REGISTRY, REST, console_access};
use crate::older_brokers;
use crate::service_manager;
use crate::shutdown::{API_DRAIN, CONSOLE_DRAIN, finish, with_deadlines};
use crate::stored_level;

struct Running {
    broker: Arc<Broker>,
    clients: Server,
    http: JoinHandle<()>,
    stop_http: watch::Sender<bool>,
    /// The listeners of the schema registry and of HTTP produce.
    apis: Vec<JoinHandle<()>>,
    tasks: Vec<JoinHandle<()>>,
    /// Locks the data directory for as long as the broker runs.
    directory: Arc<DataDirectory>,
    /// Secures the connections to other brokers.
    security: Option<Arc<dyn Security>>,
}

/// Runs a broker until `shutdown` resolves, then stops it cleanly.
pub(crate) async fn run(config: Config, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let data = config.data.display().to_string();
    let (id, on_corruption) = (config.node_id, config.on_corruption);
    let signs_of_life = service_manager::spawn_watchdog();
    let running = start(config).await?;
    service_manager::started();
    let security = running.security.clone();
    let older_peer = older_brokers::found(&running.broker, &running.directory, security);
    let end = tokio::select! {
        () = shutdown => End::Shutdown,
        (reason, by) = running.broker.raft.rejected() => End::Rejected(reason, by),
        broker = older_peer => End::OlderPeer(broker),
        () = running.broker.raft.outdated() => End::Outdated(running.directory.mark_outdated()),
        fence = running.broker.raft.fenced() => End::Unusable(fenced(&running.directory, fence)),
        error = stored_level::follow(&running.broker, &running.directory) => End::Unusable(error),
        reason = divergence::found(&running.broker, &running.directory) => End::Undecided(reason),
        error = data_directory::replaced() => End::Replaced(error),
    };
    match &end {
        // The shutdown can abort before it returns the error, if the directory was deleted.
        End::Replaced(error) => warn!(%error, "stopping"),
        _ => info!("stopping"),
    }
    service_manager::stopping();
    let raft = running.broker.raft.clone();
    with_deadlines(running.stop(&end), &raft, &data).await;
    drop(raft);
    signs_of_life.abort();
    info!("stopped");
    match end {
        End::Shutdown => Ok(()),
        End::Undecided(error) | End::Unusable(error) | End::Replaced(error) => Err(error.into()),
        End::Rejected(Rejected::OtherCluster, by) => bail!(
            "data directory {data} belongs to another cluster, according to {}: set peers to the \
             brokers of its own cluster, or start with an empty directory",
            name_brokers(&by)
        ),
        End::Rejected(Rejected::IdInUse, by) => bail!(
            "another broker {id} is already running with a data directory other than {data}, \
             according to {}: stop that broker first, or give this broker a unique node_id",
            name_brokers(&by)
        ),
        End::Rejected(Rejected::OldBinary, by) => bail!(
            "this version of drave is too old for the cluster, according to {}: upgrade this \
             broker to the version that the other brokers run",
            name_brokers(&by)
        ),
        End::OlderPeer(broker) => Err(older_brokers::error(&[broker])),
        End::Outdated(error) => {
            if on_corruption == OnCorruption::Replace {
                drave_broker::restart::restart_process(&error);
            }
            Err(error.into())
        }
    }
}

/// Why a broker stops.
enum End {
    Shutdown,
    /// The listed brokers reject this broker.
    Rejected(Rejected, Vec<u32>),
    /// That broker runs below the lowest feature level of this version.
    OlderPeer(u32),
    /// The other brokers have seen a later state of this broker's data directory.
    Outdated(StorageError),
    /// The other brokers have lost entries that were committed on this broker.
    Undecided(StorageError),
    /// The data directory is fenced, or has a feature level that this binary does not support.
    Unusable(StorageError),
    /// The configured path leads to another directory. The open directory is still usable.
    Replaced(StorageError),
}

fn fenced(directory: &DataDirectory, fence: Fence) -> StorageError {
    StorageError::Directory {
        path: directory.path().display().to_string(),
        reason: fence.to_string(),
    }
}

async fn start(mut config: Config) -> anyhow::Result<Running> {
    let clients_max = config.max_connections as usize;
    let brokers = config.brokers().len();
    let files = DescriptorBudget::of(raise_limit()?, clients_max, brokers, Optional::of(&config))?;
    let peer_tls = PeerTls::of(&config)?;
    let security = peer_tls.clone().map(|tls| tls as Arc<dyn Security>);
    // With a bound peer port, brokers that start together would wait for each other's responses.
    older_brokers::check(&config, security.clone()).await?;
    let clients = ClientListeners::open(&config).await?;
    let HostPort { host, port } = &config.peer_listen;
    let peers = PeerListener::bind((host.as_str(), *port)).await;
    let peers =
        peers.with_context(|| format!("cannot listen for peers on {}", config.peer_listen))?;
    let http = bind("http", &config.http_listen).await?;
    let registry = REGISTRY.bind(&mut config.schema_registry_listen).await?;
    let rest = REST.bind(&mut config.rest_listen).await?;
    let config = Arc::new(config);
    let opened = data_directory::open(&config, files.store, security.clone());
    let (directory, store) = opened.await?;
    let cluster_id = directory.cluster_id().map(uuid::Uuid::from_u128);
    let memory = Memory::of(&config);
    info!(
        version = version::text(),
        broker = config.node_id,
        data = %config.data.display(),
        cluster = cluster_id.map_or_else(|| "none yet".to_owned(), kafka_uuid),
        clients = clients.addresses(),
        advertised = clients.advertised(),
        peers = %peers.local_addr()?,
        http = %http.local_addr()?,
        request_bytes_max = config.socket_request_max_bytes,
        request_bytes_in_flight_max = memory.requests,
        tail_cache_bytes = memory.tail_cache,
        "starting"
    );
    let ClientListeners {
        sockets,
        endpoints,
        open,
    } = clients;
    let is_hidden =
        |endpoint: &Endpoint| config.is_unreachable_for_remote_clients(&endpoint.address);
    if endpoints.iter().all(is_hidden) {
        warn!(
            advertised = %endpoints[0].address,
            "clients on other machines cannot connect: set listen, and set advertise if clients \
             use a different address"
        );
    }
    warn_of_deployment(config.clone())?;
    log_shares(&config, &files);
    let ledger = store.ledger().context("the store has no space ledger")?;
    let disk = Disk::of(ledger.clone(), config.node_id);
    let raft = RaftNode::start(
        NodeConfig {
            replica: ReplicaId {
                broker: config.node_id,
                directory: directory.directory_id(),
            },
            directory: Some(directory.clone()),
            cluster_id: directory.cluster_id(),
            peers: config.brokers(),
            listener: peers,
            peer_dead_after: Duration::from_millis(config.peer_dead_after_ms),
            peers_max: files.peers,
            levels: feature_level::SUPPORTED,
            security: security.clone(),
        },
        store.clone(),
    )
    .await?;
    raft.set_flow_budget(memory.in_flight);
    // Lost brokers that boot together could otherwise elect leaders, serve clients and write to the
    // bucket before they reach a survivor.
    if let Err(fence) = raft.first_handshakes().await {
        raft.shutdown().await;
        return Err(fenced(&directory, fence).into());
    }
    // A broker that is its own majority would raise the feature level at once.
    let older = tokio::select! {
        biased;
        broker = raft.older_peer() => Some(broker),
        () = ready(()) => None,
    };
    if let Some(broker) = older {
        raft.shutdown().await;
        return Err(older_brokers::error(&[broker]));
    }
    let persist_cluster_id = {
        let (directory, config) = (directory.clone(), config.clone());
        Box::new(move |cluster_id: uuid::Uuid| {
            directory.set_cluster_id(cluster_id.as_u128())?;
            cluster_id_file::record(&config, &directory)
        })
    };
    let (broker, mut tasks) = start_parts(
        config,
        raft,
        store,
        disk.clone(),
        endpoints,
        persist_cluster_id,
    )
    .await?;
    tasks.push(disk.watch(broker.raft.clone(), broker.store.clone()));
    tasks.push(tokio::spawn(start_packing(broker.clone())));
    tasks.push(tokio::spawn(data_directory::report_outdated(
        broker.clone(),
    )));
    tasks.push(recovery::start(&broker, directory.clone()).await?);
    drave_metrics::scrape::add_to_bundles(&broker);
    recover::running::serve(&broker);
    disk_reports::measure_privileged_bytes(&broker).await;
    let options = drave_kafka_server::Options {
        connections_max: files.clients,
        ..drave_kafka_server::Options::of(&broker.config)
    };
    let mut expiries = Vec::new();
    for tls in sockets.iter().filter_map(|(_, access)| access.tls.clone()) {
        expiries.push(tls.expiry.clone());
        tasks.push(tokio::spawn(tls.watch()));
    }
    if let Some(tls) = peer_tls {
        tasks.push(tokio::spawn(tls.audit_refusals(broker.audit.clone())));
        expiries.push(tls.expiry.clone());
        tasks.push(tokio::spawn(tls.watch()));
    }
    tasks.push(tokio::spawn(expiry::remind(expiries.clone())));
    let http_access = console_access(&broker, &sockets)?;
    let registry = registry.map(|socket| REGISTRY.secure(&broker, &sockets, socket));
    let rest = rest.map(|socket| REST.secure(&broker, &sockets, socket));
    let (registry, rest) = (registry.transpose()?, rest.transpose()?);
    let open = open + usize::from(rest.as_ref().is_some_and(|it| it.is_open));
    let is_registry_open = registry.as_ref().is_some_and(|it| it.is_open);
    let is_only_registry_open = is_registry_open && open == 0;
    let open = open + usize::from(is_registry_open);
    let (clients, quotas) = serve_clients(&broker, sockets, options)?;
    tasks.push(quotas);
    let is_loopback = http.local_addr()?.ip().is_loopback();
    envelope::serve(&broker);
    disk_reports::serve(&broker);
    tasks.push(disk_reports::start(broker.clone()));
    tasks.push(tokio::spawn(balancer::task(
        broker.metadata.clone(),
        broker.config.clone(),
        envelope::balancer_client(&broker),
    )));
    let scrubbed = Arc::new(Mutex::new(ScrubMetrics::default()));
    let scrub_progress = directory.store_path().join(scrub::PROGRESS_FILE);
    tasks.push(scrub::start(
        broker.clone(),
        scrub_progress,
        scrubbed.clone(),
    ));
    lag::serve(&broker);
    let console = drave_console::start(&broker, &http_access, is_loopback)?;
    tasks.extend(console.tasks);
    let (budget, connections) = (clients.budget(), clients.connections());
    broker.collectors.register(move |metrics| {
        metrics.request_bytes_in_use = budget.in_use();
        metrics.connections = connections.load(Ordering::Relaxed);
        metrics.open_listeners = open;
        metrics.is_only_registry_open = is_only_registry_open;
        metrics.certificates = expiry::days_left(&expiries);
        metrics.scrub = *scrubbed.lock().unpoisoned();
        metrics.forged = console.forged.counts();
    });
    let stop_http = watch::Sender::new(false);
    let http = (http, stop_http.subscribe());
    let http = serve_http(&broker, http, files.http, console.router, http_access);
    let registry =
        registry.map(|it| schema_registry::serve(&broker, it.socket, files.registry, it.access));
    let rest = rest.map(|it| rest::serve(&broker, it.socket, files.rest, it.access));
    Ok(Running {
        broker,
        clients,
        http,
        stop_http,
        apis: registry.into_iter().chain(rest).collect(),
        tasks,
        directory,
        security,
    })
}

/// Starts the store's packer once the broker has metadata. Until then, an old data directory must
/// stay readable for the version that wrote it.
async fn start_packing(broker: Arc<Broker>) {
    let interval = Duration::from_millis(broker.config.pack_interval_ms);
    let mut images = broker.metadata.watch();
    let has_level = images.wait_for(|image| image.feature_level >= feature_level::BASELINE);
    if has_level.await.is_ok() && !interval.is_zero() {
        broker.store.start_packing(interval);
    }
}

/// Uses a detached thread, because slow DNS must delay neither the startup nor the shutdown.
fn warn_of_deployment(config: Arc<Config>) -> std::io::Result<()> {
    let check = move || {
        let misplaced = deployment::misplaced_files(&config).into_iter();
        for warning in misplaced.chain(deployment::unreachable_listeners(&config)) {
            warn!("{warning}");
        }
    };
    std::thread::Builder::new().spawn(check).map(drop)
}

fn log_shares(config: &Config, shares: &DescriptorBudget) {
    let DescriptorBudget {
        limit,
        clients,
        http,
        registry,
        rest,
        peers,
        remote,
        store,
    } = *shares;
    info!(
        limit,
        clients, http, registry, rest, peers, remote, store, "file descriptor budget"
    );
    let configured = config.max_connections as usize;
    if clients < configured {
        warn!(
            max.connections = configured,
            connections = clients,
            limit,
            "the limit of open files allows fewer client connections than configured"
        );
    }
}

impl Running {
    async fn stop(self, end: &End) {
        let is_stalled = self
            .broker
            .raft
            .disk_health(self.broker.config.node_id)
            .is_stalled();
        let is_planned = matches!(end, End::Shutdown) && !is_stalled;
        let allowed = |time| if is_planned { time } else { Duration::ZERO };
        self.broker.http_stopping.send_replace(true);
        finish(self.apis, allowed(API_DRAIN)).await;
        // A broker that must not use its data directory must not transfer leaderships either.
        let is_member = !matches!(end, End::Outdated(_) | End::Unusable(_) | End::OlderPeer(_));
        if is_member {
            shutdown::leave(&self.broker).await;
        }
        self.stop_http.send_replace(true);
        let http = finish(vec![self.http], allowed(CONSOLE_DRAIN));
        tokio::join!(self.clients.stop(), http);
        if self.broker.audit.is_on() && is_member {
            audit_writer::finish(&self.broker).await;
        }
        self.broker.partitions.stop();
        self.broker.metadata.stop();
        self.tasks.iter().for_each(JoinHandle::abort);
        self.broker.raft.shutdown().await;
    }
}
