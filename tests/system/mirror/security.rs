//! Authentication and authorization in the source, and the secrecy of the mirror's credentials.

mod cleartext;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use serde_json::{Value, json};

use crate::cluster::kafka::eventually;
use crate::cluster::{Cluster, drave};
use crate::security::{fails, run, succeeds};

/// Every password in these tests contains this string.
const SECRET: &str = "correct-horse-battery";
const COPIES: Option<i32> = Some(0);
/// The exit status of `create` and `update` for a mirror that has a problem.
const CANNOT_COPY: Option<i32> = Some(4);
const ALLOW_CLEARTEXT: &str = "drave.allow.cleartext.credentials=true";

fn login(mechanism: &str, user: &str, password: &str) -> String {
    format!(
        "sasl.mechanism={mechanism}\n\
         sasl.jaas.config=a.LoginModule required username=\"{user}\" password=\"{password}\";"
    )
}

/// Runs a command whose arguments contain no spaces.
fn command(line: &str, input: &str) -> Output {
    run(drave(), &line.split_whitespace().collect::<Vec<_>>(), input)
}

/// A single broker, and the files of its clients.
struct Broker {
    cluster: Cluster,
    folder: tempfile::TempDir,
    protocol: &'static str,
    /// The properties file of a superuser.
    admin: String,
}

