//! Divides RocksDB's source files into translation units.

/// Files that run for each key or block that drave writes, reads, flushes or compacts.
const HOT: &[&str] = &[
    "cache/cache_key.cc",
    "cache/lru_cache.cc",
    "db/arena_wrapped_db_iter.cc",
    "db/builder.cc",
    "db/compaction/compaction_iterator.cc",
    "db/compaction/compaction_outputs.cc",
    "db/db_impl/db_impl_write.cc",
    "db/db_iter.cc",
    "db/dbformat.cc",
    "db/memtable.cc",
    "db/output_validator.cc",
    "db/range_",
    "db/write_batch.cc",
    "db/write_thread.cc",
    "memory/arena.cc",
    "memory/concurrent_arena.cc",
    "memtable/skiplistrep.cc",
    "port/port_posix.cc",
    "table/block_based/block.cc",
    "table/block_based/block_based_table_builder.cc",
    "table/block_based/block_based_table_iterator.cc",
    "table/block_based/block_based_table_reader.cc",
    "table/block_based/block_builder.cc",
    "table/block_based/flush_block_policy.cc",
    "table/block_based/full_filter_block.cc",
    "table/block_fetcher.cc",
    "table/compaction_merging_iterator.cc",
    "table/format.cc",
    "table/get_context.cc",
    "table/merging_iterator.cc",
    "util/cleanable.cc",
    "util/coding.cc",
    "util/comparator.cc",
    "util/hash.cc",
    "util/random.cc",
    "util/thread_local.cc",
    "util/xxhash.cc",
];

/// Files that are unreachable from the functions that drave calls. The linker reports an undefined
/// symbol if drave starts to use one. In an unoptimized build, `DB::open` also refers to read-only,
/// secondary and TTL databases.
const UNUSED: &[&str] = &[
    "db/db_impl/db_impl_follower.cc",
    "db/experimental.cc",
    "db/repair.cc",
    "env/fs_on_demand.cc",
    "table/adaptive/",
    "table/external_table.cc",
    "table/sst_file_dumper.cc",
    "table/sst_file_reader.cc",
    "test_util/transaction_test_util.cc",
    "tools/",
    // librocksdb-sys ships a copy of this file with the version filled in.
    "util/build_version.cc",
    // `src/checksum.cc` includes these.
    "util/crc32c",
    "util/auto_tune_compressor.cc",
    "util/simple_mixed_compressor.cc",
    "utilities/agg_merge/",
    "utilities/backup/",
    "utilities/blob_db/",
    "utilities/cache_dump_load",
    "utilities/cassandra/",
    "utilities/checkpoint/",
    "utilities/copy_engine/",
    "utilities/debug.cc",
    "utilities/env_mirror.cc",
    "utilities/fault_injection_",
    "utilities/option_change_migration/",
    "utilities/options/",
    "utilities/persistent_cache/",
    "utilities/secondary_index/",
    "utilities/simulator_cache/",
    "utilities/sorted_run_builder/",
    "utilities/transactions/lock/",
    "utilities/transactions/optimistic_",
    "utilities/transactions/pessimistic_",
    "utilities/transactions/transaction_",
    "utilities/transactions/write_",
];

/// Each unit spends several seconds on the same headers. Fewer units would need over 2 GB each.
const HOT_UNITS: usize = 2;
const COLD_UNITS: usize = 5;

/// The text of each translation unit.
#[derive(Hash)]
pub(crate) struct Units {
    pub(crate) hot: Vec<String>,
    pub(crate) cold: Vec<String>,
}

/// Divides the files in `list`, which has one path per line.
///
/// Fails if a prefix above matches no file, because an update of RocksDB may have moved hot code.
pub(crate) fn units(list: &str) -> Result<Units, String> {
    let files: Vec<&str> = list.split_whitespace().collect();
    let is_stale = |prefix: &&&str| !files.iter().any(|file| file.starts_with(**prefix));
    if let Some(prefix) = HOT.iter().chain(UNUSED).find(is_stale) {
        return Err(format!("RocksDB has no source file {prefix}"));
    }
    let (hot, cold): (Vec<&str>, Vec<&str>) = files
        .into_iter()
        .filter(|file| !is_listed(file, UNUSED))
        .partition(|file| is_listed(file, HOT));
    Ok(Units {
        hot: join(&hot, HOT_UNITS),
        cold: join(&cold, COLD_UNITS),
    })
}

fn is_listed(file: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| file.starts_with(prefix))
}

fn join(files: &[&str], units: usize) -> Vec<String> {
    let include = |file: &&str| ["#include \"", file, "\"\n"].concat();
    let chunks = files.chunks(files.len().div_ceil(units));
    chunks
        .map(|files| files.iter().map(include).collect())
        .collect()
}
