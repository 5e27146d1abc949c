//! Clients that authenticate with delegation tokens instead of passwords (KIP-48).

use std::io;
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kafka_protocol::messages::create_delegation_token_request::CreatableRenewers;
use kafka_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    ExpireDelegationTokenRequest, MetadataRequest, RenewDelegationTokenRequest,
    SaslAuthenticateRequest, SaslHandshakeRequest,
};

use crate::clients::{compat, install};
use crate::cluster::kafka::{eventually, text};
use crate::cluster::wire::Wire;
use crate::cluster::{self, Cluster};
use crate::security::{Secured, fails, run, succeeds};

const NOT_FOUND: i16 = 62;
const OWNER_MISMATCH: i16 = 63;
const NOT_ALLOWED: i16 = 64;
const AUTHORIZATION_FAILED: i16 = 65;
const EXPIRED: i16 = 66;
const INVALID_PRINCIPAL_TYPE: i16 = 67;

const PASSWORD: &str = "secretly";

/// A broker on which alice, bob and eve can authenticate without TLS.
pub(crate) struct Users {
    /// `None` for the external cluster in `DRAVE_TEST_BOOTSTRAP`, which can be Kafka.
    cluster: Option<Cluster>,
    address: String,
    /// The admin's client config, for commands.
    config: tempfile::NamedTempFile,
    _password: tempfile::NamedTempFile,
}

impl Users {
    pub(crate) fn start(flags: &[&str]) -> Users {
        let password = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&password, PASSWORD).unwrap();
        let file = format!("--sasl-admin-password-file={}", password.path().display());
        let secured = ["--listener-security-protocol=SASL_PLAINTEXT", &file];
        let given = std::env::var("DRAVE_TEST_BOOTSTRAP").ok();
        let cluster = given.is_none().then(|| {
            let mut cluster = Cluster::prepared(1, &[&secured, flags].concat());
            cluster.node_mut(1).start();
            cluster
        });
        let address = given.or_else(|| Some(cluster.as_ref()?.address(1)));
        let config = tempfile::NamedTempFile::new().unwrap();
        let settings = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.username=admin\nsasl.password=";
        std::fs::write(&config, format!("{settings}{PASSWORD}\n")).unwrap();
        let users = Users {
            cluster,
            address: address.unwrap(),
            config,
            _password: password,
        };
        let is_up = || users.drave(&["user", "list"], "").status.success();
        eventually("the broker", || is_up().then_some(()));
        for user in ["alice", "bob", "eve"] {
            succeeds(&users.drave(&["user", "add", user], &format!("{PASSWORD}\n")));
        }
        users
    }

    /// Runs a command as admin.
    pub(crate) fn drave(&self, arguments: &[&str], input: &str) -> Output {
        let config = self.config.path().to_str().unwrap();
        let connect = ["--bootstrap", &self.address, "--command-config", config];
        run(cluster::drave(), &[arguments, &connect].concat(), input)
    }

    /// Authenticates, with a token if `extension` selects that. Returns the connection and the
    /// session lifetime.
    fn authenticate(&self, name: &str, password: &str, extension: &str) -> io::Result<(Wire, i64)> {
        let mut wire = Wire::connect(&self.address)?;
        let lifetime = scram_exchange(&mut wire, name, password, extension)?;
        Ok((wire, lifetime))
    }

    pub(crate) fn user(&self, name: &str) -> Wire {
        self.authenticate(name, PASSWORD, "").unwrap().0
    }

    fn by_token(&self, token: &CreateDelegationTokenResponse) -> io::Result<(Wire, i64)> {
        let password = BASE64_STANDARD.encode(&token.hmac);
        self.authenticate(&token.token_id, &password, ",tokenauth=true")
    }
}

