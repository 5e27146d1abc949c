//! The sessions and inter-broker requests of [share groups](crate::replica::share).

mod pause;
pub mod peers;
pub mod sessions;
pub(crate) mod waiting;
