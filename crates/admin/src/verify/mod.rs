//! `drave cluster verify`: compares the committed records of a partition's replicas.
//!
//! The command drives the comparison, and brokers keep only a cache for it. A broker reads a window
//! of offsets as a Fetch request would and returns a digest ([`drave_api::verify`]). The command
//! ([`client`]) scans the partition window by window ([`check`]). If the digests differ, it
//! requests one digest per batch to identify the offsets and the minority ([`compare`]). On request
//! it rebuilds the minority's replicas from the majority ([`repair`]).
//!
//! The metadata group and the coordinators have no records and are not compared.

pub mod check;
pub mod client;
pub mod compare;
pub mod repair;