/// The client side of SCRAM-SHA-256 (RFC 5802).
fn scram_exchange(wire: &mut Wire, name: &str, password: &str, extension: &str) -> io::Result<i64> {
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-256"));
    let offered = wire.call(1, &handshake)?;
    assert_eq!(offered.error_code, 0, "{offered:?}");
    let mut step = |message: String| {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = wire.call(2, &request)?;
        match response.error_code {
            0 => Ok(response),
            code => Err(io::Error::other(format!("error {code}"))),
        }
    };
    let bare = format!("n={name},r=once{extension}");
    let first = step(format!("n,,{bare}"))?;
    let first = std::str::from_utf8(&first.auth_bytes).unwrap().to_owned();
    let field = |of: &str| first.split(',').find_map(|it| it.strip_prefix(of)).unwrap();
    let sign = |key: &[u8], text: &[u8]| {
        let signed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
        signed.as_ref().to_vec()
    };
    let (salt, mut salted) = (BASE64_STANDARD.decode(field("s=")).unwrap(), [0; 32]);
    let rounds = field("i=").parse().unwrap();
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        rounds,
        &salt,
        password.as_bytes(),
        &mut salted,
    );
    let client_key = sign(&salted, b"Client Key");
    let stored_key = digest::digest(&digest::SHA256, &client_key);
    let last = format!("c=biws,r={}", field("r="));
    let signature = sign(
        stored_key.as_ref(),
        format!("{bare},{first},{last}").as_bytes(),
    );
    let proof: Vec<u8> = client_key
        .iter()
        .zip(signature)
        .map(|(a, b)| a ^ b)
        .collect();
    let proven = step(format!("{last},p={}", BASE64_STANDARD.encode(proof)))?;
    Ok(proven.session_lifetime_ms)
}

/// Builds a request for a token that bob may renew.
fn wanted(life_ms: i64) -> CreateDelegationTokenRequest {
    let bob = CreatableRenewers::default()
        .with_principal_type(text("User"))
        .with_principal_name(text("bob"));
    CreateDelegationTokenRequest::default()
        .with_owner_principal_type(None)
        .with_owner_principal_name(None)
        .with_renewers(vec![bob])
        .with_max_lifetime_ms(life_ms)
}

fn created(
    wire: &mut Wire,
    request: &CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let token = wire.call(3, request).unwrap();
    assert_eq!(token.error_code, 0, "{token:?}");
    token
}

fn renew(wire: &mut Wire, hmac: &Bytes, period_ms: i64) -> (i16, i64) {
    let request = RenewDelegationTokenRequest::default()
        .with_hmac(hmac.clone())
        .with_renew_period_ms(period_ms);
    let response = wire.call(2, &request).unwrap();
    (response.error_code, response.expiry_timestamp_ms)
}

fn expire(wire: &mut Wire, hmac: &Bytes, period_ms: i64) -> i16 {
    let request = ExpireDelegationTokenRequest::default()
        .with_hmac(hmac.clone())
        .with_expiry_time_period_ms(period_ms);
    wire.call(2, &request).unwrap().error_code
}

/// Ids of the tokens that a client can describe.
fn seen(wire: &mut Wire, owners: Option<&[&str]>) -> Vec<String> {
    let owner = |name: &&str| {
        DescribeDelegationTokenOwner::default()
            .with_principal_type(text("User"))
            .with_principal_name(text(name))
    };
    let owners = owners.map(|owners| owners.iter().map(owner).collect());
    let request = DescribeDelegationTokenRequest::default().with_owners(owners);
    let response = wire.call(3, &request).unwrap();
    assert_eq!(response.error_code, 0);
    response
        .tokens
        .iter()
        .map(|it| it.token_id.to_string())
        .collect()
}

fn works(wire: &mut Wire) -> bool {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    wire.call(12, &request).is_ok()
}