impl Broker {
    fn start(protocol: &'static str, more: &str) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().display();
        let mut flags = format!("--listener-security-protocol={protocol} {more}");
        let mut admin = String::new();
        if protocol.ends_with("SSL") {
            for what in [
                "ca --out",
                "broker --id 1 --name 127.0.0.1 --ca",
                "client --name alice --ca",
                "revoke --ca",
            ] {
                succeeds(&command(&format!("cert {what} {dir}"), ""));
            }
            flags += &format!(" --ssl-keystore-location={dir}/broker-1.pem");
            flags += &format!(" --ssl-truststore-location={dir}/ca.pem");
            admin = format!("ssl.keystore.location={dir}/alice.pem");
        }
        if protocol.starts_with("SASL") {
            fs::write(format!("{dir}/password"), SECRET).unwrap();
            fs::set_permissions(format!("{dir}/password"), PermissionsExt::from_mode(0o600))
                .unwrap();
            flags += &format!(" --sasl-admin-password-file={dir}/password");
            admin = login("SCRAM-SHA-512", "admin", SECRET);
        }
        let mut cluster = Cluster::prepared(1, &flags.split_whitespace().collect::<Vec<_>>());
        cluster.node_mut(1).start();
        let mut broker = Broker {
            cluster,
            folder,
            protocol,
            admin: String::new(),
        };
        broker.admin = broker.properties("admin", &admin);
        broker.wait_for("cluster health", &[]);
        broker
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// Writes a client properties file, and returns its path.
    fn properties(&self, name: &str, more: &str) -> String {
        let (protocol, ca) = (self.protocol, self.file("ca.pem"));
        let text = format!("security.protocol={protocol}\nssl.truststore.location={ca}\n{more}");
        fs::write(self.file(name), text).unwrap();
        self.file(name)
    }

    fn run_as(&self, file: &str, line: &str, input: &str) -> Output {
        let address = self.cluster.address(1);
        command(
            &format!("{line} --bootstrap {address} --command-config {file}"),
            input,
        )
    }

    fn run(&self, line: &str) -> String {
        succeeds(&self.run_as(&self.admin, line, ""))
    }

    /// Repeats a command until it succeeds and prints all the texts.
    fn wait_for(&self, line: &str, texts: &[&str]) -> String {
        let mut previous = None;
        eventually(&format!("{texts:?} from `{line}`"), || {
            let output = self.run_as(&self.admin, line, "");
            assert!(!format!("{output:?}").contains(SECRET), "{output:?}");
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            let length = output.stdout.len() + output.stderr.len();
            if previous.replace(length) != Some(length) {
                println!(
                    "{line}: {printed}{}",
                    String::from_utf8_lossy(&output.stderr)
                );
            }
            (output.status.success() && texts.iter().all(|it| printed.contains(it)))
                .then_some(printed)
        })
    }

    fn add_alice(&self) {
        succeeds(&self.run_as(&self.admin, "user add alice", &format!("{SECRET}\n")));
    }

    /// Creates a topic with one record in the source, and a mirror with the same name. Returns the
    /// exit status.
    fn mirror(&self, source: &Broker, name: &str, properties: &str) -> Option<i32> {
        source.run(&format!("topic create {name} --partitions 1"));
        succeeds(&source.run_as(&source.admin, &format!("produce {name}"), "copied\n"));
        let (from, file) = (
            source.cluster.address(1),
            source.properties(name, properties),
        );
        self.status(&format!(
            "mirror create {name} --from {from} --topics {name} --mirror-config {file}"
        ))
    }

    fn update(&self, source: &Broker, name: &str, properties: &str) -> Option<i32> {
        let file = source.properties(name, properties);
        self.status(&format!("mirror update {name} --mirror-config {file}"))
    }

    fn status(&self, line: &str) -> Option<i32> {
        let output = self.run_as(&self.admin, line, "");
        println!("{line}: {}", String::from_utf8_lossy(&output.stderr));
        output.status.code()
    }

    fn wait_described(&self, name: &str, texts: &[&str]) {
        self.wait_for(&format!("mirror describe {name} --output json"), texts);
    }

    fn wait_copied(&self, name: &str) {
        let copied = json!([[], 1, null]);
        eventually(&format!("mirror {name} to copy without problems"), || {
            let printed = self.run(&format!("mirror describe {name} --output json"));
            let mirror: Value = serde_json::from_str(&printed).unwrap();
            let partition = &mirror["topics"][0]["partitions"][0];
            (json!([
                mirror["problems"],
                partition["end_offset"],
                partition["problem"]
            ]) == copied)
                .then_some(())
        });
    }
}

#[test]
fn a_tls_source_is_verified_with_the_ca_and_the_crl() {
    let (source, target) = (Broker::start("SSL", ""), Broker::start("PLAINTEXT", ""));
    let other = format!("ssl.truststore.location={}", source.file("alice.pem"));
    assert_eq!(target.mirror(&source, "orders", &other), CANNOT_COPY);
    target.wait_described("orders", &["\"authentication\"", "TLS", "--mirror-config"]);
    let crl = format!("ssl.crl.location={}", source.file("revoked.pem"));
    assert_eq!(target.update(&source, "orders", &crl), COPIES);
    target.wait_copied("orders");

    let dir = source.folder.path().display();
    succeeds(&command(
        &format!("cert revoke --ca {dir} {dir}/broker-1.pem"),
        "",
    ));
    assert_eq!(target.update(&source, "orders", &crl), CANNOT_COPY);
    target.wait_described("orders", &["revoked"]);
}

#[test]
fn mtls_works_after_a_restart_without_the_keystore_file() {
    let source = Broker::start(
        "SSL",
        "--ssl-client-auth=required --super-users=User:CN=alice",
    );
    let mut target = Broker::start("PLAINTEXT", "");
    assert_eq!(target.mirror(&source, "orders", ""), CANNOT_COPY);
    target.wait_described("orders", &["\"authentication\"", "--mirror-config"]);
    target.run("mirror pause orders");
    let keystore = source.file("alice.pem");
    assert_eq!(
        target.update(
            &source,
            "orders",
            &format!("ssl.keystore.location={keystore}"),
        ),
        COPIES
    );
    fs::remove_file(keystore).unwrap();
    target.cluster.node_mut(1).kill();
    target.cluster.node_mut(1).start();
    target.cluster.wait_ready();
    target.run("mirror resume orders");
    target.wait_copied("orders");
}

#[test]
fn describe_reports_a_wrong_password_until_it_is_updated() {
    let (source, target) = (
        Broker::start("SASL_SSL", ""),
        Broker::start("PLAINTEXT", ""),
    );
    for name in ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"] {
        assert_eq!(
            target.mirror(
                &source,
                name,
                &login(name, "admin", &format!("{SECRET}-old")),
            ),
            CANNOT_COPY
        );
        target.wait_described(
            name,
            &[
                "SASL_AUTHENTICATION_FAILED",
                "drave mirror update --mirror-config",
            ],
        );
        assert_eq!(
            target.update(&source, name, &login(name, "admin", SECRET)),
            COPIES
        );
        target.wait_copied(name);
    }
}

