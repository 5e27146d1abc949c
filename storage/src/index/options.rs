//! The options of the engine and of RocksDB, with the reasons for their values.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, Options,
};

use crate::error::StorageError;
use crate::fatal::fatal;
use crate::index::keys;
use crate::limits::{
    BLOCK_CACHE_BYTES_DEFAULT, QUEUE_BYTES_MAX_DEFAULT, READ_BUFFER_BYTES_DEFAULT,
    TAIL_CACHE_BYTES_DEFAULT, WRITE_BUFFER_BYTES_DEFAULT,
};
use crate::space::sizes::Sizes;

/// Options of an engine. With the defaults, a broker's memory stays below 300 MB.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// Bytes of the tail caches of all groups, and of the unused [`crate::FRAME_BUFFERS`].
    pub tail_cache_bytes: usize,
    /// Bytes that may be queued before `submit` waits.
    pub queue_bytes_max: usize,
    /// Size of a journal segment. `None` derives it from the disk size.
    pub segment_bytes: Option<u32>,
    /// Size of one memtable of entries, which holds payload locations and small payloads. There are
    /// up to 3.
    pub write_buffer_bytes: usize,
    /// Bytes of the block cache: keys, indexes and state that were read from disk.
    pub block_cache_bytes: usize,
    /// Bytes of the reusable buffers for reads of blocks.
    pub read_buffer_bytes: usize,
    /// Tables and files of the journal that are open at once. `None`: unlimited.
    pub open_files_max: Option<usize>,
    /// Bytes that producers must leave free on the disk. `None` derives them from the disk size.
    pub reserve_bytes: Option<u64>,
    /// Whether the store keeps a ballast file, which it deletes when the disk is full.
    pub keeps_ballast: bool,
    /// Called when corruption is found outside of payloads, after which no read can be trusted. The
    /// default aborts the process.
    pub on_corruption: fn(&StorageError),
}

impl Default for EngineOptions {
    fn default() -> EngineOptions {
        EngineOptions {
            tail_cache_bytes: TAIL_CACHE_BYTES_DEFAULT,
            queue_bytes_max: QUEUE_BYTES_MAX_DEFAULT,
            segment_bytes: None,
            write_buffer_bytes: WRITE_BUFFER_BYTES_DEFAULT,
            block_cache_bytes: BLOCK_CACHE_BYTES_DEFAULT,
            read_buffer_bytes: READ_BUFFER_BYTES_DEFAULT,
            open_files_max: None,
            reserve_bytes: None,
            keeps_ballast: false,
            on_corruption: |error| fatal("reading", error),
        }
    }
}

pub(crate) fn database(options: &EngineOptions, sizes: &Sizes) -> Options {
    let mut db = Options::default();
    db.create_missing_column_families(true);
    db.set_paranoid_checks(true);
    // The journal replaces the write-ahead log, so all column families must be mutually consistent
    // after a crash.
    db.set_atomic_flush(true);
    // Earlier versions had a write-ahead log. Its recovery stops at the first corrupt record; the
    // watermark shows whether synced data was lost.
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Files are synced incrementally, or journal syncs would wait for many pages at once.
    db.set_bytes_per_sync(1 << 20);
    // Limit the manifest's size, because every startup reads it twice.
    db.set_max_manifest_file_size(sizes.table_bytes.max(1 << 20) as usize);
    // RocksDB closes the least used files beyond this limit. Running out of descriptors would abort
    // the process.
    let open_files_max = (options.open_files_max).map(|max| i32::try_from(max - max / 2));
    db.set_max_open_files(open_files_max.and_then(Result::ok).unwrap_or(-1));
    db.set_advise_random_on_open(false);
    db.set_skip_stats_update_on_db_open(true);
    db.set_avoid_unnecessary_blocking_io(true);
    // There is only one writer thread.
    db.set_allow_concurrent_memtable_write(false);
    db.set_enable_write_thread_adaptive_yield(false);
    db.set_max_background_jobs(2);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db.set_keep_log_file_num(3);
    db.set_max_log_file_size((sizes.table_bytes / 8).max(256 << 10) as usize);
    let is_stepped = sizes.is_stepped;
    if is_stepped {
        // The default of 16 threads per column family costs a simulation 10% of its time.
        db.set_max_file_opening_threads(1);
    }
    // The bindings have no setters for these options, which keep RocksDB from freeing many blocks
    // at once, including preallocated blocks, because a large discard stalls syncs.
    db.get_options_from_string(format!(
        "allow_fallocate=false;env=quiet-files;avoid_flush_during_shutdown={is_stepped}"
    ))
    .expect("drave-rocksdb registers the quiet-files environment")
}

