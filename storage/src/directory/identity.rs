//! The file `identity.json`: the broker and cluster that a data directory belongs to, and its known
//! peers.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::directory::incarnations::Incarnations;
use crate::error::StorageError;
use crate::files::replace_file;
use crate::limits::PEER_DIRECTORIES_MAX;

/// Version 2 added the checksum, version 3 incarnations, version 4 addresses. All are still read.
const FORMAT_VERSION: u32 = 4;
/// Version of a directory that awaits an operator's decision or has `left_behind` addresses.
/// Earlier releases support neither, and refuse this version.
const MARKED_VERSION: u32 = 5;
/// Version of a directory with a `feature_level`.
const NEWEST_VERSION: u32 = 6;
pub(crate) const IDENTITY: &str = "identity.json";

/// Contents of the file. Persisted: fields are only ever added, with a new version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    pub(crate) format_version: u32,
    pub(crate) broker_id: u32,
    pub(crate) directory_id: Uuid,
    pub(crate) cluster_id: Option<Uuid>,
    #[serde(default, skip_serializing_if = "Incarnations::is_empty")]
    pub(crate) incarnations: Incarnations,
    /// Directories of other brokers, with the most recently seen one last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) met: Vec<PeerDirectory>,
    /// Whether another broker has seen a later incarnation than this directory contains.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) outdated: bool,
    /// The reason why no broker may use the directory until an operator decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) undecided: Option<String>,
    /// Broker addresses of the cluster that this directory was copied from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) left_behind: Vec<String>,
    /// The feature level that a binary must support to use the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) feature_level: Option<u16>,
    /// CRC-32C of the other fields. Without it, a flipped bit could turn this into another replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checksum: Option<u32>,
}

/// The last seen state of another broker's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PeerDirectory {
    pub(crate) broker_id: u32,
    pub(crate) directory_id: Uuid,
    pub(crate) incarnation: u64,
    /// The broker's last known address. Set for at most one directory of a broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes the field by reference"
)]
fn is_false(value: &bool) -> bool {
    !value
}

impl Identity {
    pub(crate) fn new(broker_id: u32) -> Identity {
        let identity = Identity {
            format_version: FORMAT_VERSION,
            broker_id,
            directory_id: Uuid::new_v4(),
            cluster_id: None,
            incarnations: Incarnations::default(),
            met: Vec::new(),
            outdated: false,
            undecided: None,
            left_behind: Vec::new(),
            feature_level: None,
            checksum: None,
        };
        identity.sealed()
    }

    /// Reads the identity of the directory `path`. Returns `None` if the directory has no identity
    /// yet.
    pub(crate) fn read(path: &Path) -> Result<Option<Identity>, StorageError> {
        let bytes = match fs::read(path.join(IDENTITY)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(refused(path, format!("{IDENTITY} can't be read: {error}"))),
        };
        let corrupt = |reason: String| {
            lost(
                path,
                format!("cannot be identified: {IDENTITY} is corrupt ({reason})"),
            )
        };
        let unreadable = |error: serde_json::Error| corrupt(error.to_string());
        let Version { format_version } = serde_json::from_slice(&bytes).map_err(unreadable)?;
        if format_version > NEWEST_VERSION {
            return Err(refused(
                path,
                format!(
                    "was written in format {format_version}, but this binary supports formats up \
                     to {NEWEST_VERSION}; run a newer version of drave"
                ),
            ));
        }
        let identity: Identity = serde_json::from_slice(&bytes).map_err(unreadable)?;
        if identity.has_valid_checksum() {
            Ok(Some(identity))
        } else {
            Err(corrupt("its checksum is wrong".to_owned()))
        }
    }

    /// Durably writes the identity to the directory `path`.
    pub(crate) fn write(&self, path: &Path) -> Result<(), StorageError> {
        let io = |source| StorageError::Io {
            operation: "writing the identity of the data directory",
            source,
        };
        let mut bytes = serde_json::to_vec_pretty(self).map_err(|error| io(error.into()))?;
        bytes.push(b'\n');
        replace_file(&path.join(IDENTITY), &bytes).map_err(io)
    }

