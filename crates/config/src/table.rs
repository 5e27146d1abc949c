//! The table of broker settings.
//!
//! Each setting has one row in `settings!`. The row defines the field of [`Config`], the key in the
//! file, the `DRAVE_*` variable, the flag and its help.

use std::path::PathBuf;

use drave_tls::Secret;

use super::assignors::ConsumerAssignors;
use super::listeners::{Addresses, Names, PerListenerSettings, Protocols};
use super::protocol::SecurityProtocol;
use super::setting::{Setting, canonical};
use super::topic_defaults::TopicDefaults;
use super::value::{
    AuditFailurePolicy, AuthorizerMode, ClientAuth, ConsoleChanges, HostPort, MigrationPolicy,
    OnCorruption, Peers, Value,
};
use super::value_type;
use crate::limits::{MESSAGE_BYTES_MAX_DEFAULT, PRODUCERS_MAX_DEFAULT};

/// Defines [`Config`] and [`SETTINGS`] from one table.
macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $key:literal $field:ident: $type:ty = $default:expr $(, min $min:literal $(, max $max:literal)?)? $(=> $alterable:ident)?;)+) => {
        /// A broker's settings, after file, environment and flags.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[doc = $doc])+ pub $field: $type,)+
            /// Defaults of topic configs.
            pub topic_defaults: TopicDefaults,
            /// Per-listener settings.
            pub per_listener: PerListenerSettings,
        }

        impl Default for Config {
            fn default() -> Self {
                Config {
                    $($field: $default,)+
                    topic_defaults: TopicDefaults::default(),
                    per_listener: PerListenerSettings::default(),
                }
            }
        }

        /// All settings, in the order of docs/CONFIGURATION.md.
        pub const SETTINGS: &[Setting] = &[$(Setting {
            key: $key,
            help: concat!($($doc),+),
            value_type: <$type as value_type::HasValueType>::TYPE,
            min: [$($min,)?].first().copied(),
            max: [$($($max,)?)?].first().copied(),
            is_alterable: !<[&str]>::is_empty(&[$(stringify!($alterable),)?]),
            set: |config, text| {
                config.$field = Value::parse(text)?;
                Ok(())
            },
            show: |config| config.$field.show(),
        },)+];
    };
}