/// Enables the verification of an earlier version's write-ahead logs. Each log records where the
/// previous one ended, so recovery also stops at a truncated log that other logs follow.
pub(crate) fn verify_write_ahead_logs(db: &mut Options) {
    *db = (db.get_options_from_string("track_and_verify_wals=true"))
        .expect("RocksDB 10 and later support track_and_verify_wals");
}

/// Options of the column families, which share a block cache.
pub(crate) struct Families {
    log: Options,
    state: Options,
    pub(crate) runs: Options,
    others: Options,
}

impl Families {
    /// The column families of a database. The column family of the runs may not exist yet.
    pub(crate) fn descriptors(&self, has_runs: bool) -> Vec<ColumnFamilyDescriptor> {
        let runs = has_runs.then_some((keys::RUNS, &self.runs));
        let families = [
            (keys::LOG, &self.log),
            (keys::STATE, &self.state),
            (DEFAULT_COLUMN_FAMILY_NAME, &self.others),
        ];
        let families = families.into_iter().chain(runs);
        families
            .map(|(name, options)| ColumnFamilyDescriptor::new(name, options.clone()))
            .collect()
    }
}

/// Options of the column families. Without `compacts`, RocksDB starts no compaction.
pub(crate) fn families(options: &EngineOptions, sizes: &Sizes, compacts: bool) -> Families {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    // A key begins with its group, and entries are appended in key order. With this option, an
    // insert starts at the group's previous insert, instead of searching the whole memtable.
    let appended = Options::default()
        .get_options_from_string("memtable_insert_with_hint_prefix_extractor=fixed:8")
        .expect("RocksDB supports insert hints");
    let family = |base, memtable_bytes: u64, memtables| {
        let mut family = family(base, &cache, sizes);
        family.set_disable_auto_compactions(!compacts || sizes.is_stepped);
        if !sizes.is_stepped {
            family.set_write_buffer_size(memtable_bytes as usize);
        }
        family.set_max_write_buffer_number(memtables);
        family
    };
    Families {
        log: family(appended, sizes.memtable_bytes, 3),
        state: family(Options::default(), sizes.table_bytes.min(8 << 20), 2),
        runs: family(Options::default(), sizes.memtable_bytes / 4, 2),
        others: family(Options::default(), sizes.table_bytes, 2),
    }
}

fn family(mut family: Options, cache: &Cache, sizes: &Sizes) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size((sizes.table_bytes / 4).min(16 << 10) as usize);
    // Index blocks go into the block cache. Otherwise the indexes of all open tables would stay in
    // memory. A two-level index keeps the read after a cache miss small. There are no Bloom
    // filters, because nearly all reads are seeks.
    table.set_cache_index_and_filter_blocks(true);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::None);
    // These options keep every compaction within `Sizes::compaction_bytes`. A compaction from level
    // 0 includes all of level 0 and the base level.
    family.set_target_file_size_base(sizes.table_bytes);
    family.set_max_bytes_for_level_base(4 * sizes.table_bytes);
    family.set_max_compaction_bytes(16 * sizes.table_bytes);
    let level_0_tables = (16 * sizes.table_bytes / sizes.memtable_bytes.max(1)).min(36) as i32;
    family.set_level_zero_stop_writes_trigger(level_0_tables);
    family.set_level_zero_slowdown_writes_trigger((level_0_tables - 4).min(20));
    family
}
