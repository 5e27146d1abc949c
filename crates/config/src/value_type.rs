//! Kafka's type of each setting, for DescribeConfigs: tools parse and show values by it.

use std::path::PathBuf;

use super::listeners::{Addresses, Names, Protocols};
use super::protocol::SecurityProtocol;
use super::{
    AuditFailurePolicy, AuthorizerMode, ClientAuth, ConsoleChanges, ConsumerAssignors, HostPort,
    MigrationPolicy, OnCorruption, Peers,
};

/// Kafka's config types, with their numbers in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ValueType {
    /// `true` or `false`.
    Boolean = 1,
    /// Any text.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 64-bit integer.
    Long = 5,
    /// A number with a fraction.
    Double = 6,
    /// Texts separated by commas.
    List = 7,
    /// A secret, which is never shown.
    Password = 9,
}

pub(crate) trait HasValueType {
    const TYPE: ValueType;
}

macro_rules! value_types {
    ($($type:ty: $kind:ident,)+) => {
        $(impl HasValueType for $type {
            const TYPE: ValueType = ValueType::$kind;
        })+
    };
}

value_types! {
    bool: Boolean,
    Option<bool>: Boolean,
    u16: Int,
    u32: Int,
    u64: Long,
    f64: Double,
    Option<u64>: Long,
    String: String,
    Option<String>: String,
    Option<drave_tls::Secret>: Password,
    MigrationPolicy: String,
    OnCorruption: String,
    SecurityProtocol: String,
    Option<SecurityProtocol>: String,
    Option<AuthorizerMode>: String,
    AuditFailurePolicy: String,
    ClientAuth: String,
    PathBuf: String,
    HostPort: String,
    Option<HostPort>: String,
    Peers: List,
    ConsoleChanges: List,
    ConsumerAssignors: List,
    Addresses: List,
    Names: List,
    Protocols: String,
}
