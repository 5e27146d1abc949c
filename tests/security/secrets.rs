//! No password, key or token appears in logs of any level, in metrics, in described configs or on a
//! command line.
//!
//! The secrets are unique strings, and are used in every way that the product supports. The test
//! searches for each as text, base64, hexadecimal and a list of numbers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use drave_client::ScramHash;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeConfigsRequest,
    alter_user_scram_credentials_request::ScramCredentialUpsertion,
};

use crate::cluster::kafka::{code, text};
use crate::cluster::wire::Wire;
use crate::cluster::{drave, signal};
use crate::fixture::{PASSWORD, Site};
use crate::sasl::{authenticate, choose, send_authenticate, try_authenticate};
use crate::{lock_machine, print_line};

/// The password of an ordinary user.
const USERS_PASSWORD: &str = "canary-sings-at-noon";
const GUESS: &str = "canary-guesses-wrong";
/// The signature in a token.
const SIGNATURE: &str = "canaryZsignatureZofZaZtoken";
/// Length of the key fragments to search for.
const PART: usize = 24;
/// Kafka's config resource types, each with a name: topics, brokers and broker loggers.
const RESOURCES: [(i8, &str); 4] = [(2, "orders"), (4, "1"), (4, ""), (8, "1")];

/// A secret and its possible encodings.
struct Canary {
    name: String,
    forms: Vec<String>,
}

impl Canary {
    fn of(name: &str, secret: &[u8]) -> Canary {
        let numbers: Vec<String> = secret.iter().map(u8::to_string).collect();
        let hexadecimal: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        // The base64 encoding of embedded bytes depends on their alignment.
        let shifted = (0..3).map(|before| {
            let encoded = BASE64_STANDARD_NO_PAD.encode([&vec![b'.'; before][..], secret].concat());
            encoded[4..encoded.len() - 4].to_owned()
        });
        let mut forms = vec![numbers.join(", "), hexadecimal];
        forms.extend(shifted);
        forms.extend(String::from_utf8(secret.to_vec()));
        Canary {
            name: name.to_owned(),
            forms,
        }
    }

    fn is_in(&self, text: &str) -> bool {
        self.forms.iter().any(|form| text.contains(form))
    }
}

/// Fragments of a private key, which would appear even in truncated log lines.
fn key_parts(site: &Site, file: &str) -> Vec<Canary> {
    let pem = fs::read_to_string(site.file(file)).unwrap();
    let (_, key) = pem.split_once("PRIVATE KEY-----").unwrap();
    let (key, _) = key.split_once("-----END").unwrap();
    let base64: String = key.split_whitespace().collect();
    let bytes = BASE64_STANDARD.decode(&base64).unwrap();
    // The first 36 bytes are the same in all keys of a type.
    let secret = bytes[36..].chunks(PART).filter(|part| part.len() == PART);
    secret.map(|part| Canary::of(file, part)).collect()
}

/// The command lines of all processes.
fn command_lines() -> String {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|it| fs::read(it.path().join("cmdline")).ok());
    let lines: Vec<String> = lines
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .collect();
    lines.join("\n")
}

