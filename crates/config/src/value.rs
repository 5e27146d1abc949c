//! Types of settings, with parsing and formatting.

use std::collections::BTreeSet;
use std::path::PathBuf;

pub use drave_primitives::HostPort;

use crate::dynamic::split;
use crate::protocol::SecurityProtocol;

/// Implements [`Value`] for an enum from the name of each variant. Names are case-insensitive.
macro_rules! value_by_name {
    ($type:ident: $expected:literal, $($variant:ident = $name:literal,)+) => {
        impl Value for $type {
            fn parse(text: &str) -> Result<Self, String> {
                match text.to_ascii_lowercase().as_str() {
                    $($name => Ok($type::$variant),)+
                    _ => Err(concat!($expected, " is expected").to_owned()),
                }
            }

            fn show(&self) -> String {
                match self {
                    $($type::$variant => $name.to_owned(),)+
                }
            }
        }
    };
}

/// Setting `peers`: id and peer address of each broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers(pub Vec<(u32, HostPort)>);

/// Handling of a data directory that is outdated or corrupt beyond repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCorruption {
    /// Stops and leaves the directory as it is.
    Stop,
    /// Quarantines it and starts with an empty one, if the other brokers have all data.
    Replace,
}

impl Value for OnCorruption {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "stop" => Ok(OnCorruption::Stop),
            "replace" => Ok(OnCorruption::Replace),
            _ => Err("stop or replace is expected".to_owned()),
        }
    }
    fn show(&self) -> String {
        let text = match self {
            OnCorruption::Stop => "stop",
            OnCorruption::Replace => "replace",
        };
        text.to_owned()
    }
}

/// Whether a group can mix members of the consumer protocol and the classic protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// The first member with the consumer protocol converts the group.
    Upgrade,
    /// A group becomes classic when its last member with the consumer protocol has left.
    Downgrade,
    /// Both conversions.
    Bidirectional,
    /// A group has to be empty before it changes its protocol.
    Disabled,
}

impl MigrationPolicy {
    /// Whether a classic group with members can become a consumer group.
    pub fn upgrades(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    /// Whether a consumer group with members can become a classic group.
    pub fn downgrades(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}

value_by_name! {
    MigrationPolicy: "bidirectional, upgrade, downgrade or disabled",
    Upgrade = "upgrade",
    Downgrade = "downgrade",
    Bidirectional = "bidirectional",
    Disabled = "disabled",
}

impl Value for SecurityProtocol {
    fn parse(text: &str) -> Result<Self, String> {
        let mut all = SecurityProtocol::ALL.into_iter();
        let found = all.find(|(_, name)| name.eq_ignore_ascii_case(text));
        let expected = "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL is expected";
        found.map(|(it, _)| it).ok_or_else(|| expected.to_owned())
    }
    fn show(&self) -> String {
        self.name().to_owned()
    }
}

/// Whether ACLs are enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorizerMode {
    /// Every request is allowed.
    Off,
    /// Every request is allowed, and those that ACLs would deny are logged.
    Audit,
    /// A request is denied unless an ACL allows it.
    On,
    /// `On` if the cluster has ACLs, and otherwise `Off`. The ACLs cannot be deleted, because the
    /// last deletion would open the cluster.
    Auto,
}

value_by_name! {
    AuthorizerMode: "auto, on, off or audit",
    Off = "off",
    Audit = "audit",
    On = "on",
    Auto = "auto",
}

/// Whether clients must present certificates: Kafka's `ssl.client.auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// No client certificate is requested.
    None,
    /// A client without a certificate is anonymous.
    Requested,
    /// A client without a certificate is refused.
    Required,
}

value_by_name! {
    ClientAuth: "none, requested or required",
    None = "none",
    Requested = "requested",
    Required = "required",
}

/// Handling of a change that cannot be recorded in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFailurePolicy {
    /// The change is applied.
    Continue,
    /// The change is refused.
    Reject,
}

value_by_name! {
    AuditFailurePolicy: "continue or reject",
    Continue = "continue",
    Reject = "reject",
}

/// A kind of change that users can make in the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsoleChange {
    /// Produce records.
    Produce,
    /// Create and delete topics, and add partitions.
    Topics,
    /// Set topic and broker configs.
    Configs,
    /// Reset the offsets of groups.
    Offsets,
    /// Reassign partitions.
    Reassignments,
}