/// Starts an identity provider, writes its JWKS, and returns the URL of its token endpoint.
fn identity_provider(jwks: &Path) -> String {
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
    let key = EncodingKey::from_ec_der(key.unwrap().as_ref());
    let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
    let mut header = Header::new(Algorithm::ES256);
    header.kid = Some("1".to_owned());
    public.common.key_id = Some("1".to_owned());
    fs::write(jwks, json!({ "keys": [public] }).to_string()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/token", listener.local_addr().unwrap());
    let basic = format!(
        "Basic {}\r\n",
        BASE64_STANDARD.encode(format!("alice:{SECRET}"))
    );
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut request, mut buffer) = (String::new(), [0; 1024]);
            while !request.ends_with("%2Fread")
                && let Ok(read @ 1..) = stream.read(&mut buffer)
            {
                request += &String::from_utf8_lossy(&buffer[..read]);
            }
            let response = match request.split_once("grant_type=client_credentials&scope=") {
                Some((head, scope))
                    if head.starts_with("POST /token ") && head.contains(&basic) =>
                {
                    let (audience, now) = (scope.strip_suffix("%2Fread"), get_current_timestamp());
                    let claims =
                        json!({"iss": "id", "aud": audience, "sub": "alice", "exp": now + 600});
                    let token = jsonwebtoken::encode(&header, &claims, &key).unwrap();
                    format!("200 OK\r\n\r\n{}", json!({ "access_token": token }))
                }
                _ => format!("401 Unauthorized\r\n\r\n{SECRET}"),
            };
            drop(write!(stream, "HTTP/1.1 {response}"));
        }
    });
    url
}

#[test]
fn mirrors_and_commands_authenticate_with_oauthbearer() {
    let jwks = tempfile::NamedTempFile::new().unwrap();
    let url = identity_provider(jwks.path());
    let flags = format!(
        "--sasl-oauthbearer-jwks-endpoint-url=file://{} --sasl-oauthbearer-expected-issuer=id \
         --sasl-oauthbearer-expected-audience=kafka --super-users=User:alice",
        jwks.path().display()
    );
    let (source, target) = (
        Broker::start("SASL_SSL", &flags),
        Broker::start("PLAINTEXT", ""),
    );
    let oauth = |secret: &str, audience: &str| {
        format!(
            "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
             sasl.jaas.config=a.LoginModule required clientId=alice clientSecret='{secret}' \
             scope='{audience}/read' extension_logicalCluster='lkc-1';"
        )
    };
    assert_eq!(
        target.mirror(&source, "orders", &oauth(&format!("{SECRET}-old"), "kafka")),
        CANNOT_COPY
    );
    target.wait_described("orders", &["HTTP status 401", "--mirror-config"]);
    assert_eq!(
        target.update(&source, "orders", &oauth(SECRET, "billing")),
        CANNOT_COPY
    );
    target.wait_described("orders", &["user alice: SASL_AUTHENTICATION_FAILED"]);
    assert_eq!(
        target.update(&source, "orders", &oauth(SECRET, "kafka")),
        COPIES
    );
    target.wait_copied("orders");
    assert!(succeeds(&source.run_as(&source.file("orders"), "topic list", "")).contains("orders"));
}

