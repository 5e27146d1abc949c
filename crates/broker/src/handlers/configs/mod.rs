//! Handlers that describe and alter configs.

pub(crate) mod alter_configs;
pub(crate) mod config_resources;
pub(crate) mod describe_configs;
pub(super) mod mirrors;
pub(crate) mod operations;
pub(super) mod remote;
pub(crate) mod resources;