#[test]
fn only_the_owner_and_the_renewers_have_access_to_a_token() {
    let mut users = Users::start(&[]);
    let (mut alice, mut bob, mut eve) = (users.user("alice"), users.user("bob"), users.user("eve"));
    let token = created(&mut alice, &wanted(-1));
    assert_eq!(token.hmac.len(), 64);
    let (day, week) = (86_400_000, 604_800_000);
    assert_eq!(token.expiry_timestamp_ms, token.issue_timestamp_ms + day);
    assert_eq!(token.max_timestamp_ms, token.issue_timestamp_ms + week);

    let own = [token.token_id.to_string()];
    for (wire, sees) in [(&mut alice, true), (&mut bob, true), (&mut eve, false)] {
        eventually("some to see the token", || {
            ((seen(wire, None) == own) == sees).then_some(())
        });
    }
    assert_eq!(seen(&mut alice, Some(&["alice"])), own);
    assert_eq!(seen(&mut alice, Some(&["bob"])), own, "he renews it");
    assert!(seen(&mut alice, Some(&["eve"])).is_empty());
    assert!(seen(&mut alice, Some(&[])).is_empty());
    succeeds(&users.drave(
        &["acl", "allow", "eve", "describe-tokens", "user:alice"],
        "",
    ));
    eventually("eve to see the tokens of alice", || {
        (seen(&mut eve, None) == own).then_some(())
    });

    // A renewal sets the lifetime, which is capped at one day.
    let (error, end) = renew(&mut bob, &token.hmac, 3_600_000);
    assert!(error == 0 && end < token.issue_timestamp_ms + day);
    let (error, end) = renew(&mut alice, &token.hmac, 2 * day);
    assert!(error == 0 && end < token.issue_timestamp_ms + 2 * day);
    assert_eq!(renew(&mut eve, &token.hmac, -1), (OWNER_MISMATCH, 0));
    assert_eq!(expire(&mut eve, &token.hmac, -1), OWNER_MISMATCH);
    assert_eq!(
        renew(&mut bob, &Bytes::from_static(b"unknown"), -1),
        (NOT_FOUND, 0)
    );

    // Creating a token for another owner needs an ACL, and the owner must be a user.
    let mut for_alice = wanted(-1);
    for_alice.owner_principal_type = Some(text("User"));
    for_alice.owner_principal_name = Some(text("alice"));
    let refused = eve.call(3, &for_alice).unwrap();
    assert_eq!(refused.error_code, AUTHORIZATION_FAILED);
    succeeds(&users.drave(&["acl", "allow", "eve", "create-tokens", "user:alice"], ""));
    let made = eventually("eve to make a token for alice", || {
        let made = eve.call(3, &for_alice).unwrap();
        (made.error_code == 0).then_some(made)
    });
    assert_eq!(
        (&*made.principal_name, &*made.token_requester_principal_name),
        ("alice", "eve")
    );
    let mut for_group = wanted(-1);
    for_group.renewers[0].principal_type = text("Group");
    let refused = alice.call(3, &for_group).unwrap();
    assert_eq!(refused.error_code, INVALID_PRINCIPAL_TYPE);

    // The token authenticates as alice, but cannot create tokens.
    let (mut program, lifetime) = users.by_token(&token).unwrap();
    assert!((day - 60_000..=day).contains(&lifetime) && works(&mut program));
    assert_eq!(
        program.call(3, &wanted(-1)).unwrap().error_code,
        NOT_ALLOWED
    );
    assert_eq!(renew(&mut program, &token.hmac, -1), (NOT_ALLOWED, -1));
    let mut forged = token.clone();
    forged.hmac = Bytes::from_static(&[7; 64]);
    assert!(users.by_token(&forged).is_err());
    let password = BASE64_STANDARD.encode(&token.hmac);
    assert!(
        users.authenticate(&token.token_id, &password, "").is_err(),
        "it is no user"
    );

    // Expiring a token closes only its own connections.
    assert_eq!(expire(&mut alice, &token.hmac, -1), 0);
    if users.cluster.is_none() {
        // Kafka keeps these connections open.
        return;
    }
    assert!(!works(&mut program) && works(&mut alice));
    assert!(users.by_token(&token).is_err());
    assert_eq!(renew(&mut alice, &token.hmac, -1), (NOT_FOUND, 0));
    // Deleting the owner also closes the token's connections.
    let (mut program, _) = users.by_token(&made).unwrap();
    succeeds(&users.drave(&["user", "delete", "alice"], ""));
    assert!(!works(&mut program) && users.by_token(&made).is_err());

    let of_bob = created(&mut bob, &wanted(-1));
    let broker = users.cluster.as_mut().unwrap().node_mut(1);
    broker.kill();
    broker.start();
    eventually("the token of bob after a crash", || {
        users.by_token(&of_bob).ok()
    });
}

