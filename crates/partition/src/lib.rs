//! Partitions. Each partition stores its records in the log of its own Raft group.
//!
//! The crate has five layers. A module imports only from its own layer and from earlier ones:
//!
//! 1. `state`: the replicated state, the state machine that changes it, and the [`log`].
//! 2. `replica`: a [`Partition`], which is one open replica with its in-memory state.
//! 3. `requests`: [`Partitions`], which finds the replicas on this broker, and the request paths.
//! 4. `background`: retention, purging, log compaction and the bounds on producer state.
//! 5. `manager`: opens and closes replicas according to the metadata.
//!
//! Produce pushes batches into a partition's [`append::Appender`]. When the entry is committed, the
//! state machine assigns the offsets and publishes them in the [`view`]. Fetch reads the [`log`],
//! and waits in its [`fetch_context`]. Except for fetch and share sessions, this crate does not
//! depend on Kafka's request types.
//!
//! A feature that spans layers, such as compaction, has a module of the same name in each of them.
//! The layers are private. This file starts them, and exports their public modules by feature.

// The simulation can pause the tasks of a broker.
#[cfg(feature = "simulation")]
extern crate drave_simulation as tokio;

mod background;
pub mod limits;
mod manager;
mod replica;
mod requests;
mod state;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use drave_base::response_budget::ResponseBudget;
use drave_config::Config;
use drave_config::memory::Memory;
use drave_metadata::Metadata;
use drave_raft::RaftNode;
use drave_storage::{SharedStore, Unpoisoned};
use tokio::sync::Semaphore;

use self::background::compaction::catch_up::PrefixCopies;
use self::replica::compaction::throttle::Pace;
use self::replica::disk::Disk;
use self::replica::share::queue::QueueMemory;
use self::replica::share::undeliverable::DeadLetterCounts;
use self::requests::fetch_sessions::FetchSessions;
use self::requests::share::sessions::ShareSessions;
use crate::limits::STORE_READS_MAX;

pub use self::background::time_checks::TimeChecks;
pub use self::replica::{Partition, append, backup_pin, disk, lag, traffic, verifications};
pub use self::requests::{
    Partitions, batch_error, delayed_fetch, fetch_context, fetch_sessions, follower_fetch, holds,
    incoming, irreversible, prefetch, registry,
};
pub use self::state::{isolation, log, producers, view};

/// Log compaction.
pub mod compaction {
    pub use crate::background::compaction::kept_records;
    pub use crate::replica::compaction::throttle;
    pub use crate::state::compaction::permit::{Expired, Permit};
}

/// Imported batches: records of another cluster that keep their offsets.
pub mod import {
    pub use crate::requests::import::{entries, leader};
    pub use crate::state::import::state;
}

/// Share groups (KIP-932).
pub mod share {
    pub use crate::replica::share::*;
    pub use crate::requests::share::{peers, sessions};
    pub use crate::state::share::{ranges, stored};
}

/// The replicated state of a partition's records in remote storage.
pub mod tiers {
    pub use crate::requests::tiers as leader;
    pub use crate::state::tiers::{chain, manifest};
}

impl Partitions {
    /// Starts the tasks that open and close replicas according to the metadata, enforce retention
    /// and bound the producer state.
    pub fn start(
        config: Arc<Config>,
        raft: Arc<RaftNode>,
        store: SharedStore,
        metadata: Arc<Metadata>,
        disk: Arc<Disk>,
    ) -> Arc<Partitions> {
        let memory = Memory::of(&config);
        let cleaning_rate = config.log_cleaner_io_max_bytes_per_second;
        let cleaning = Pace::new(cleaning_rate, Arc::clone(&disk));
        let partitions = Arc::new(Partitions {
            cleaning: Arc::new(cleaning),
            share_sessions: ShareSessions::new(config.group_share_max_share_sessions as usize),
            config,
            clock: raft.clock(),
            disk,
            peers: raft.watch_peers(),
            fetch_sessions: FetchSessions::new(
                memory.fetch_sessions,
                memory.fetch_session_partitions,
            ),
            share_queues: QueueMemory::new(memory.share_queues),
            dead_letters: DeadLetterCounts::default(),
            response_budget: ResponseBudget::new(memory.responses),
            prefetcher: prefetch::Prefetcher::new(memory.read_ahead, store.never_blocks()),
            registry: ArcSwap::default(),
            holding_offsets: holds::offsets::SharedRead::default(),
            lease_renewers: follower_fetch::Renewers::default(),
            lease_requests: follower_fetch::UnsentRequests::default(),
            declines_leases: AtomicBool::new(false),
            store_read_permits: Arc::new(Semaphore::new(STORE_READS_MAX)),
            cpu_permits: Arc::new(Semaphore::new(
                std::thread::available_parallelism().map_or(1, usize::from),
            )),
            never_blocks: store.never_blocks(),
            published: tokio::sync::watch::Sender::default(),
            tasks: Mutex::default(),
            raft: Arc::clone(&raft),
            store: Arc::clone(&store),
            erasure: requests::erasure::Progress::default(),
            metadata: Arc::clone(&metadata),
        });
        partitions
            .raft
            .set_side_data(PrefixCopies(Arc::downgrade(&partitions)));
        background::compaction::serve(&partitions);
        requests::share::peers::serve(&partitions);
        requests::share::waiting::serve(&partitions);
        follower_fetch::serve(&partitions);
        let manager = manager::Manager::new(Arc::clone(&partitions), raft, store, memory.queued);
        let tasks = vec![
            tokio::spawn(manager.run(metadata.watch())),
            tokio::spawn(background::retention::run(Arc::clone(&partitions))),
            tokio::spawn(background::erasure::run(Arc::clone(&partitions))),
            tokio::spawn(background::producer_bounds::run(Arc::clone(&partitions))),
            tokio::spawn(background::share_queues::run(Arc::clone(&partitions))),
            tokio::spawn(background::compaction::task::run(Arc::clone(&partitions))),
        ];
        *partitions.tasks.lock().unpoisoned() = tasks;
        partitions
    }

    /// Stops the background tasks. Open replicas are closed with the Raft node.
    pub fn stop(&self) {
        self.cleaning.stop();
        let mut tasks = self.tasks.lock().unpoisoned();
        for task in tasks.drain(..) {
            task.abort();
        }
    }
}
