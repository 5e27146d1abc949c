//! A cluster with SASL authentication, and its admin client.
//!
//! Each broker has three listeners. SASL_PLAINTEXT, where a test can see the bytes, is the
//! cluster's address. SASL_SSL adds TLS, and PLAINTEXT clients have no permissions. Brokers
//! authenticate each other.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use drave_client::{ScramHash, random_text};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest,
    MetadataRequest,
};
use kafka_protocol::protocol::Request;

use crate::cluster::kafka::{code, text, topic_name};
use crate::cluster::ports::free_ports;
use crate::cluster::wire::Wire;
use crate::cluster::{Cluster, drave};
use crate::sasl::authenticate;

/// The password of the admin, and the default for other users.
pub(crate) const PASSWORD: &str = "correct horse battery";
/// Kafka's codes for the operations Read and Write, and the permission types Deny and Allow.
pub(crate) const READ: i8 = 3;
pub(crate) const WRITE: i8 = 4;
pub(crate) const DENY: i8 = 2;
pub(crate) const ALLOW: i8 = 3;
/// Kafka's codes for SCRAM-SHA-256, and for the resource types Topic and Group.
const SHA_256: i8 = 1;
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
/// Errors that are retriable until a new leader is elected.
const TRANSIENT_ERRORS: [i16; 9] = [-1, 5, 6, 7, 14, 15, 16, 41, 13];

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    folder: tempfile::TempDir,
    /// TLS address of each broker, in id order.
    pub(crate) tls: Vec<String>,
    pub(crate) open: Vec<String>,
}