#[test]
fn a_token_expires_unless_it_is_renewed() {
    let users = Users::start(&["--delegation-token-expiry-time-ms=8000"]);
    let mut alice = users.user("alice");
    let long = created(&mut alice, &wanted(-1).with_renewers(Vec::new()));
    let (mut program, lifetime) = users.by_token(&long).unwrap();
    assert!((1..=8_000).contains(&lifetime), "{lifetime}");
    // The connection can re-authenticate as long as the token is renewed.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(renew(&mut alice, &long.hmac, 0).0, 0);
    let password = BASE64_STANDARD.encode(&long.hmac);
    scram_exchange(&mut program, &long.token_id, &password, ",tokenauth=true").unwrap();
    // The first expiry time passes, and the renewed token has almost 4 s left.
    std::thread::sleep(Duration::from_millis(4_100));
    assert!(works(&mut program));
    let started = Instant::now();
    loop {
        // Measured before the request, so that a slow response cannot fail the test.
        let sent_after = started.elapsed();
        if !works(&mut program) {
            break;
        }
        assert!(
            sent_after < Duration::from_secs(6),
            "the session does not expire"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    eventually("the token to be removed", || {
        let (error, _) = renew(&mut alice, &long.hmac, -1);
        assert!([EXPIRED, NOT_FOUND].contains(&error), "{error}");
        (error == NOT_FOUND).then_some(())
    });
}

#[test]
fn unauthenticated_clients_cannot_manage_tokens() {
    let mut cluster = Cluster::prepared(1, &[]);
    cluster.node_mut(1).start();
    let mut anybody = eventually("the broker", || Wire::connect(&cluster.address(1)).ok());
    assert_eq!(
        anybody.call(3, &wanted(-1)).unwrap().error_code,
        NOT_ALLOWED
    );
    assert_eq!(
        expire(&mut anybody, &Bytes::from_static(b"x"), -1),
        NOT_ALLOWED
    );
}

/// Writes a SCRAM properties file for Java clients.
fn java(cluster: &Secured, name: &str, login: &str) -> PathBuf {
    let config = cluster.file(&format!("{name}.properties"));
    let settings = [
        "security.protocol=SASL_SSL".to_owned(),
        "ssl.truststore.type=PEM".to_owned(),
        format!(
            "ssl.truststore.location={}",
            cluster.file("ca.pem").display()
        ),
        "sasl.mechanism=SCRAM-SHA-512".to_owned(),
        format!(
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required {login};"
        ),
    ];
    std::fs::write(&config, settings.join("\n")).unwrap();
    config
}

#[test]
fn a_java_producer_authenticates_with_a_token_from_kafkas_tool() {
    let missing = install();
    assert!(!missing.contains_key("java"), "{missing:?}");
    let cluster = Secured::up_with(&[]);
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonderland\n"));
    succeeds(&cluster.drave(&["topic", "create", "orders"], ""));
    succeeds(&cluster.drave(&["acl", "allow", "alice", "write,read", "topic:orders"], ""));
    let alice = java(
        &cluster,
        "alice",
        r#"username="alice" password="wonderland""#,
    );
    let tool = |class: &str, config: &PathBuf, arguments: &[&str], input: &str| {
        let class = format!("org.apache.kafka.tools.{class}");
        let config = config.display().to_string();
        let connect = [
            "--bootstrap-server",
            &cluster.bootstrap,
            "--command-config",
            &config,
        ];
        run(
            compat("run"),
            &[&["java-tool", &class][..], &connect, arguments].concat(),
            input,
        )
    };
    let tokens = |arguments: &[&str]| tool("DelegationTokenCommand", &alice, arguments, "");
    let made = succeeds(&tokens(&[
        "--create",
        "--max-life-time-period",
        "-1",
        "--renewer-principal",
        "User:bob",
    ]));
    let row = made
        .lines()
        .rfind(|line| line.contains("User:alice"))
        .expect(&made);
    let (id, hmac) = {
        let mut cells = row.split_whitespace();
        (cells.next().unwrap(), cells.next().unwrap())
    };
    let login = format!(r#"username="{id}" password="{hmac}" tokenauth="true""#);
    let by_token = java(&cluster, "token", &login);
    let records: String = (0..1_000)
        .map(|number| format!("record {number}\n"))
        .collect();
    succeeds(&tool(
        "ConsoleProducer",
        &by_token,
        &["--topic", "orders"],
        &records,
    ));
    // drave's commands accept the same file.
    let config = by_token.display().to_string();
    let read = [
        "consume",
        "orders",
        "--from",
        "beginning",
        "--max-messages",
        "1000",
        "--bootstrap",
        &cluster.bootstrap,
        "--command-config",
        &config,
    ];
    assert_eq!(succeeds(&run(cluster::drave(), &read, "")), records);
    // Without an owner, the tool sends an empty owner list.
    let own = ["--describe", "--owner-principal", "User:alice"];
    assert!(succeeds(&tokens(&own)).contains(id));
    succeeds(&tokens(&[
        "--renew",
        "--hmac",
        hmac,
        "--renew-time-period",
        "-1",
    ]));
    succeeds(&tokens(&[
        "--expire",
        "--hmac",
        hmac,
        "--expiry-time-period",
        "-1",
    ]));
    assert!(!succeeds(&tokens(&own)).contains(id));
    fails(&run(
        cluster::drave(),
        &[&read[..], &["--timeout", "5"]].concat(),
        "",
    ));
}