#[test]
fn describe_reports_missing_permissions_and_acls_are_mirrored() {
    let [source, target] = [(); 2].map(|()| Broker::start("SASL_PLAINTEXT", ""));
    source.add_alice();
    source.run("acl allow alice describe topic:orders");
    assert_eq!(
        target.mirror(&source, "orders", &login("SCRAM-SHA-512", "alice", SECRET)),
        CANNOT_COPY
    );
    let remedy = "grant the mirror's principal Read and DescribeConfigs on the topic";
    target.wait_described("orders", &[remedy]);
    source.run("acl allow alice describe-configs topic:orders");
    target.wait_described("orders", &[remedy, "end_offset"]);
    source.run("acl allow alice read topic:orders");
    target.wait_copied("orders");

    source.run("acl allow bob read topic:orders");
    source.run("acl allow carol read topic:other");
    source.run("acl allow carol alter cluster");
    target.run("acl allow dave read topic:orders");
    assert_eq!(target.status("mirror update orders --acls"), CANNOT_COPY);
    target.wait_described("orders", &["Describe on the cluster"]);
    source.run("acl allow alice describe cluster");
    assert!(!target.wait_for("acl list", &["bob"]).contains("carol"));
    source.run("acl remove bob read topic:orders");
    let left = eventually("the ACL to be deleted", || {
        Some(target.run("acl list")).filter(|it| !it.contains("bob"))
    });
    assert!(left.contains("alice") && left.contains("dave"), "{left}");

    target.run("acl remove alice read topic:orders");
    source.run("acl allow erin read topic:*");
    target.wait_described("orders", &["an operator has deleted here"]);
    target.wait_for("acl list", &["erin"]);
    target.add_alice();
    let alice = target.properties("alice", &login("SCRAM-SHA-512", "alice", SECRET));
    target.run("acl allow alice alter cluster");
    for line in [
        "delete orders --delete-topics",
        "resync orders --topics orders --partitions 0",
    ] {
        assert!(
            fails(&target.run_as(&alice, &format!("mirror {line}"), "")).contains("AUTHORIZATION")
        );
    }
    assert!(
        target
            .run("mirror delete orders --delete-topics")
            .contains("ACL")
    );
    let left = target.run("acl list");
    assert!(left.contains("dave") && !left.contains("erin"), "{left}");
    eventually("the grant and its removal in the audit log", || {
        let audit = target.run("consume __audit --from beginning --timeout-ms 2000");
        let has = |api| {
            audit.lines().any(|line| {
                ["Mirror:orders", "erin", api]
                    .iter()
                    .all(|it| line.contains(it))
            })
        };
        (has("CreateAcls") && has("DeleteAcls")).then_some(())
    });
}

#[test]
fn a_mirror_secret_is_not_stored_in_the_data_directory_or_sent_to_other_servers() {
    let source = Broker::start("SASL_PLAINTEXT", "");
    let target = Broker::start(
        "PLAINTEXT",
        &format!("--mirror-secrets-dir={}", source.file("")),
    );
    let from = source.cluster.address(1);
    let store = |password: &str| {
        source.properties(
            "old",
            &format!(
                "bootstrap.servers={from}\n{}",
                login("SCRAM-SHA-512", "admin", password)
            ),
        )
    };
    store("expired");
    source.run("topic create orders --partitions 1");
    succeeds(&source.run_as(&source.admin, "produce orders", "copied\n"));
    let create = format!("mirror create old --from {from} --mirror-secret old --acls");
    assert_eq!(target.status(&create), CANNOT_COPY);
    target.wait_described("old", &["SASL_AUTHENTICATION_FAILED"]);
    store(SECRET);
    target.wait_copied("old");
    target.wait_for("mirror describe old", &["no authorizer"]);
    for flags in [
        &format!("--from {}", target.cluster.address(1)),
        "--mirror-secret ../old",
        "--mirror-secret password",
    ] {
        let error = fails(&target.run_as(&target.admin, &format!("mirror update old {flags}"), ""));
        assert!(
            error.contains("mirror's secret") && !error.contains(SECRET),
            "{error}"
        );
    }
    target.run("mirror update old --mirror-secret old");
    let data = target.cluster.node(1).data().display().to_string();
    assert!(run("grep", &["-rl", SECRET, &data], "").stdout.is_empty());
}

