//! Share groups as job queues: backoff, order by key and scheduled delivery.

mod authorization;
mod combinations;
pub(crate) mod fixture;
mod key_shared;
mod operations;
mod pace;
mod rules;