settings! {
    /// Unique id of this broker.
    "node_id" node_id: u32 = 1, min 0, max 2_147_483_647;
    /// Address for Kafka clients (HOST:PORT).
    "listen" listen: HostPort = loopback(9092);
    /// Address that clients connect to (HOST:PORT); default: listen.
    "advertise" advertise: Option<HostPort> = None;
    /// Security protocol of that listener: PLAINTEXT, SSL, SASL_SSL or SASL_PLAINTEXT.
    "listener.security.protocol" listener_security_protocol: SecurityProtocol = SecurityProtocol::Plaintext;
    /// Client listeners as NAME://HOST:PORT, separated by commas. They replace listen, advertise
    /// and listener.security.protocol. An empty host means all addresses.
    "listeners" listeners: Addresses = Addresses::default();
    /// Addresses that clients connect to, as NAME://HOST:PORT; default: the listener's address, or
    /// the host name.
    "advertised.listeners" advertised_listeners: Addresses = Addresses::default();
    /// Protocol of each listener that is not named after one, as NAME:PROTOCOL, separated by
    /// commas.
    "listener.security.protocol.map" listener_security_protocol_map: Protocols = Protocols::default();
    /// Names of Kafka's controller listeners, which serve no clients.
    "controller.listener.names" controller_listener_names: Names = Names::default();
    /// Keystore with the broker's private key and certificate chain: PEM, PKCS#12 or JKS. Reloaded
    /// when it changes.
    "ssl.keystore.location" ssl_keystore_location: Option<String> = None;
    /// PEM, PKCS12 or JKS. The format is detected from the content.
    "ssl.keystore.type" ssl_keystore_type: Option<String> = None;
    /// Password of the PKCS#12 or JKS store.
    "ssl.keystore.password" ssl_keystore_password: Option<Secret> = None;
    /// Password of the private key; default: ssl.keystore.password.
    "ssl.key.password" ssl_key_password: Option<Secret> = None;
    /// The private key as PEM text, in place of ssl.keystore.location.
    "ssl.keystore.key" ssl_keystore_key: Option<Secret> = None;
    /// The certificate chain of ssl.keystore.key as PEM text.
    "ssl.keystore.certificate.chain" ssl_keystore_certificate_chain: Option<Secret> = None;
    /// TLS versions of client and HTTP listeners, from TLSv1.2 on, separated by commas.
    "ssl.enabled.protocols" ssl_enabled_protocols: String = "TLSv1.2,TLSv1.3".to_owned();
    /// IANA names of the cipher suites of client and HTTP listeners, in order of preference,
    /// separated by commas; default: all.
    "ssl.cipher.suites" ssl_cipher_suites: String = String::new();
    /// Client certificates (mTLS): none, requested (a client without one is ANONYMOUS) or required.
    /// A SASL_SSL listener needs listener.name.NAME.ssl.client.auth.
    "ssl.client.auth" ssl_client_auth: ClientAuth = ClientAuth::None;
    /// Truststore with the clients' CAs or certificates. Reloaded when it changes.
    "ssl.truststore.location" ssl_truststore_location: Option<String> = None;
    /// PEM, PKCS12 or JKS. The format is detected from the content.
    "ssl.truststore.type" ssl_truststore_type: Option<String> = None;
    /// Password of the PKCS#12 or JKS store.
    "ssl.truststore.password" ssl_truststore_password: Option<Secret> = None;
    /// The trusted certificates as PEM text, in place of ssl.truststore.location.
    "ssl.truststore.certificates" ssl_truststore_certificates: Option<Secret> = None;
    /// File with the CRLs for clients, in PEM or DER. Reloaded when it changes.
    "ssl.crl.location" ssl_crl_location: Option<String> = None;
    /// Rules that map a certificate's subject to a principal, separated by commas: RULE:PATTERN/REPLACEMENT/ (then
    /// L or U to change the case) or DEFAULT. The first match applies; a client without one is refused.
    "ssl.principal.mapping.rules" ssl_principal_mapping_rules: String = "DEFAULT".to_owned();
    /// SASL mechanisms, separated by commas: SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER, GSSAPI.
    /// Default: all that are configured, but PLAIN and OAUTHBEARER only over TLS or loopback.
    "sasl.enabled.mechanisms" sasl_enabled_mechanisms: Names = Names::default();
    /// File with the password of the superuser admin, the same on all brokers. SASL requires it,
    /// unless only GSSAPI is enabled.
    "sasl.admin.password.file" sasl_admin_password_file: Option<String> = None;
    /// If set, the required first component of the broker's Kerberos principal.
    "sasl.kerberos.service.name" sasl_kerberos_service_name: Option<String> = None;
    /// Kafka's rules that map a Kerberos principal to a user, separated by commas. DEFAULT takes
    /// the first component in the default realm. A client without a match is refused.
    "sasl.kerberos.principal.to.local.rules" sasl_kerberos_principal_to_local_rules: String = "DEFAULT".to_owned();
    /// The identity provider's public keys (JWKS): https://HOST/PATH or file:///PATH. Enables
    /// OAUTHBEARER.
    "sasl.oauthbearer.jwks.endpoint.url" sasl_oauthbearer_jwks_endpoint_url: Option<String> = None;
    /// Interval between downloads of the JWKS. A token that no cached key verifies also causes one.
    "sasl.oauthbearer.jwks.endpoint.refresh.ms" sasl_oauthbearer_jwks_endpoint_refresh_ms: u64 = 3_600_000, min 1_000;
    /// PEM file with the JWKS server's CAs; default: the system's CAs.
    "sasl.oauthbearer.jwks.endpoint.ssl.truststore.location" sasl_oauthbearer_jwks_endpoint_ssl_truststore_location: Option<String> = None;
    /// The required value of a token's iss claim.
    "sasl.oauthbearer.expected.issuer" sasl_oauthbearer_expected_issuer: Option<String> = None;
    /// Comma-separated audiences, one of which must be in a token's aud claim.
    "sasl.oauthbearer.expected.audience" sasl_oauthbearer_expected_audience: Option<String> = None;
    /// Whether sasl.oauthbearer.expected.issuer may be unset, which accepts any issuer or none.
    "sasl.oauthbearer.allow.unverified.issuer" sasl_oauthbearer_allow_unverified_issuer: bool = false;
    /// Whether sasl.oauthbearer.expected.audience may be unset, which accepts any audience or none.
    "sasl.oauthbearer.allow.unverified.audience" sasl_oauthbearer_allow_unverified_audience: bool = false;
    /// Tolerated offset of the identity provider's clock.
    "sasl.oauthbearer.clock.skew.seconds" sasl_oauthbearer_clock_skew_seconds: u32 = 30;
    /// The claim with the user's name.
    "sasl.oauthbearer.sub.claim.name" sasl_oauthbearer_sub_claim_name: String = "sub".to_owned();
    /// The claim with the user's roles (Role:NAME in ACLs); OUTER.INNER for a nested claim.
    "sasl.oauthbearer.roles.claim.name" sasl_oauthbearer_roles_claim_name: Option<String> = None;
    /// ACL enforcement: on, off, or audit (allow every request, and log those that ACLs would
    /// deny); auto enforces existing ACLs, and refuses to delete them; default: on if a listener
    /// authenticates its clients, otherwise auto.
    "authorizer" authorizer: Option<AuthorizerMode> = None;
    /// Superusers besides admin, as User:NAME, separated by semicolons.
    "super.users" super_users: Option<String> = None;
    /// Whether all principals can access a resource that has no ACLs.
    "allow.everyone.if.no.acl.found" allow_everyone_if_no_acl_found: bool = false;
    /// Whether the audit log __audit is written; default: true if authorizer is on or audit. Set
    /// the same value on all brokers.
    "audit.topic.enable" audit_topic_enable: Option<bool> = None;
    /// Handling of a change that the audit log cannot record: continue or reject.
    "audit.failure.policy" audit_failure_policy: AuditFailurePolicy = AuditFailurePolicy::Continue;
    /// Address for connections from other brokers (HOST:PORT).
    "peer_listen" peer_listen: HostPort = loopback(9093);
    /// Address that other brokers connect to (HOST:PORT); default: this broker's address in peers,
    /// or peer_listen.
    "peer_advertise" peer_advertise: Option<HostPort> = None;
    /// Keystore that enables inter-broker mTLS. Reloaded when it changes. `drave cert broker`
    /// creates one.
    "peer.ssl.keystore.location" peer_ssl_keystore_location: Option<String> = None;
    /// Password of the PKCS#12 or JKS store.
    "peer.ssl.keystore.password" peer_ssl_keystore_password: Option<Secret> = None;
    /// Password of the private key; default: peer.ssl.keystore.password.
    "peer.ssl.key.password" peer_ssl_key_password: Option<Secret> = None;
    /// Truststore with the brokers' CAs. Reloaded when it changes.
    "peer.ssl.truststore.location" peer_ssl_truststore_location: Option<String> = None;
    /// Password of the PKCS#12 or JKS store.
    "peer.ssl.truststore.password" peer_ssl_truststore_password: Option<Secret> = None;
    /// File with the CRLs for brokers, in PEM or DER. Reloaded when it changes.
    "peer.ssl.crl.location" peer_ssl_crl_location: Option<String> = None;
    /// Whether brokers still accept plaintext connections from each other while you enable TLS.
    "peer.ssl.optional" peer_ssl_optional: bool = false;
    /// Address for /health, /metrics and the console (HOST:PORT).
    "http_listen" http_listen: HostPort = loopback(9644);
    /// Protocol of http_listen: PLAINTEXT, SSL (mTLS if the client listener requires it), SASL_SSL
    /// (HTTP Basic) or SASL_PLAINTEXT (the same, local only); default: that of the most secure
    /// client listener if any authenticates, otherwise PLAINTEXT. Users need Describe on the cluster.
    "http.security.protocol" http_security_protocol: Option<SecurityProtocol> = None;
    /// Address of the schema registry (HOST:PORT); default: no listener.
    "schema.registry.listen" schema_registry_listen: Option<HostPort> = None;
    /// Protocol of schema.registry.listen, with the values of http.security.protocol. SASL also
    /// accepts bearer tokens. Default: that of the most secure client listener.
    "schema.registry.security.protocol" schema_registry_security_protocol: Option<SecurityProtocol> = None;
    /// Memory limit of the registry's schemas, versions and configs; default: 25% of
    /// memory.max.bytes, and at least 256 MiB.
    "schema.registry.max.bytes" schema_registry_max_bytes: Option<u64> = None;
    /// Address for HTTP produce and consume (HOST:PORT); default: no listener.
    "rest.listen" rest_listen: Option<HostPort> = None;
    /// Protocol of rest.listen, with the values and default of schema.registry.security.protocol.
    "rest.security.protocol" rest_security_protocol: Option<SecurityProtocol> = None;
    /// Whether clients of rest.listen can read records. Without ACLs, they can then read every
    /// topic.
    "rest.consume.enable" rest_consume_enable: bool = false;
    /// Other sites whose pages may read from rest.listen (CORS), such as `https://app.example.com`,
    /// separated by commas.
    "rest.consume.origins" rest_consume_origins: Option<String> = None;
    /// Whether the console is served; default: for local and authenticated users. If clients must
    /// authenticate, its users must too.
    "console.enable" console_enable: Option<bool> = None;
    /// Changes that the console permits, separated by commas: produce, topics, configs, offsets and
    /// reassignments.
    "console.allow" console_allow: ConsoleChanges = ConsoleChanges::default();
    /// Confluent-compatible schema registry with which the console decodes records; default: the
    /// built-in registry.
    "console.schema.registry.url" console_schema_registry_url: Option<String> = None;
    /// File with NAME:PASSWORD for the schema registry.
    "console.schema.registry.user.info.file" console_schema_registry_user_info_file: Option<String> = None;
    /// PEM file with the schema registry's CAs; default: the system's CAs.
    "console.schema.registry.ssl.truststore.location" console_schema_registry_ssl_truststore_location: Option<String> = None;
    /// Further host names under which unauthenticated users can open the console, separated by
    /// commas. Unknown names are refused to prevent DNS rebinding.
    "console.hosts" console_hosts: Option<String> = None;
    /// Brokers with which to form or join a cluster, including this one, as ID@HOST:PORT of their
    /// peer listeners, separated by commas; default: this broker alone.
    "peers" peers: Peers = Peers(Vec::new());
    /// Data directory. An empty directory is formatted at the first start.
    "data" data: PathBuf = PathBuf::from("drave-data");
    /// A file outside the data disk that records the cluster. While it exists, the broker forms no
    /// new cluster. An empty value turns this off; default: a file below ~/.local/state/drave,
    /// except in a container.
    "cluster.id.file" cluster_id_file: Option<String> = None;
    /// Free disk space below which producers get a retriable error; default: 1 GiB, or 5% of the
    /// disk if that is less.
    "disk.reserve.bytes" disk_reserve_bytes: Option<u64> = None;
    /// Whether the broker reserves up to 128 MiB in case another program fills the disk. Disable it
    /// only for tests.
    "disk.ballast.enable" disk_ballast_enable: bool = true;
    /// Handling of a corrupt or outdated data directory: replace (quarantine and rebuild it, if the
    /// other brokers have all its data) or stop.
    "on.corruption" on_corruption: OnCorruption = OnCorruption::Replace;
    /// Interval at which small batches are rewritten as packs. 0 disables it.
    "pack.interval.ms" pack_interval_ms: u64 = 30_000, min 0, max 86_400_000;
    /// Time in which the scrubber verifies all stored data once. 0 disables it.
    "scrub.interval.ms" scrub_interval_ms: u64 = 604_800_000;
    /// Maximum read rate of the scrubber. A low rate prolongs a pass.
    "scrub.io.max.bytes.per.second" scrub_io_max_bytes_per_second: u64 = 64 << 20, min 65_536;
    /// Rack of this broker. Replicas are spread across racks.
    "rack" rack: Option<String> = None;
    /// `org.apache.kafka.common.replica.RackAwareReplicaSelector` enables follower fetch. Other
    /// classes are ignored.
    "replica.selector.class" replica_selector_class: Option<String> = None;
    /// Whether a topic is created at its first use.
    "auto.create.topics.enable" auto_create_topics_enable: bool = true;
    /// Whether topics can be deleted. Set the same value on all brokers.
    "delete.topic.enable" delete_topic_enable: bool = true;
    /// Default number of partitions.
    "num.partitions" num_partitions: u32 = 1, min 1;
    /// Default replication factor. 0 means 3, or the number of brokers if that is less.
    "default.replication.factor" default_replication_factor: u16 = 0;
    /// Maximum number of partitions in the cluster. Each replica uses memory.
    "partitions_max" partitions_max: u32 = 20_000, min 1;
    /// Default of the topic config max.message.bytes, the largest batch. Values above 55 MiB act as
    /// 55 MiB.
    "message.max.bytes" message_max_bytes: u32 = MESSAGE_BYTES_MAX_DEFAULT as u32;
    /// Whether compressed batches are decompressed and validated on topics that set
    /// conditional.append.enable to false.
    "record.validation.enable" record_validation_enable: bool = true;
    /// Number of coordinators. Applies when the cluster is formed.
    "coordinator_groups" coordinator_groups: u32 = 8, min 1, max 1_000;
    /// Maximum size of a client request.
    "socket.request.max.bytes" socket_request_max_bytes: u32 = 104_857_600, min 0, max 2_147_483_647;
    /// Maximum number of client connections.
    "max.connections" max_connections: u32 = 10_000, min 1;
    /// Maximum number of client connections per IP address.
    "max.connections.per.ip" max_connections_per_ip: u32 = 5_000, min 1;
    /// Time after which an idle client connection is closed.
    "connections.max.idle.ms" connections_max_idle_ms: u64 = 600_000, min 1;
    /// Time after which a SASL client must reauthenticate. 0 means never.
    "connections.max.reauth.ms" connections_max_reauth_ms: u64 = 0;
    /// Maximum lifetime of a delegation token, including renewals.
    "delegation.token.max.lifetime.ms" delegation_token_max_lifetime_ms: u64 = 604_800_000, min 1;
    /// Time after which a delegation token expires unless it is renewed.
    "delegation.token.expiry.time.ms" delegation_token_expiry_time_ms: u64 = 86_400_000, min 1;
    /// Sizes the memory budgets; the peak can exceed twice this value. Default: 25% of the memory
    /// of the machine or container.
    "memory.max.bytes" memory_max_bytes: Option<u64> = None;
    /// Total size of the requests in progress, above which sockets are not read; default: 25% of
    /// memory.max.bytes.
    "request_bytes_in_flight_max" request_bytes_in_flight_max: Option<u64> = None;
    /// Size of the cache of recent records, of which up to 1/8 holds network buffers for reuse;
    /// default: 1/16 of memory.max.bytes.
    "tail_cache_bytes" tail_cache_bytes: Option<u64> = None;
    /// Maximum number of incremental fetch sessions; default: one per MiB of memory.max.bytes, and
    /// at least 1,000.
    "max.incremental.fetch.session.cache.slots" max_incremental_fetch_session_cache_slots: Option<u64> = None;
    /// Time without heartbeats after which a broker is considered down.
    "peer_dead_after_ms" peer_dead_after_ms: u64 = 1_000, min 100;
    /// A replica that has not reached the end of its leader's log for this long no longer counts
    /// toward min.insync.replicas. A replica that lacks committed records leaves the ISR sooner.
    "replica.lag.time.max.ms" replica_lag_time_max_ms: u64 = 30_000, min 1;
    /// Time without writes after which a replica releases its Raft instance; at most 5 s while the
    /// instances exceed 1/4 of memory.max.bytes.
    "replica.park.after.ms" replica_park_after_ms: u64 = 30_000, min 10;
    /// Maximum number of idempotent producers per partition, at about 200 bytes each. The longest
    /// idle are evicted. Set the same value on all brokers.
    "producers_per_partition_max" producers_per_partition_max: u32 = PRODUCERS_MAX_DEFAULT, min 16;
    /// Maximum number of idempotent producers in all partitions that this broker leads. The
    /// partitions with the most producers evict first.
    "producers_max" producers_max: u32 = 1_000_000, min 16;
    /// Interval between checks of retention.ms. retention.bytes is checked every second, or every
    /// 10 s on idle partitions (less often beyond 20,000 replicas).
    "log.retention.check.interval.ms" log_retention_check_interval_ms: u64 = 300_000;
    /// Whether replicas are reassigned automatically. `drave cluster balance --pause` and
    /// `--resume` change this setting.
    "balancer.enable" balancer_enable: bool = true => alterable;
    /// Delay before the balancer moves replicas to a new broker.
    "balancer.new.broker.ms" balancer_new_broker_ms: u64 = 300_000 => alterable;
    /// Downtime after which the balancer moves a broker's replicas.
    "balancer.dead.broker.ms" balancer_dead_broker_ms: u64 = 900_000 => alterable;
    /// Disk usage (0 to 1) above which replicas are moved off the broker. No automatic
    /// reassignment, drain or rebalance fills a disk beyond it.
    "balancer.disk.max.load" balancer_disk_max_load: f64 = 0.8, min 0, max 1 => alterable;
    /// Memory for compaction, at 32 bytes per key. More dirty keys take several passes.
    "log.cleaner.dedupe.buffer.size" log_cleaner_dedupe_buffer_size: u64 = 128 << 20, min 1_048_576 => alterable;
    /// Number of logs that are compacted concurrently, sharing the buffer and the I/O limit. Values
    /// above 8 count as 8.
    "log.cleaner.threads" log_cleaner_threads: u32 = 1, min 1 => alterable;
    /// Maximum average I/O rate of compaction.
    "log.cleaner.io.max.bytes.per.second" log_cleaner_io_max_bytes_per_second: f64 = f64::MAX, min 1 => alterable;
    /// Interval between checks for logs that need compaction.
    "log.cleaner.backoff.ms" log_cleaner_backoff_ms: u64 = 15_000 => alterable;
    /// Time that an empty group waits for more members before its first rebalance.
    "group.initial.rebalance.delay.ms" group_initial_rebalance_delay_ms: u32 = 3_000;
    /// Minimum session timeout in a classic group.
    "group.min.session.timeout.ms" group_min_session_timeout_ms: u32 = 6_000, min 0, max 2_147_483_647;
    /// Maximum session timeout in a classic group.
    "group.max.session.timeout.ms" group_max_session_timeout_ms: u32 = 1_800_000, min 1, max 2_147_483_647;
    /// Maximum number of members of a classic group.
    "group.max.size" group_max_size: u32 = 10_000, min 1, max 2_147_483_647;
    /// Maximum number of members for this type of group.
    "group.consumer.max.size" group_consumer_max_size: u32 = 10_000, min 1, max 2_147_483_647;
    /// Assignors for `group.protocol=consumer`, separated by commas: uniform, range, or Kafka's
    /// class names for them. The first is the default.
    "group.consumer.assignors" group_consumer_assignors: ConsumerAssignors = ConsumerAssignors::default();
    /// Default session timeout for this type of group.
    "group.consumer.session.timeout.ms" group_consumer_session_timeout_ms: u32 = 45_000, min 1;
    /// Minimum of the group config `consumer.session.timeout.ms`.
    "group.consumer.min.session.timeout.ms" group_consumer_min_session_timeout_ms: u32 = 45_000;
    /// Maximum of the group config `consumer.session.timeout.ms`.
    "group.consumer.max.session.timeout.ms" group_consumer_max_session_timeout_ms: u32 = 60_000;
    /// Default heartbeat interval for this type of group.
    "group.consumer.heartbeat.interval.ms" group_consumer_heartbeat_interval_ms: u32 = 5_000, min 1;
    /// Minimum of the group config `consumer.heartbeat.interval.ms`.
    "group.consumer.min.heartbeat.interval.ms" group_consumer_min_heartbeat_interval_ms: u32 = 5_000;
    /// Maximum of the group config `consumer.heartbeat.interval.ms`.
    "group.consumer.max.heartbeat.interval.ms" group_consumer_max_heartbeat_interval_ms: u32 = 15_000;
    /// Directions in which a group with members converts between the classic and the consumer
    /// protocol: bidirectional, upgrade, downgrade or disabled.
    "group.consumer.migration.policy" group_consumer_migration_policy: MigrationPolicy = MigrationPolicy::Bidirectional;
    /// Minimum time between two target assignments of a group.
    "group.consumer.assignment.interval.ms" group_consumer_assignment_interval_ms: u32 = 1_000;
    /// Minimum of the group config `consumer.assignment.interval.ms`.
    "group.consumer.min.assignment.interval.ms" group_consumer_min_assignment_interval_ms: u32 = 0;
    /// Maximum of the group config `consumer.assignment.interval.ms`.
    "group.consumer.max.assignment.interval.ms" group_consumer_max_assignment_interval_ms: u32 = 15_000;
    /// Minimum time between two target assignments of a group.
    "group.share.assignment.interval.ms" group_share_assignment_interval_ms: u32 = 1_000;
    /// Minimum of the group config `share.assignment.interval.ms`.
    "group.share.min.assignment.interval.ms" group_share_min_assignment_interval_ms: u32 = 0;
    /// Maximum of the group config `share.assignment.interval.ms`.
    "group.share.max.assignment.interval.ms" group_share_max_assignment_interval_ms: u32 = 15_000;
    /// Minimum time between two target assignments of a group.
    "group.streams.assignment.interval.ms" group_streams_assignment_interval_ms: u32 = 1_000;
    /// Minimum of the group config `streams.assignment.interval.ms`.
    "group.streams.min.assignment.interval.ms" group_streams_min_assignment_interval_ms: u32 = 0;
    /// Maximum of the group config `streams.assignment.interval.ms`.
    "group.streams.max.assignment.interval.ms" group_streams_max_assignment_interval_ms: u32 = 15_000;
    /// Default session timeout for this type of group.
    "group.share.session.timeout.ms" group_share_session_timeout_ms: u32 = 45_000, min 1;
    /// Minimum of the group config `share.session.timeout.ms`.
    "group.share.min.session.timeout.ms" group_share_min_session_timeout_ms: u32 = 45_000;
    /// Maximum of the group config `share.session.timeout.ms`.
    "group.share.max.session.timeout.ms" group_share_max_session_timeout_ms: u32 = 60_000;
    /// Default heartbeat interval for this type of group.
    "group.share.heartbeat.interval.ms" group_share_heartbeat_interval_ms: u32 = 5_000, min 1;
    /// Minimum of the group config `share.heartbeat.interval.ms`.
    "group.share.min.heartbeat.interval.ms" group_share_min_heartbeat_interval_ms: u32 = 5_000;
    /// Maximum of the group config `share.heartbeat.interval.ms`.
    "group.share.max.heartbeat.interval.ms" group_share_max_heartbeat_interval_ms: u32 = 15_000;
    /// Maximum number of members of a share group.
    "group.share.max.size" group_share_max_size: u32 = 200, min 1;
    /// Maximum number of share sessions on a broker.
    "group.share.max.share.sessions" group_share_max_share_sessions: u32 = 2_000, min 1;
    /// Duration of a share consumer's lock on an acquired record.
    "group.share.record.lock.duration.ms" group_share_record_lock_duration_ms: u32 = 30_000, min 1;
    /// Minimum of the group config `share.record.lock.duration.ms`.
    "group.share.min.record.lock.duration.ms" group_share_min_record_lock_duration_ms: u32 = 15_000;
    /// Maximum of the group config `share.record.lock.duration.ms`.
    "group.share.max.record.lock.duration.ms" group_share_max_record_lock_duration_ms: u32 = 60_000;
    /// Maximum number of deliveries of a record to a share group.
    "group.share.delivery.count.limit" group_share_delivery_count_limit: u16 = 5, min 1;
    /// Minimum of the group config `share.delivery.count.limit`.
    "group.share.min.delivery.count.limit" group_share_min_delivery_count_limit: u16 = 2;
    /// Maximum of the group config `share.delivery.count.limit`.
    "group.share.max.delivery.count.limit" group_share_max_delivery_count_limit: u16 = 10;
    /// Maximum number of acquired records per share group and partition.
    "group.share.partition.max.record.locks" group_share_partition_max_record_locks: u32 = 2_000, min 1;
    /// Minimum of the group config `share.partition.max.record.locks`.
    "group.share.min.partition.max.record.locks" group_share_min_partition_max_record_locks: u32 = 100;
    /// Maximum of the group config `share.partition.max.record.locks`.
    "group.share.max.partition.max.record.locks" group_share_max_partition_max_record_locks: u32 = 4_000;
    /// Required prefix of dead-letter topics. An empty value allows any name.
    "errors.deadletterqueue.topic.name.prefix" errors_deadletterqueue_topic_name_prefix: String = "dlq.".to_owned();
    /// Whether a dead-letter topic is created when it is first needed.
    "errors.deadletterqueue.auto.create.topics.enable" errors_deadletterqueue_auto_create_topics_enable: bool = false;
    /// Default session timeout for this type of group.
    "group.streams.session.timeout.ms" group_streams_session_timeout_ms: u32 = 45_000, min 1;
    /// Minimum of the group config `streams.session.timeout.ms`.
    "group.streams.min.session.timeout.ms" group_streams_min_session_timeout_ms: u32 = 45_000;
    /// Maximum of the group config `streams.session.timeout.ms`.
    "group.streams.max.session.timeout.ms" group_streams_max_session_timeout_ms: u32 = 60_000;
    /// Default heartbeat interval for this type of group.
    "group.streams.heartbeat.interval.ms" group_streams_heartbeat_interval_ms: u32 = 5_000, min 1;
    /// Minimum of the group config `streams.heartbeat.interval.ms`.
    "group.streams.min.heartbeat.interval.ms" group_streams_min_heartbeat_interval_ms: u32 = 5_000;
    /// Maximum of the group config `streams.heartbeat.interval.ms`.
    "group.streams.max.heartbeat.interval.ms" group_streams_max_heartbeat_interval_ms: u32 = 15_000;
    /// Maximum number of members for this type of group.
    "group.streams.max.size" group_streams_max_size: u32 = 10_000, min 1;
    /// Interval at which streams members report their task offsets.
    "group.streams.task.offset.interval.ms" group_streams_task_offset_interval_ms: u32 = 60_000, min 1;
    /// Minimum of the group config `streams.task.offset.interval.ms`.
    "group.streams.min.task.offset.interval.ms" group_streams_min_task_offset_interval_ms: u32 = 15_000;
    /// Number of standby replicas per streams task.
    "group.streams.num.standby.replicas" group_streams_num_standby_replicas: u16 = 0;
    /// Maximum of the group config `streams.num.standby.replicas`.
    "group.streams.max.standby.replicas" group_streams_max_standby_replicas: u16 = 2;
    /// Time that an empty group waits for more members before its first rebalance.
    "group.streams.initial.rebalance.delay.ms" group_streams_initial_rebalance_delay_ms: u32 = 3_000;
    /// Retention of a group's offsets once it is empty, or has unsubscribed from their topic.
    "offsets.retention.minutes" offsets_retention_minutes: u32 = 10_080, min 1;
    /// Time within which an expired offset, or an empty group without offsets, is deleted. It is
    /// limited to offsets.retention.minutes.
    "offsets.retention.check.interval.ms" offsets_retention_check_interval_ms: u64 = 600_000, min 1;
    /// Maximum length of a committed offset's metadata, up to 32,767 bytes.
    "offset.metadata.max.bytes" offset_metadata_max_bytes: u32 = 4_096, min 0, max 2_147_483_647;
    /// Maximum `transaction.timeout.ms` that a producer can request.
    "transaction.max.timeout.ms" transaction_max_timeout_ms: u32 = 900_000, min 1;
    /// Minimum retention of an unused transactional id. It is kept longer while the coordinator has
    /// capacity.
    "transactional.id.expiration.ms" transactional_id_expiration_ms: u64 = 604_800_000, min 1;
    /// Memory for one coordinator's groups and offsets, and separately for their members.
    "group.coordinator.state.max.bytes" group_coordinator_state_max_bytes: u64 = crate::limits::COORDINATOR_BYTES_MAX as u64, min 65_536;
    /// Memory for one coordinator's transactional ids.
    "transaction.coordinator.state.max.bytes" transaction_coordinator_state_max_bytes: u64 = crate::limits::COORDINATOR_BYTES_MAX as u64, min 65_536;
    /// Location for tiered storage and backup: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX,
    /// az://CONTAINER/PREFIX, or a shared file:///PATH.
    "remote.log.storage.url" remote_log_storage_url: Option<String> = None;
    /// Whether the broker uses remote storage; default: true if remote.log.storage.url is set.
    "remote.log.storage.system.enable" remote_log_storage_system_enable: Option<bool> = None;
    /// URL of the object store, such as `https://minio.example.com:9000`; default: the cloud
    /// provider's.
    "remote.log.storage.endpoint" remote_log_storage_endpoint: Option<String> = None;
    /// Region of an S3 bucket; default: AWS_REGION, or us-east-1.
    "remote.log.storage.region" remote_log_storage_region: Option<String> = None;
    /// Whether S3 requests use path-style URLs; default: true with a custom endpoint.
    "remote.log.storage.path.style" remote_log_storage_path_style: Option<bool> = None;
    /// PEM file with the object store's CAs; default: the system's CAs.
    "remote.log.storage.ca.file" remote_log_storage_ca_file: Option<String> = None;
    /// File with the object store's credentials; default: the provider's environment variables.
    /// Reloaded when it changes.
    "remote.log.storage.credentials.file" remote_log_storage_credentials_file: Option<String> = None;
    /// Whether credentials may come from the cloud's instance metadata service.
    "remote.log.storage.instance.credentials" remote_log_storage_instance_credentials: bool = false;
    /// Deadline of a call to the object store, including retries.
    "remote.log.storage.timeout.ms" remote_log_storage_timeout_ms: u32 = 20_000, min 100;
    /// Interval at which tiered topics upload small amounts, unless the backup uploads as often.
    "remote.log.manager.task.interval.ms" remote_log_manager_task_interval_ms: u64 = 30_000, min 1 => alterable;
    /// Maximum upload rate of this broker.
    "remote.log.manager.copy.max.bytes.per.second" remote_log_manager_copy_max_bytes_per_second: u64 = i64::MAX as u64, min 1 => alterable;
    /// Maximum rate at which this broker downloads for consumers.
    "remote.log.manager.fetch.max.bytes.per.second" remote_log_manager_fetch_max_bytes_per_second: u64 = i64::MAX as u64, min 1 => alterable;
    /// Time that a fetch without other records waits for remote ones, if that exceeds the
    /// consumer's fetch.max.wait.ms.
    "remote.fetch.max.wait.ms" remote_fetch_max_wait_ms: u32 = 500, min 1 => alterable;
    /// Interval of the search for unreferenced, sparse and missing objects. An object is deleted or
    /// repacked after two searches.
    "remote.log.collector.interval.ms" remote_log_collector_interval_ms: u64 = 600_000, min 100 => alterable;
    /// Whether objects are rewritten to reclaim space and to erase deleted records.
    "remote.log.repack.enable" remote_log_repack_enable: bool = true => alterable;
    /// Time after which deleted records are erased from the bucket. A compacted topic's
    /// max.compaction.lag.ms can shorten it.
    "remote.log.erasure.lag.ms" remote_log_erasure_lag_ms: u64 = 2_419_200_000, min 1 => alterable;
    /// Whether the bucket also holds a backup of all topics, configs, ACLs, users, quotas and group
    /// offsets.
    "remote.backup.enable" remote_backup_enable: bool = true => alterable;
    /// Maximum lag of the backup while the object store keeps up.
    "remote.backup.interval.ms" remote_backup_interval_ms: u64 = 60_000, min 200 => alterable;
    /// Longest time for which a backup delays transaction commits to read a consistent point. With
    /// 0, a restore can have parts of the last transactions.
    "remote.backup.commit.pause.max.ms" remote_backup_commit_pause_max_ms: u32 = 1_000 => alterable;
    /// Time for which records that retention or DeleteRecords has deleted stay in the backup, for
    /// point-in-time restores.
    "remote.backup.history.ms" remote_backup_history_ms: u64 = 86_400_000 => alterable;
    /// Comma-separated parts of names, in any case, that identify the compacted topics with the
    /// positions of source connectors.
    "remote.backup.position.topics" remote_backup_position_topics: String = "offset".to_owned();
    /// Time for which a deleted topic can be restored from the bucket.
    "remote.deleted.topic.retention.ms" remote_deleted_topic_retention_ms: u64 = 86_400_000 => alterable;
    /// Directory of the client properties files for --mirror-secret.
    "mirror.secrets.dir" mirror_secrets_dir: Option<String> = None;
    /// Addresses that mirrors may connect to (HOST:PORT), separated by commas. A host can be
    /// `*.DOMAIN`, and a port `*`. Default: all.
    "mirror.allowed.addresses" mirror_allowed_addresses: Option<String> = None;
    /// Log level: error, warn, info, debug, trace, or a filter such as info,drave_raft=debug.
    "log" log: String = "info,openraft=error".to_owned();
}