#[test]
fn the_allowlist_covers_bootstrap_and_advertised_addresses() {
    let source = super::mock::Mock::start();
    source.log("orders").append(1, "value");
    let alias = source.address().replace("127.0.0.1", "localhost");
    let target = Broker::start("PLAINTEXT", &format!("--mirror-allowed-addresses={alias}"));
    let create = |from: &str| {
        target.run_as(
            &target.admin,
            &format!("mirror create old --from {from}"),
            "",
        )
    };
    assert!(fails(&create(&source.address())).contains("mirror.allowed.addresses"));
    assert_eq!(create(&alias).status.code(), CANNOT_COPY);
    target.wait_described("old", &[&source.address(), "mirror.allowed.addresses"]);
}

#[test]
fn a_password_in_an_address_is_refused_and_not_audited() {
    use drave_api::Query;
    use drave_api::mirror::AlterMirror;

    let target = Broker::start("PLAINTEXT", "--audit-topic-enable=true");
    let bootstrap = format!("alice:{SECRET}@{}", target.cluster.address(1));
    let action = json!({ "create": { "settings": { "bootstrap": bootstrap }, "credentials": {} } });
    let query = AlterMirror {
        name: "old".to_owned(),
        action: serde_json::from_value(action).unwrap(),
    };
    let request = Query::from(query).to_request();
    let response = format!("{:?}", target.cluster.kafka().any(1, &request).unwrap());
    assert!(
        response.contains("HOST:PORT") && !response.contains(SECRET),
        "{response}"
    );
    target.wait_for(
        "consume __audit --from beginning --timeout-ms 2000",
        &["MIRROR", "[invalid]"],
    );
}

#[test]
fn verifying_needs_read_and_discarding_records_needs_delete_on_the_topic() {
    let [source, target] = [(); 2].map(|()| Broker::start("SASL_PLAINTEXT", ""));
    let credentials = login("SCRAM-SHA-512", "admin", SECRET);
    assert_eq!(target.mirror(&source, "orders", &credentials), COPIES);
    target.wait_copied("orders");
    target.add_alice();
    let alice = target.properties("alice", &login("SCRAM-SHA-512", "alice", SECRET));
    let denied = fails(&target.run_as(&alice, "mirror describe orders", ""));
    assert!(denied.contains("CLUSTER_AUTHORIZATION_FAILED"), "{denied}");

    target.run("acl allow alice describe,alter cluster");
    target.run("acl allow alice describe topic:orders");
    let verified = target.run_as(&alice, "mirror verify orders --output json", "");
    assert!(!verified.status.success(), "{verified:?}");
    assert!(
        format!("{verified:?}").contains("needs Read on the topic"),
        "{verified:?}"
    );
    target.run("acl allow alice read topic:orders");
    succeeds(&target.run_as(&alice, "mirror verify orders", ""));

    let resync = "mirror resync orders --topics orders --partitions 0 --yes";
    let delete = "mirror delete orders --delete-topics --yes";
    for line in [resync, delete] {
        let denied = fails(&target.run_as(&alice, line, ""));
        assert!(denied.contains("CLUSTER_AUTHORIZATION_FAILED"), "{denied}");
    }
    target.run("acl allow alice delete topic:orders");
    for line in [resync, delete] {
        succeeds(&target.run_as(&alice, line, ""));
    }
}