/// Adds a user with `drave user add` while sampling the command lines of all processes.
fn add_user(site: &Site) -> String {
    let (password, config) = (site.file("alice.password"), site.file("admin.properties"));
    let admin = format!(
        "security.protocol=SASL_SSL\nssl.ca.location={}\nsasl.mechanisms=SCRAM-SHA-512\nsasl.username=admin\nsasl.password={PASSWORD}\n",
        site.file("ca.pem")
    );
    for (file, content) in [(&password, USERS_PASSWORD), (&config, &*admin)] {
        fs::write(file, content).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let mut adding = Command::new(drave())
        .args(["user", "add", "alice", "--password-file", &password])
        .args(["--bootstrap", &site.tls[0], "--command-config", &config])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut seen = String::new();
    while adding.try_wait().unwrap().is_none() {
        seen += &command_lines();
    }
    assert!(adding.wait().unwrap().success());
    seen
}

/// Authenticates in every way, with correct and wrong secrets.
fn use_secrets(site: &Site) {
    let address = site.cluster.address(1);
    authenticate(&address, "alice", USERS_PASSWORD).unwrap();
    let connect = || Wire::connect(&address).unwrap();
    assert!(
        try_authenticate(connect(), "alice", GUESS)
            .unwrap()
            .is_none()
    );
    assert!(
        try_authenticate(connect(), GUESS, USERS_PASSWORD)
            .unwrap()
            .is_none()
    );
    // Malformed messages are the most likely to be quoted in errors.
    for message in [
        format!("{GUESS}\0"),
        format!("\0alice\0{GUESS}\0more"),
        GUESS.to_owned(),
    ] {
        for mechanism in ["PLAIN", "SCRAM-SHA-512", "OAUTHBEARER"] {
            let mut wire = connect();
            choose(&mut wire, mechanism).unwrap();
            send_authenticate(&mut wire, message.as_bytes()).unwrap();
        }
    }
    for header in [
        r#"{"alg":"ES256","kid":"1"}"#,
        r#"{"alg":"HS256","kid":"1"}"#,
        r#"{"alg":"none"}"#,
    ] {
        let encode = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
        let claims = encode(r#"{"sub":"alice","exp":99999999999}"#);
        let token = format!("{}.{claims}.{SIGNATURE}", encode(header));
        let mut wire = connect();
        choose(&mut wire, "OAUTHBEARER").unwrap();
        send_authenticate(
            &mut wire,
            format!("n,,\x01auth=Bearer {token}\x01\x01").as_bytes(),
        )
        .unwrap();
    }
}

/// Sets a credential as Kafka's tool does. Returns the salted password.
fn set_credential(site: &Site) -> Vec<u8> {
    let salted = ScramHash::Sha256.salted(USERS_PASSWORD, b"salt", 4_096);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text("bob"))
        .with_mechanism(1)
        .with_iterations(4_096)
        .with_salt(b"salt".to_vec().into())
        .with_salted_password(salted.clone().into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    let (_, error) = site
        .admin()
        .retry(0, &request, |response| response.results[0].error_code);
    assert_eq!(error, code::NONE);
    salted
}

fn described_configs(site: &Site) -> String {
    let resources = RESOURCES.map(|(kind, name)| {
        DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default()
        .with_resources(resources.into())
        .with_include_synonyms(true)
        .with_include_documentation(true);
    format!("{:?}", site.admin().retry(4, &request, |_| code::NONE).0)
}

#[test]
fn secrets_never_appear_in_any_output() {
    let _alone = lock_machine();
    let keys = crate::denial_of_service::publish_keys().unwrap();
    let url = format!(
        "--sasl-oauthbearer-jwks-endpoint-url=file://{}",
        keys.path().display()
    );
    let mut site = Site::start(
        3,
        &[
            &url,
            "--sasl-oauthbearer-expected-issuer=https://id.example",
            "--sasl-oauthbearer-expected-audience=kafka",
            "--log=trace",
        ],
    );
    site.admin().create("orders", 1);
    let mut commands = add_user(&site);
    let salted = set_credential(&site);
    use_secrets(&site);
    commands += &command_lines();

    let mut canaries = vec![
        Canary::of("the admin's password", PASSWORD.as_bytes()),
        Canary::of("a user's password", USERS_PASSWORD.as_bytes()),
        Canary::of("a wrong password", GUESS.as_bytes()),
        Canary::of("a token's signature", SIGNATURE.as_bytes()),
        Canary::of("a salted password", &salted),
    ];
    for file in ["ca.key", "broker-1.pem", "broker-2.pem", "broker-3.pem"] {
        canaries.extend(key_parts(&site, file));
    }
    let mut places = vec![
        ("command lines".to_owned(), commands),
        ("DescribeConfigs".to_owned(), described_configs(&site)),
    ];
    for node in site.cluster.nodes_mut() {
        places.push((format!("metrics of broker {}", node.id), node.metrics()));
        // The log must include the broker's shutdown messages.
        signal("TERM", node.pid());
    }
    for node in site.cluster.nodes_mut() {
        node.wait();
        let log = fs::read(node.log()).unwrap();
        let log = String::from_utf8_lossy(&log).into_owned();
        assert!(log.contains("DEBUG"), "the log has everything");
        places.push((format!("the log of broker {}", node.id), log));
    }
    let mut seen = Vec::new();
    for (place, content) in &places {
        for canary in canaries.iter().filter(|canary| canary.is_in(content)) {
            let shows = |line: &&str| canary.is_in(line);
            let line = content.lines().find(shows).unwrap_or_default();
            let line: String = line.chars().take(300).collect();
            seen.push(format!("{} in {place}: {line}", canary.name));
        }
    }
    let bytes: usize = places.iter().map(|(_, content)| content.len()).sum();
    print_line(&format!(
        "secrets: {} parts of secrets in {} forms each looked for in {} MB of {} places, {} found",
        canaries.len(),
        canaries[0].forms.len(),
        bytes / 1_000_000,
        places.len(),
        seen.len()
    ));
    assert!(seen.is_empty(), "{seen:#?}");
}
