//! Support for data directories that were written before the journal existed.

pub(crate) mod blob_files;
pub(crate) mod blob_garbage;
pub(crate) mod last_blob;
pub(crate) mod recycled_logs;