#[test]
fn creating_a_mirror_needs_alter_on_the_cluster_and_is_audited_without_secrets() {
    let source = Broker::start("SASL_SSL", "");
    let target = Broker::start("SASL_PLAINTEXT", "--http-security-protocol=SASL_PLAINTEXT");
    let keystore = source.file("alice.pem");
    let credentials = |password: &str| {
        format!(
            "ssl.keystore.location={keystore}\n{}",
            login("PLAIN", "admin", password)
        )
    };
    let wrong = source.properties("wrong", &credentials(&format!("{SECRET}-old")));
    let from = source.cluster.address(1);
    let create = format!("mirror create hers --from {from} --topics none --mirror-config {wrong}");
    target.add_alice();
    let alice = target.properties("alice", &login("SCRAM-SHA-512", "alice", SECRET));
    target.run("acl allow alice describe,describe-configs,alter-configs,create cluster");
    let denied = fails(&target.run_as(&alice, &create, ""));
    assert!(denied.contains("CLUSTER_AUTHORIZATION_FAILED"), "{denied}");
    assert!(!target.run("mirror list").contains("hers"));
    target.run("acl allow alice alter cluster");
    let created = format!("{:?}", target.run_as(&alice, &create, ""));
    target.wait_described("hers", &["SASL_AUTHENTICATION_FAILED"]);
    assert_eq!(
        target.mirror(&source, "orders", &credentials(SECRET)),
        COPIES
    );
    assert_eq!(
        target.update(&source, "orders", &credentials(SECRET)),
        COPIES
    );
    target.wait_copied("orders");

    let audit = target.wait_for(
        "consume __audit --from beginning --timeout-ms 2000",
        &["new_credentials", "hers"],
    );
    let is_creation = |line: &str| {
        ["User:alice", "\"change\"", "\"hers\"", "\"NONE\"", &from]
            .iter()
            .all(|it| line.contains(it))
    };
    assert!(audit.lines().any(is_creation), "{audit}");

    let bundle = target.file("bundle.tar.gz");
    let doctor = target.run_as(&target.admin, &format!("doctor --bundle {bundle}"), "");
    let mut shown = vec![denied, created, audit, format!("{doctor:?}")];
    let (node, user) = (target.cluster.node(1), format!("admin:{SECRET}"));
    let get = |path: &str| {
        succeeds(&run(
            "curl",
            &["-fsS", "-u", &user, &format!("{}/{path}", node.http())],
            "",
        ))
    };
    for text in [
        succeeds(&run("tar", &["-xzOf", &bundle], "")),
        fs::read_to_string(node.log()).unwrap(),
        get("api/v1/mirrors"),
        get("metrics"),
        target.run("mirror list --output json"),
        target.run("mirror describe orders --partitions"),
    ] {
        assert!(text.contains("orders"), "{text}");
        shown.push(text);
    }
    let pem = fs::read_to_string(&keystore).unwrap();
    let key = pem
        .lines()
        .skip_while(|it| !it.contains("PRIVATE KEY"))
        .nth(2)
        .unwrap();
    for text in shown {
        assert!(!text.contains(SECRET) && !text.contains(key), "{text}");
    }
}

#[test]
fn acls_that_only_the_source_has_block_a_promotion_and_are_reported_after_it() {
    let [source, target] = [(); 2].map(|()| Broker::start("SASL_PLAINTEXT", ""));
    source.run("acl allow bob read topic:orders");
    assert_eq!(
        target.mirror(&source, "orders", &login("SCRAM-SHA-512", "admin", SECRET)),
        COPIES
    );
    target.wait_copied("orders");
    let promote = "mirror promote orders --quiet-period 0";
    let refusal = fails(&target.run_as(&target.admin, promote, ""));
    assert!(
        refusal.contains("orders has ACLs only in the source"),
        "{refusal}"
    );
    target.run("mirror update orders --acls");
    target.run(promote);
    assert!(
        !target
            .run("mirror describe orders --wait")
            .contains("ACLs have changed")
    );
    source.run("acl allow carol read topic:orders");
    target.wait_for(
        "mirror describe orders",
        &["ACLs have changed in the source"],
    );
    let copied = target.run("acl list");
    assert!(
        copied.contains("bob") && !copied.contains("carol"),
        "{copied}"
    );
}
