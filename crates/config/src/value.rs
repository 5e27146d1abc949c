//! Types of settings, with parsing and formatting.

use std::collections::BTreeSet;
use std::path::PathBuf;

pub use drave_primitives::HostPort;

use crate::protocol::SecurityProtocol;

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

impl Value for MigrationPolicy {
    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "upgrade" => Ok(MigrationPolicy::Upgrade),
            "disabled" => Ok(MigrationPolicy::Disabled),
            "downgrade" => Ok(MigrationPolicy::Downgrade),
            "bidirectional" => Ok(MigrationPolicy::Bidirectional),
            _ => Err("bidirectional, upgrade, downgrade or disabled is expected".to_owned()),
        }
    }
    fn show(&self) -> String {
        let text = match self {
            MigrationPolicy::Upgrade => "upgrade",
            MigrationPolicy::Downgrade => "downgrade",
            MigrationPolicy::Bidirectional => "bidirectional",
            MigrationPolicy::Disabled => "disabled",
        };
        text.to_owned()
    }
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

impl Value for Option<SecurityProtocol> {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Ok(None)
        } else {
            SecurityProtocol::parse(text).map(Some)
        }
    }
    fn show(&self) -> String {
        self.map_or_else(String::new, |protocol| protocol.show())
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
    /// `On` while the cluster has ACLs, and otherwise `Off`.
    Auto,
}

impl AuthorizerMode {
    const ALL: [(AuthorizerMode, &str); 4] = [
        (AuthorizerMode::Off, "off"),
        (AuthorizerMode::Audit, "audit"),
        (AuthorizerMode::On, "on"),
        (AuthorizerMode::Auto, "auto"),
    ];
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

impl Value for ClientAuth {
    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "none" => Ok(ClientAuth::None),
            "requested" => Ok(ClientAuth::Requested),
            "required" => Ok(ClientAuth::Required),
            _ => Err("none, requested or required is expected".to_owned()),
        }
    }
    fn show(&self) -> String {
        let text = match self {
            ClientAuth::None => "none",
            ClientAuth::Requested => "requested",
            ClientAuth::Required => "required",
        };
        text.to_owned()
    }
}

/// Handling of a change that cannot be recorded in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFailurePolicy {
    /// The change is applied.
    Continue,
    /// The change is refused.
    Reject,
}

impl Value for AuditFailurePolicy {
    fn parse(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "continue" => Ok(AuditFailurePolicy::Continue),
            "reject" => Ok(AuditFailurePolicy::Reject),
            _ => Err("continue or reject is expected".to_owned()),
        }
    }
    fn show(&self) -> String {
        let text = match self {
            AuditFailurePolicy::Continue => "continue",
            AuditFailurePolicy::Reject => "reject",
        };
        text.to_owned()
    }
}

impl Value for Option<AuthorizerMode> {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(None);
        }
        let mut all = AuthorizerMode::ALL.into_iter();
        let found = all.find(|(_, name)| name.eq_ignore_ascii_case(text));
        let expected = "auto, on, off or audit is expected";
        found
            .map(|(it, _)| Some(it))
            .ok_or_else(|| expected.to_owned())
    }
    fn show(&self) -> String {
        let mut all = AuthorizerMode::ALL.iter();
        let found = all.find(|(it, _)| Some(*it) == *self);
        found.map_or_else(String::new, |(_, name)| (*name).to_owned())
    }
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

    /// The name in the console's API. `console.allow` accepts it too.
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
        let words = text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty());
        let changes = words.map(|word| {
            let mut all = ConsoleChange::ALL.into_iter();
            let found = all.find(|change| {
                let names = [change.name(), change.api_name()];
                names.iter().any(|name| name.eq_ignore_ascii_case(word))
            });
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

impl Value for Option<String> {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Some(text.to_owned()).filter(|text| !text.is_empty()))
    }
    fn show(&self) -> String {
        self.clone().unwrap_or_default()
    }
}

impl Value for Option<bool> {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Ok(None)
        } else {
            bool::parse(text).map(Some)
        }
    }
    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, bool::to_string)
    }
}

impl Value for Option<u64> {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Ok(None)
        } else {
            u64::parse(text).map(Some)
        }
    }
    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, u64::to_string)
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

impl Value for Option<HostPort> {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Ok(None)
        } else {
            HostPort::parse(text).map(Some)
        }
    }
    fn show(&self) -> String {
        self.as_ref().map_or_else(String::new, HostPort::to_string)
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