    /// Returns the identity with its required format version and its checksum.
    pub(crate) fn sealed(mut self) -> Identity {
        self.format_version = if self.feature_level.is_some() {
            NEWEST_VERSION
        } else if self.undecided.is_none() && self.left_behind.is_empty() {
            FORMAT_VERSION
        } else {
            MARKED_VERSION
        };
        self.checksum = Some(self.compute_checksum());
        self
    }

    /// Last known incarnation of another broker's directory.
    pub(crate) fn peer_incarnation(&self, broker_id: u32, directory_id: u128) -> Option<u64> {
        let directory_id = Uuid::from_u128(directory_id);
        let mut all = self.met.iter();
        all.find(|met| (met.broker_id, met.directory_id) == (broker_id, directory_id))
            .map(|met| met.incarnation)
    }

    /// Last known address of each other broker, with the most recently seen broker last.
    pub(crate) fn peer_addresses(&self) -> Vec<(u32, String)> {
        let met = self.met.iter();
        met.filter_map(|met| Some((met.broker_id, met.address.clone()?)))
            .collect()
    }

    /// Records a peer as the most recently seen, and evicts the least recently seen peers beyond
    /// the limit. Without an address, the known address is kept.
    pub(crate) fn record_peer(
        &mut self,
        broker_id: u32,
        directory_id: u128,
        incarnation: u64,
        address: Option<String>,
    ) {
        let directory_id = Uuid::from_u128(directory_id);
        let is_it =
            |met: &PeerDirectory| (met.broker_id, met.directory_id) == (broker_id, directory_id);
        let before = self.met.iter().find(|met| is_it(met));
        let now = PeerDirectory {
            broker_id,
            directory_id,
            incarnation,
            address: address.or_else(|| before?.address.clone()),
        };
        if before == Some(&now) {
            return;
        }
        self.met.retain(|met| !is_it(met));
        if now.address.is_some() {
            self.forget_address(broker_id);
        }
        self.met.push(now);
        let surplus = self.met.len().saturating_sub(PEER_DIRECTORIES_MAX);
        self.met.drain(..surplus);
    }

    pub(crate) fn forget_address(&mut self, broker_id: u32) {
        let of_broker = |met: &&mut PeerDirectory| met.broker_id == broker_id;
        for met in self.met.iter_mut().filter(of_broker) {
            met.address = None;
        }
    }

    pub(crate) fn leave_behind(&mut self, addresses: Vec<String>) {
        self.met.iter_mut().for_each(|met| met.address = None);
        self.left_behind = addresses;
    }

    fn compute_checksum(&self) -> u32 {
        match self.format_version {
            1 | 2 => self.checksum_of_version_2(),
            _ => {
                let rest = Identity {
                    checksum: None,
                    ..self.clone()
                };
                // Serialising these types to JSON never fails.
                crc_fast::crc32_iscsi(&serde_json::to_vec(&rest).unwrap_or_default())
            }
        }
    }

    fn checksum_of_version_2(&self) -> u32 {
        let cluster_id = self.cluster_id.unwrap_or_default();
        let fields = [
            &self.format_version.to_be_bytes()[..],
            &self.broker_id.to_be_bytes(),
            self.directory_id.as_bytes(),
            &[u8::from(self.cluster_id.is_some())],
            cluster_id.as_bytes(),
        ];
        crc_fast::crc32_iscsi(&fields.concat())
    }

    fn has_valid_checksum(&self) -> bool {
        match self.format_version {
            1 => self.checksum.is_none(),
            2..=NEWEST_VERSION => self.checksum == Some(self.compute_checksum()),
            _ => false,
        }
    }
}

/// Only the version field, which distinguishes a file of a newer format from a corrupt file.
#[derive(Deserialize)]
struct Version {
    format_version: u32,
}

