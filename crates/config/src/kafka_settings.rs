//! Classifies the broker settings of Kafka that drave does not have under the same name.
//!
//! The table of settings and the table of topic configs take precedence over this table, so adding
//! a row to either makes drave honour the setting. `kafka-4.4.txt` lists all of Kafka's settings,
//! and a test checks that each one is classified.

use self::Class::{Checked, Ignored, Irrelevant, Refused, Renamed, Users};
use super::canonical;

/// How drave treats a setting of Kafka, with the explanation or the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Honoured as the setting with this name.
    Renamed(&'static str),
    /// Interpreted together with other settings.
    Checked(&'static str),
    /// Tunes a part of Kafka that drave does not have. Logged once at level INFO.
    Irrelevant(&'static str),
    /// Unsupported. The broker starts with a warning.
    Ignored(&'static str),
    /// Unsupported, and affects security, membership, or where and how long data is kept. The
    /// broker does not start.
    Refused(&'static str),
    /// Defines SASL users. Refused in a file. An environment variable causes only a warning: it may
    /// be meant for another program, and a SASL listener does not start without drave's own
    /// administrator.
    Users,
}

/// The remedy for [`Class::Users`].
pub(crate) const USERS_REMEDY: &str = "users are not read from JAAS configurations or variables. \
    Remove the setting, set sasl.admin.password.file, and create the users with `drave user add`";

/// The class of the settings that load and configure Kafka's tiered storage plugins.
pub(crate) const TIERING_PLUGIN: Class = Checked(
    "Refused if remote storage is enabled, which needs no plugin. Use `remote.log.storage.url`",
);

/// Whether Kafka has a broker setting with exactly this name.
pub fn is_kafka_setting(name: &str) -> bool {
    include_str!("kafka-4.4.txt").lines().any(|it| it == name)
}

/// Settings of one class.
pub struct KafkaSettings {
    /// How drave treats these settings.
    pub class: Class,
    /// Patterns separated by whitespace: `NAME`, `PREFIX*`, or `NAME=VALUE|VALUE` with the values
    /// that match drave's fixed behaviour.
    pub patterns: &'static str,
}

const fn row(class: Class, patterns: &'static str) -> KafkaSettings {
    KafkaSettings { class, patterns }
}

/// The settings of Kafka 4.4, and those of earlier versions that are still common.
#[rustfmt::skip]
pub const KAFKA_SETTINGS: &[KafkaSettings] = &[
    row(Renamed("node_id"), "broker.id=-1"),
    row(Renamed("rack"), "broker.rack"),
    row(Renamed("data"), "log.dirs log.dir"),
    row(Renamed("peers"), "controller.quorum.voters"),
    row(Renamed("coordinator_groups"), "offsets.topic.num.partitions"),

    row(Checked("Kafka's built-in authorizers set `authorizer = on`. Any other class is refused"),
        "authorizer.class.name"),
    row(Checked("A node without the broker role is refused, and so is a broker that relies on separate controllers"),
        "process.roles"),
    row(Checked("Without `controller.quorum.voters`, accepted only for a single broker"),
        "controller.quorum.bootstrap.servers zookeeper.connect"),
    row(Checked("A protocol other than PLAINTEXT requires TLS between brokers. PLAINTEXT in the first two lets brokers connect without authentication, even if clients authenticate"),
        "inter.broker.listener.name security.inter.broker.protocol control.plane.listener.name"),
    row(Checked("Ignored with a warning unless it is the data directory"), "metadata.log.dir"),
    row(Checked("Kafka's providers for variables, files and directories are resolved at startup. A placeholder of another provider is refused in a setting that has an effect"),
        "config.providers*"),
    row(Checked("Used if `listeners` and `advertised.listeners` are not set, as before Kafka 3.0"),
        "host.name port advertised.host.name advertised.port"),
    row(TIERING_PLUGIN,
        "remote.log.metadata.manager.class.name=org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager
         remote.log.metadata.manager.class.path remote.log.storage.manager.* rsm.config.*"),

    row(Users, "sasl.jaas.config"),
    row(Refused("Java plugins cannot be loaded. Remove the setting, and use ssl.principal.mapping.rules or sasl.oauthbearer.sub.claim.name"),
        "principal.builder.class=org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"),
    row(Refused("Java plugins cannot be loaded. Remove the setting, and create users with `drave user add` or set sasl.oauthbearer.jwks.endpoint.url"),
        "sasl.server.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler\
         |org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerValidatorCallbackHandler
         sasl.oauthbearer.jwt.validator.class=org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator\
         |org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator"),
    row(Refused("Java plugins cannot be loaded. Remove the setting, and restrict changes with `drave acl` or `drave tenant`"),
        "alter.config.policy.class.name create.topic.policy.class.name"),
    row(Refused("the TLS implementation cannot be replaced. Remove the setting"),
        "security.providers ssl.engine.factory.class ssl.provider"),
    row(Refused("max.connections.per.ip applies to all addresses. Remove the setting, and restrict addresses with ACLs or a firewall"),
        "max.connections.per.ip.overrides"),
    row(Refused("it can only be set on a running cluster. Remove it, and use `drave cluster config`"),
        "cordoned.log.dirs"),
    row(Refused("compacted topics are always compacted. Remove the setting, and change the cleanup.policy of topics that must keep all records"),
        "log.cleaner.enable=true"),
    row(Refused("use log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms"),
        "log.message.timestamp.difference.max.ms=9223372036854775807"),
    row(Refused("coordinators commit on a majority of their replicas. Remove the setting, and set default.replication.factor for more than 3 replicas"),
        "offsets.topic.replication.factor=-1|1|2|3 share.coordinator.state.topic.min.isr=1|2
         share.coordinator.state.topic.replication.factor=-1|1|2|3 transaction.state.log.min.isr=1|2
         transaction.state.log.replication.factor=-1|1|2|3"),

    row(Ignored("it can only be set on a running cluster, with `drave cluster config`"),
        "follower.replication.throttled.rate leader.replication.throttled.rate"),
    row(Ignored("the limits before authentication are fixed"),
        "connection.failed.authentication.delay.ms=100 sasl.server.max.receive.size=524288"),
    row(Ignored("use quotas, with `drave quota`"),
        "client.quota.callback.class max.connection.creation.rate=2147483647 quota.consumer.default quota.producer.default"),
    row(Ignored("use request_bytes_in_flight_max"), "queued.max.request.bytes=-1"),
    row(Ignored("metrics are served at /metrics on http_listen"), "kafka.metrics.reporters metric.reporters"),
    row(Ignored("this feature is always enabled"),
        "auto.leader.rebalance.enable=true controlled.shutdown.enable=true
         transaction.partition.verification.enable=true group.share.enable=true
         group.coordinator.rebalance.protocols=classic,consumer,streams|classic,consumer,share,streams"),
    row(Ignored("drave does not have this feature"),
        "transaction.two.phase.commit.enable=false unstable.api.versions.enable=false
         unstable.feature.versions.enable=false group.streams.rack.aware.assignment.tags
         group.streams.topology.description.plugin.class group.streams.acceptable.recovery.lag
         group.streams.max.warmup.replicas group.streams.num.warmup.replicas"),
    row(Ignored("the assignors are built in"),
        "group.share.assignors=simple group.streams.assignors=sticky"),
    row(Ignored("this limit is fixed"),
        "fetch.max.bytes=57671680 max.request.partition.size.limit=2000 producer.id.expiration.ms=86400000"),

    row(Irrelevant("Threads, queues and socket buffers"),
        "background.threads delete.records.purgatory.purge.interval.requests early.start.listeners
         fetch.purgatory.purge.interval.requests num.io.threads num.network.threads
         num.recovery.threads.per.data.dir num.replica.alter.log.dirs.threads
         producer.purgatory.purge.interval.requests queued.max.requests server.max.startup.time.ms
         share.fetch.purgatory.purge.interval.requests socket.listen.backlog.size
         socket.receive.buffer.bytes socket.send.buffer.bytes"),
    row(Irrelevant("Kafka's replication protocol"),
        "controlled.shutdown.max.retries controlled.shutdown.retry.backoff.ms
         follower.fetch.last.tiered.offset.enable inter.broker.protocol.version leader.imbalance.*
         num.replica.fetchers replica.alter.log.dirs.io.max.bytes.per.second replica.fetch.*
         replica.high.watermark.checkpoint.interval.ms replica.socket.* request.timeout.ms
         socket.connection.setup.* unclean.leader.election.interval.ms"),
    row(Irrelevant("KRaft and ZooKeeper"),
        "broker.heartbeat.interval.ms broker.id.generation.enable broker.session.timeout.ms cluster.id
         controller.performance.* controller.quorum.append.linger.ms controller.quorum.auto.join.enable
         controller.quorum.election.* controller.quorum.fetch.* controller.quorum.request.timeout.ms
         controller.quorum.retry.backoff.ms controller.socket.timeout.ms
         initial.broker.registration.timeout.ms internal.metadata.* metadata.log.max.*
         metadata.log.segment.* metadata.max.* reserved.broker.max.id zookeeper.*"),
    row(Irrelevant("Kafka's log files"),
        "log.cleaner.io.buffer.* log.dir.failure.timeout.ms log.flush.offset.checkpoint.interval.ms
         log.flush.scheduler.interval.ms log.flush.start.offset.checkpoint.interval.ms
         log.initial.task.delay.ms log.message.downconversion.enable log.message.format.version"),
    row(Irrelevant("Internals of Kafka's tiered storage"),
        "remote.list.offsets.request.timeout.ms remote.log.index.* remote.log.manager.* remote.log.metadata.*
         remote.log.reader.* rlmm.config.*"),
    row(Irrelevant("Internals of Kafka's coordinators"),
        "add.partitions.to.txn.* group.consumer.assignor.offload.enable
         group.consumer.regex.refresh.interval.ms group.coordinator.*
         group.share.assignor.offload.enable group.share.dlq.manager.class.name
         group.share.initialize.retry.interval.ms group.share.persister.class.name
         group.streams.assignor.offload.enable offsets.commit.*
         offsets.load.buffer.size offsets.topic.compression.codec
         offsets.topic.segment.bytes producer.id.expiration.check.interval.ms share.coordinator.*
         transaction.abort.timed.out.transaction.cleanup.interval.ms
         transaction.remove.expired.transaction.cleanup.interval.ms transaction.state.log.load.buffer.size
         transaction.state.log.num.partitions transaction.state.log.segment.bytes"),
    row(Irrelevant("Sampling of JMX metrics and quotas"),
        "alter.log.dirs.replication.quota.window.* controller.quota.window.* kafka.metrics.polling.interval.secs
         metrics.num.samples metrics.recording.level metrics.sample.window.ms quota.window.*
         replication.quota.window.* telemetry.max.bytes"),
    row(Irrelevant("How a Kafka broker authenticates to other brokers. drave uses `peer.ssl.*`"),
        "sasl.client.callback.handler.class sasl.login.* sasl.mechanism.controller.protocol
         sasl.mechanism.inter.broker.protocol sasl.oauthbearer.assertion.* sasl.oauthbearer.client.credentials.*
         sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.scope sasl.oauthbearer.token.endpoint.url
         ssl.allow.dn.changes ssl.allow.san.changes ssl.endpoint.identification.algorithm"),
    row(Irrelevant("Internals of Java's TLS and SASL"),
        "password.encoder.* sasl.kerberos.kinit.cmd sasl.kerberos.min.time.before.relogin sasl.kerberos.ticket.renew.*
         sasl.oauthbearer.jwks.endpoint.retry.* sasl.oauthbearer.scope.claim.name
         ssl.keymanager.algorithm ssl.protocol ssl.secure.random.implementation ssl.trustmanager.algorithm"),
    row(Irrelevant("Delegation tokens are always enabled, and each has its own secret"),
        "delegation.token.expiry.check.interval.ms delegation.token.master.key delegation.token.secret.key"),
];

/// `KAFKA_*` variables that the scripts of Kafka's container images read.
#[rustfmt::skip]
const IMAGE_VARIABLES: &[KafkaSettings] = &[
    row(Checked("Names a file in /etc/kafka/secrets"),
        "ssl.key.credentials ssl.keystore.credentials ssl.keystore.filename ssl.truststore.credentials
         ssl.truststore.filename"),
    row(Users, "client.passwords* client.users* opts"),
    row(Refused("Bitnami's TLS variables are not read. Remove it, and set KAFKA_CFG_SSL_CLIENT_AUTH and the other KAFKA_CFG_SSL_* variables"),
        "tls.client.auth=none tls.*"),
    row(Refused("only /bitnami/kafka/config is searched. Remove it, and name the file in DRAVE_CONFIG"),
        "mounted.conf.dir"),
    row(Ignored("set KAFKA_CFG_SSL_KEYSTORE_PASSWORD and KAFKA_CFG_SSL_TRUSTSTORE_PASSWORD"), "certificate.password*"),
    row(Refused("the topics would get the default cleanup.policy and replication factor. Remove it, and create them with `drave topic create`"),
        "create.topics*"),
    row(Irrelevant("The JVM and the image's scripts"),
        "client.listener.name controller.password controller.user enable.kraft gc.log.opts heap.opts home
         inter.broker.password inter.broker.user jmx.* jvm.performance.opts kraft.* log4j.*
         skip.kraft.storage.init tls.type tools.log4j.* version"),
];

/// The pattern that matches a key.
#[derive(Clone, Copy)]
pub(crate) struct Match {
    /// Kafka's name of the setting, or a prefix with `*`.
    pub name: &'static str,
    pub class: Class,
    harmless_values: &'static str,
}

impl Match {
    /// Whether the value matches drave's fixed behaviour.
    pub(crate) fn is_harmless(&self, value: &str) -> bool {
        match self.class {
            Users if self.name == "opts" => !value.contains("java.security.auth.login.config"),
            Users if self.name == "sasl.jaas.config" => defines_no_users(value),
            _ => is_one_of(value, self.harmless_values),
        }
    }
}

/// Whether a JAAS config defines no users. SCRAM options hold only the broker's own credentials,
/// which `peer.ssl.*` replaces.
fn defines_no_users(jaas: &str) -> bool {
    let modules = drave_base::jaas::parse(jaas);
    modules.is_ok_and(|modules| {
        modules.iter().all(|module| {
            match module
                .class
                .strip_prefix("org.apache.kafka.common.security.")
            {
                Some("scram.ScramLoginModule") => true,
                Some("oauthbearer.OAuthBearerLoginModule") => module.options.is_empty(),
                _ => false,
            }
        })
    })
}

fn is_one_of(value: &str, values: &str) -> bool {
    let value = value.replace(' ', "");
    values.split('|').any(|it| it.eq_ignore_ascii_case(&value))
}

fn patterns(table: &'static [KafkaSettings]) -> impl Iterator<Item = Match> {
    table.iter().flat_map(|row| {
        row.patterns.split_whitespace().map(|pattern| {
            let (name, harmless_values) = pattern.split_once('=').unwrap_or((pattern, ""));
            Match {
                name,
                class: row.class,
                harmless_values,
            }
        })
    })
}

/// A full name takes precedence over a prefix.
fn search(table: &'static [KafkaSettings], key: &str) -> Option<Match> {
    let key = canonical(key);
    let has_prefix = |it: &Match| {
        let prefix = it.name.strip_suffix('*');
        prefix.is_some_and(|prefix| key.starts_with(&canonical(prefix)))
    };
    let exact = patterns(table).find(|it| canonical(it.name) == key);
    exact.or_else(|| patterns(table).find(has_prefix))
}

/// Classifies a key in any spelling.
pub(crate) fn find(key: &str) -> Option<Match> {
    search(KAFKA_SETTINGS, key)
}

/// Classifies a `KAFKA_*` variable that is not a setting of Kafka.
pub(crate) fn find_image_variable(key: &str) -> Option<Match> {
    search(IMAGE_VARIABLES, key)
}

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let names = patterns(KAFKA_SETTINGS).map(|it| it.name);
    names.filter(|name| !name.ends_with('*'))
}
