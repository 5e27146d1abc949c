//! Handlers that describe and alter configs.

pub(crate) mod alter_configs;
pub(crate) mod config_resources;
pub(crate) mod describe_configs;
pub(crate) mod operations;
pub(crate) mod resources;