impl ConsoleChange {
    const ALL: [ConsoleChange; 5] = [
        ConsoleChange::Produce,
        ConsoleChange::Topics,
        ConsoleChange::Configs,
        ConsoleChange::Offsets,
        ConsoleChange::Reassignments,
    ];

    /// The name in `console.allow`.
    pub fn name(self) -> &'static str {
        match self {
            ConsoleChange::Produce => "produce",
            ConsoleChange::Topics => "topics",
            ConsoleChange::Configs => "configs",
            ConsoleChange::Offsets => "offsets",
            ConsoleChange::Reassignments => "reassignments",
        }
    }

    /// The name in the console's API.
    fn api_name(self) -> &'static str {
        match self {
            ConsoleChange::Reassignments => "moves",
            other => other.name(),
        }
    }
}

/// Setting `console.allow`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleChanges(pub BTreeSet<ConsoleChange>);

impl ConsoleChanges {
    /// The names of the allowed changes in the console's API, in the documented order.
    pub fn names(&self) -> Vec<&'static str> {
        self.0.iter().map(|change| change.api_name()).collect()
    }
}

impl Value for ConsoleChanges {
    fn parse(text: &str) -> Result<Self, String> {
        let words = split(text).filter(|word| !word.is_empty());
        let changes = words.map(|word| {
            let mut all = ConsoleChange::ALL.into_iter();
            let found = all.find(|change| change.name().eq_ignore_ascii_case(word));
            found.ok_or_else(|| {
                "a comma-separated list of produce, topics, configs, offsets or reassignments is \
                 expected"
                    .to_owned()
            })
        });
        changes.collect::<Result<_, _>>().map(ConsoleChanges)
    }
    fn show(&self) -> String {
        let names: Vec<_> = self.0.iter().map(|change| change.name()).collect();
        names.join(",")
    }
}

/// The error for an invalid setting value. The message describes the expected value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValue(pub(crate) String);

pub(crate) trait Value: Sized {
    /// Parses a value. The error describes the expected value.
    fn parse(text: &str) -> Result<Self, String>;
    /// Formats the value so that `parse` can read it.
    fn show(&self) -> String;
}

macro_rules! value_by_from_str {
    ($($type:ty: $expected:literal,)+) => { $(impl Value for $type {
        fn parse(text: &str) -> Result<Self, String> {
            text.parse().map_err(|_| concat!($expected, " is expected").to_owned())
        }
        fn show(&self) -> String {
            self.to_string()
        }
    })+ };
}

value_by_from_str! {
    u16: "a number from 0 to 65535",
    u32: "a number from 0 to 4294967295",
    u64: "a number",
}

impl Value for bool {
    /// Kafka accepts any case.
    fn parse(text: &str) -> Result<Self, String> {
        let value = text.to_ascii_lowercase().parse();
        value.map_err(|_| "true or false is expected".to_owned())
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Value for f64 {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| "a number is expected".to_owned())
    }
    fn show(&self) -> String {
        if *self < 1e15 {
            self.to_string()
        } else {
            format!("{self:E}")
        }
    }
}

impl Value for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
    fn show(&self) -> String {
        self.clone()
    }
}

impl Value for PathBuf {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Err("a path is expected".to_owned())
        } else {
            Ok(PathBuf::from(text))
        }
    }
    fn show(&self) -> String {
        self.display().to_string()
    }
}

impl Value for HostPort {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse::<HostPort>().map_err(|error| error.to_string())
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

/// An empty text means that the setting is not set.
impl<T: Value> Value for Option<T> {
    fn parse(text: &str) -> Result<Self, String> {
        (!text.is_empty()).then(|| T::parse(text)).transpose()
    }

    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, T::show)
    }
}

impl Value for Peers {
    fn parse(text: &str) -> Result<Self, String> {
        let expected = || "ID@HOST:PORT,ID@HOST:PORT,… is expected".to_owned();
        let texts = text.split(',').filter(|text| !text.trim().is_empty());
        let peers = texts.map(|text| {
            let (id, address) = text.trim().split_once('@').ok_or_else(expected)?;
            let id = id.parse().map_err(|_| expected())?;
            Ok((id, HostPort::parse(address)?))
        });
        peers.collect::<Result<_, String>>().map(Peers)
    }
    fn show(&self) -> String {
        let peers = self.0.iter().map(|(id, address)| format!("{id}@{address}"));
        peers.collect::<Vec<_>>().join(",")
    }
}
