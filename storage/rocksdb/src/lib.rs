//! Re-exports the crate `rocksdb`, linked to the RocksDB library that `build.rs` compiles.
//!
//! By default librocksdb-sys compiles RocksDB file by file, and each of the 340 files parses the
//! same headers and generates the same inline functions. `.cargo/config.toml` sets
//! `ROCKSDB_LIB_DIR`, so that librocksdb-sys skips that build. If cargo does not read that file,
//! `build.rs` uses the library that librocksdb-sys has compiled.
//!
//! `quiet_files.cc` adds a RocksDB environment. With the option `env=quiet-files`, RocksDB frees
//! the blocks of deleted files gradually.

pub use rocksdb::*;
