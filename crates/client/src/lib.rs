//! A Kafka client for the command line, the benchmarks and mirrors.
//!
//! The client works with any Kafka broker, and negotiates versions with ApiVersions. Apart from
//! TLS and the handling of poisoned locks, it shares no code with drave's broker, so that a bug in
//! one is not hidden by the same bug in the other.
//!
//! - [`Connection`] pipelines requests over one socket.
//! - [`Security`] configures TLS and SASL.
//! - [`Cluster`] finds brokers, leaders and coordinators.
//! - [`Producer`] batches and sends records.
//! - [`Consumer`] reads the partitions of a topic.
//! - [`GroupMember`] joins a consumer group, and [`ShareMember`] joins a share group.
//! - [`TransactionManager`] begins and ends transactions.

mod aborted;
mod acknowledgements;
mod batch;
mod cluster;
mod connection;
mod consumer;
mod consumer_protocol;
mod error;
mod group;
mod group_admin;
mod group_coordinator;
mod group_member;
mod kerberos;
mod offsets;
mod pinned_id;
mod producer;
mod response_guard;
mod restrictions;
mod sasl;
mod scram;
mod security;
mod share_member;
mod share_session;
mod socket;
mod tls_fault;
mod transactions;
mod waits;

pub use aborted::remove_aborted;
pub use acknowledgements::{AcknowledgeType, Acknowledgements};
pub use batch::{
    Batch, BatchBuilder, Compression, Decompressed, Record, RecordRef, batches, records,
};
pub use cluster::{Cluster, Needed, host_port, metadata_request, str_bytes, topic_name};
pub use connection::{Connection, PendingResponse};
pub use consumer::{Consumer, ConsumerConfig, Fetched};
pub use error::{ClientError, check, check_topic, error_name};
pub use group::{ByTopic, HEARTBEAT_INTERVAL, Member, MemberState};
pub use group_admin::{delete_group, set_group_config};
pub use group_member::GroupMember;
pub use kerberos::Kerberos;
pub use offsets::{
    Committer, EARLIEST, LATEST, available_offsets, commit_offsets, last_stable_offsets,
    leader_epochs, list_offsets, list_offsets_of, list_readable_offsets, stable_offsets,
};
pub use pinned_id::PinnedId;
pub use producer::{BatchReport, NewRecord, Producer, ProducerConfig, partition_of};
pub use restrictions::Restrictions;
pub use scram::{ScramHash, random_text};
pub use security::{Account, Bearer, Dial, SaslMechanism, Security, TokenSource};
pub use share_member::ShareMember;
pub use share_session::{Acquired, AcquiredRecord, ShareFetchConfig, ShareFetched, ShareSession};
pub use tls_fault::TlsFault;
pub use transactions::{ProducerIdentity, TransactionManager};
pub use waits::{WaitReason, Waits};