/// Returns the cluster id of a directory, if any. Fails unless the directory belongs to this
/// broker. A corrupt identity file is accepted if it still contains this broker's id.
pub(crate) fn cluster_of(path: &Path, broker_id: u32) -> Result<Option<u128>, StorageError> {
    let is_own = match Identity::read(path) {
        Ok(Some(identity)) if identity.broker_id == broker_id => {
            return Ok(identity.cluster_id.map(|id| id.as_u128()));
        }
        Ok(_) => false,
        Err(_) => fs::read(path.join(IDENTITY)).is_ok_and(|bytes| {
            let claim = format!("\"broker_id\": {broker_id},");
            String::from_utf8_lossy(&bytes).contains(&claim)
        }),
    };
    let reason =
        || format!("{IDENTITY} does not identify it as the directory of broker {broker_id}");
    is_own
        .then_some(None)
        .ok_or_else(|| refused(path, reason()))
}

pub(crate) fn lost(path: &Path, reason: String) -> StorageError {
    StorageError::Lost {
        path: path.display().to_string(),
        reason,
    }
}

pub(crate) fn refused(path: &Path, reason: String) -> StorageError {
    StorageError::Directory {
        path: path.display().to_string(),
        reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &str = "\"broker_id\":7,\
         \"directory_id\":\"00000000-0000-0000-0000-000000000001\",\
         \"cluster_id\":\"00000000-0000-0000-0000-000000000002\"";

    #[test]
    fn the_identity_file_format_is_stable() {
        let identity = Identity {
            format_version: 4,
            broker_id: 7,
            directory_id: Uuid::from_u128(1),
            cluster_id: Some(Uuid::from_u128(2)),
            incarnations: Incarnations::new(vec![5, 6]).unwrap(),
            met: vec![PeerDirectory {
                broker_id: 8,
                directory_id: Uuid::from_u128(3),
                incarnation: 9,
                address: Some("b8:9093".to_owned()),
            }],
            outdated: true,
            undecided: None,
            left_behind: Vec::new(),
            feature_level: None,
            checksum: None,
        }
        .sealed();
        let text = format!(
            "{{\"format_version\":4,{FIELDS},\"incarnations\":[5,6],\"met\":[{{\"broker_id\":8,\
             \"directory_id\":\"00000000-0000-0000-0000-000000000003\",\"incarnation\":9,\
             \"address\":\"b8:9093\"}}],\"outdated\":true,\"checksum\":3460105939}}"
        );
        assert_eq!(serde_json::to_string(&identity).unwrap(), text);
        assert!(identity.has_valid_checksum());
        let copied = Identity {
            left_behind: vec!["b9:9093".to_owned()],
            ..identity
        };
        let text = serde_json::to_string(&copied.sealed()).unwrap();
        let end = "\"outdated\":true,\"left_behind\":[\"b9:9093\"],\"checksum\":3651176692}";
        assert!(
            text.starts_with("{\"format_version\":5,") && text.ends_with(end),
            "{text}"
        );
        for before in [
            format!("{{\"format_version\":1,{FIELDS}}}"),
            format!("{{\"format_version\":2,{FIELDS},\"checksum\":1968540315}}"),
            format!(
                "{{\"format_version\":3,{FIELDS},\"incarnations\":[5,6],\"met\":[{{\"broker_id\":8,\
                 \"directory_id\":\"00000000-0000-0000-0000-000000000003\",\"incarnation\":9}}],\
                 \"outdated\":true,\"checksum\":3644182995}}"
            ),
        ] {
            let read: Identity = serde_json::from_str(&before).unwrap();
            assert!(read.has_valid_checksum(), "{before}");
            assert_eq!(serde_json::to_string(&read).unwrap(), before);
        }
    }

    #[test]
    fn older_versions_refuse_a_directory_that_awaits_an_operator_decision() {
        let mut identity = Identity::new(7);
        assert_eq!(identity.format_version, 4);
        identity.undecided = Some("two ways on".to_owned());
        let undecided = identity.clone().sealed();
        assert!(undecided.has_valid_checksum() && undecided.format_version == 5);
        identity.undecided = None;
        assert_eq!(identity.sealed().format_version, 4);
    }
}