pub(crate) fn run(arguments: &[&str]) -> Output {
    let output = Command::new(drave()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    output
}

impl Site {
    /// Starts brokers with additional flags.
    pub(crate) fn start(count: u16, flags: &[&str]) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let inside = folder.path().display().to_string();
        run(&["cert", "ca", "--out", &inside]);
        for id in 1..=count {
            let id = id.to_string();
            let broker = ["cert", "broker", "--ca", &inside, "--id", &id];
            run(&[&broker[..], &["--name", "127.0.0.1"]].concat());
        }
        fs::copy(
            folder.path().join("ca.pem"),
            folder.path().join("trusted.pem"),
        )
        .unwrap();
        let password = folder.path().join("admin.password");
        fs::write(&password, PASSWORD).unwrap();
        fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).unwrap();

        let mut cluster = Cluster::prepared(count, &[]);
        let ports = free_ports(2 * usize::from(count));
        let addresses: Vec<_> = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let (tls, open) = addresses.split_at(usize::from(count));
        for (node, (tls, open)) in cluster.nodes_mut().iter_mut().zip(tls.iter().zip(open)) {
            let readable = node.address();
            node.remove_flag("listen");
            node.remove_flag("advertise");
            let listeners =
                format!("SASL_PLAINTEXT://{readable},SASL_SSL://{tls},PLAINTEXT://{open}");
            node.set_flag("listeners", &listeners);
            for flag in flags {
                let (name, value) = flag.trim_start_matches("--").split_once('=').unwrap();
                node.set_flag(name, value);
            }
            let own = format!("{inside}/broker-{}.pem", node.id);
            node.set_flag("ssl-keystore-location", &own);
            node.set_flag("peer-ssl-keystore-location", &own);
            node.set_flag(
                "peer-ssl-truststore-location",
                &format!("{inside}/trusted.pem"),
            );
            node.set_flag("sasl-admin-password-file", &password.display().to_string());
            node.set_flag("http-security-protocol", "PLAINTEXT");
            node.start();
        }
        let site = Site {
            cluster,
            folder,
            tls: tls.to_vec(),
            open: open.to_vec(),
        };
        site.wait_ready();
        site
    }

    /// Path of a file in the secrets folder.
    pub(crate) fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Waits until every running broker lists all brokers.
    pub(crate) fn wait_ready(&self) {
        let addresses = self.cluster.addresses();
        for address in &addresses {
            let mut admin = Admin::at(vec![address.clone()]);
            let deadline = Instant::now() + RESPONSE_TIMEOUT;
            while admin.metadata(&[]).brokers.len() < addresses.len() {
                assert!(
                    Instant::now() < deadline,
                    "{address} does not show all brokers"
                );
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::at(self.cluster.addresses())
    }
}

/// Time limit for a response, even after brokers were killed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A superuser client that fails over to another broker.
pub(crate) struct Admin {
    addresses: Vec<String>,
    next: usize,
    wire: Option<Wire>,
}

impl Admin {
    pub(crate) fn at(addresses: Vec<String>) -> Admin {
        Admin {
            addresses,
            next: 0,
            wire: None,
        }
    }

    fn try_ask<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let address = &self.addresses[self.next % self.addresses.len()];
        let mut wire = match self.wire.take() {
            Some(wire) => wire,
            None => authenticate(address, "admin", PASSWORD)?,
        };
        wire.set_timeout(Duration::from_secs(5))?;
        let response = wire.call(version, request)?;
        self.wire = Some(wire);
        Ok(response)
    }

    /// Retries a request until `error` extracts a non-retriable code from the response. Returns the
    /// response and that code.
    pub(crate) fn retry<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        error: impl Fn(&R::Response) -> i16,
    ) -> (R::Response, i16) {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let last = match self.try_ask(version, request) {
                Ok(response) => match error(&response) {
                    passing if TRANSIENT_ERRORS.contains(&passing) => format!("error {passing}"),
                    error => return (response, error),
                },
                Err(error) => error.to_string(),
            };
            assert!(
                Instant::now() < deadline,
                "the admin gets no response: {last}"
            );
            self.next += 1;
            self.wire = None;
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn metadata(
        &mut self,
        topics: &[&str],
    ) -> kafka_protocol::messages::MetadataResponse {
        let topics = topics
            .iter()
            .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
        let request = MetadataRequest::default().with_topics(Some(topics.collect()));
        self.retry(12, &request, |_| code::NONE).0
    }

    /// Returns the controller's broker id.
    pub(crate) fn controller(&mut self) -> i32 {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let id = self.metadata(&[]).controller_id.0;
            if id > 0 {
                return id;
            }
            assert!(Instant::now() < deadline, "there is no controller");
            self.wire = None;
            self.next += 1;
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Creates a topic with a replica on each broker, and waits for its leaders.
    pub(crate) fn create(&mut self, topic: &str, partitions: i32) {
        let wanted = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(-1);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![wanted])
            .with_timeout_ms(30_000);
        let (_, error) = self.retry(7, &request, |response| response.topics[0].error_code);
        assert!(
            [0, code::TOPIC_ALREADY_EXISTS].contains(&error),
            "{topic}: error {error}"
        );
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while {
            let topic = self.metadata(&[topic]).topics.remove(0);
            let mut leaders = topic.partitions.iter().map(|it| it.leader_epoch);
            topic.partitions.len() < partitions as usize || leaders.any(|leader| leader < 0)
        } {
            assert!(Instant::now() < deadline, "{topic} has no leaders");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Creates SCRAM credentials for users. `mechanism` is Kafka's code for the mechanism.
    pub(crate) fn add_users_by(&mut self, mechanism: i8, users: &[String]) {
        let hash = match mechanism {
            SHA_256 => ScramHash::Sha256,
            _ => ScramHash::Sha512,
        };
        let users = users.iter().map(|user| {
            let salt = random_text().into_bytes();
            ScramCredentialUpsertion::default()
                .with_name(text(user))
                .with_mechanism(mechanism)
                .with_iterations(4_096)
                .with_salted_password(hash.salted(PASSWORD, &salt, 4_096).into())
                .with_salt(salt.into())
        });
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(users.collect());
        let first = |response: &kafka_protocol::messages::AlterUserScramCredentialsResponse| {
            let errors = response.results.iter().map(|it| it.error_code);
            errors.max_by_key(|error| error.abs()).unwrap_or_default()
        };
        assert_eq!(self.retry(0, &request, first).1, code::NONE);
    }

    pub(crate) fn add_user(&mut self, user: &str) {
        self.add_users_by(SHA_256, &[user.to_owned()]);
    }

    /// Deletes a user. Accepts RESOURCE_NOT_FOUND, which a retry after a lost response gets.
    pub(crate) fn delete_user(&mut self, user: &str) {
        let deletion = ScramCredentialDeletion::default()
            .with_name(text(user))
            .with_mechanism(SHA_256);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
        let (_, error) = self.retry(0, &request, |response| response.results[0].error_code);
        assert!([code::NONE, 91].contains(&error), "{user}: error {error}");
    }

    /// Adds an ACL for a topic. The name `*` matches all topics.
    pub(crate) fn add_acl(&mut self, user: &str, topic: &str, operation: i8, permission: i8) {
        self.add_acl_on((TOPIC, topic), user, operation, permission);
    }

    /// Lets a user be a member of any group.
    pub(crate) fn allow_groups(&mut self, user: &str) {
        self.add_acl_on((GROUP, "*"), user, READ, ALLOW);
    }

    fn add_acl_on(&mut self, on: (i8, &str), user: &str, operation: i8, permission: i8) {
        let acl = AclCreation::default()
            .with_resource_type(on.0)
            .with_resource_name(text(on.1))
            .with_resource_pattern_type(3)
            .with_principal(text(&format!("User:{user}")))
            .with_host(text("*"))
            .with_operation(operation)
            .with_permission_type(permission);
        let request = CreateAclsRequest::default().with_creations(vec![acl]);
        let (_, error) = self.retry(3, &request, |response| response.results[0].error_code);
        assert_eq!(error, code::NONE, "an ACL of {user}");
    }

    /// Deletes all ACLs of a user.
    pub(crate) fn remove_acls(&mut self, user: &str) {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(1)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(1)
            .with_principal_filter(Some(text(&format!("User:{user}"))))
            .with_host_filter(None)
            .with_operation(1)
            .with_permission_type(1);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        let (_, error) = self.retry(3, &request, |response| {
            response.filter_results[0].error_code
        });
        assert_eq!(error, code::NONE, "the ACLs of {user}");
    }
}
