//! The sessions and inter-broker requests of [share groups](crate::replica::share).

mod pause;
pub mod peers;
pub mod sessions;
mod turns;
pub(crate) mod waiting;