/// The only value of `replica.selector.class` that has an effect.
pub const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

impl Config {
    /// The URL of the bucket, if remote storage is enabled.
    pub fn remote_url(&self) -> Option<&str> {
        let is_enabled = self.remote_log_storage_system_enable != Some(false);
        self.remote_log_storage_url
            .as_deref()
            .filter(|_| is_enabled)
    }

    /// Returns the ids and peer addresses of this broker and of the brokers in `peers`.
    pub fn brokers(&self) -> Vec<(u32, HostPort)> {
        let mut brokers = self.peers.0.clone();
        brokers.retain(|(id, _)| *id != self.node_id);
        brokers.push((self.node_id, self.peer_advertised().clone()));
        brokers
    }

    /// The address that other brokers use to connect to this broker.
    pub fn peer_advertised(&self) -> &HostPort {
        let mut peers = self.peers.0.iter();
        let here = peers.find(|(id, _)| *id == self.node_id);
        let here = here.map_or(&self.peer_listen, |(_, address)| address);
        self.peer_advertise.as_ref().unwrap_or(here)
    }
}

pub(crate) fn loopback(port: u16) -> HostPort {
    HostPort {
        host: "127.0.0.1".to_owned(),
        port,
    }
}

/// Whether a setting has this name, in any of its spellings.
pub fn is_setting(name: &str) -> bool {
    find(name).is_some()
}

pub(crate) fn find(key: &str) -> Option<&'static Setting> {
    let key = canonical(key);
    SETTINGS
        .iter()
        .find(|setting| canonical(setting.key) == key)
}
