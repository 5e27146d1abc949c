//! Configuration of a broker. [`dynamic`] defines the topic configs and dynamic broker configs;
//! the `drave-metadata` crate stores their values.
//!
//! `table` has one row for each setting. `.`, `-` and `_` are the same in keys, so that Kafka's
//! spelling (`num.partitions`) works in the file too.
//!
//! `load` assembles a configuration: `sources` reads the entries, `classify` and `kafka_settings`
//! decide what each means, and `validate` checks the result. No entry is dropped silently, and all
//! problems are reported together.

mod assignors;
pub mod authorization;
mod classify;
pub mod cluster_id_file;
mod container;
pub mod convert;
mod draft;
pub mod dynamic;
mod group_ranges;
mod kafka_defaults;
mod kafka_settings;
#[cfg(test)]
mod kafka_tests;
pub mod kerberos;
pub mod limits;
pub mod listeners;
mod load;
mod membership;
pub mod memory;
mod overrides;
mod peer_security;
mod placeholders;
pub mod principal_rules;
pub mod protocol;
#[cfg(test)]
mod published_tests;
pub mod remote;
mod report;
pub mod sasl;
mod setting;
mod sources;
mod table;
#[cfg(test)]
mod tests;
mod tls;
pub mod tls_settings;
mod topic_defaults;
mod validate;
mod value;
mod value_type;

pub use self::assignors::ConsumerAssignors;
pub use self::convert::convert;
pub use self::group_ranges::{GROUP_RANGES, NO_MAX, Range, SESSIONS_AND_HEARTBEATS};
pub use self::kafka_settings::{Class, KAFKA_SETTINGS, KafkaSettings, is_kafka_setting};
pub use self::overrides::Overrides;
pub use self::peer_security::{open_peer_port_warning, requires_peer_tls};
pub use self::report::ConfigError;
pub use self::setting::Setting;
use self::setting::canonical;
pub use self::sources::CORRUPTION_FOUND;
use self::table::find;
pub use self::table::{Config, RACK_AWARE_SELECTOR, SETTINGS, is_setting};
pub use self::topic_defaults::TopicDefaults;
pub use self::value::{
    AuditFailurePolicy, AuthorizerMode, ClientAuth, ConsoleChange, ConsoleChanges, HostPort,
    InvalidValue, MigrationPolicy, OnCorruption, Peers,
};
pub use self::value_type::ValueType;
