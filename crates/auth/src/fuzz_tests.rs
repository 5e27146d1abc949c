//! Fuzz tests: arbitrary input from unauthenticated clients, in ACLs and in principal mapping rules
//! is accepted or rejected, and never causes a panic.

use std::net::IpAddr;
use std::sync::Arc;

use drave_client::ScramHash;
use drave_config::Config;
use drave_config::principal_rules::PrincipalRules;
use drave_corpus::fuzz;
use drave_metadata::state::acls::{
    Acl, AclDecision, Acls, AddressRange, Operation, PatternType, Permission, ResourceType, Subject,
};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use serde_json::json;

use super::oauth::Provider;
use super::scram::{ClientFirst, Credential, Mechanism};

const CASES: u64 = 20_000;

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[test]
fn arbitrary_scram_messages_cause_no_panic() {
    let salted = ScramHash::Sha256.salted("pencil", b"salt", 4_096);
    let credential = Credential::of_salted(Mechanism::Sha256, 4_096, b"salt", &salted);
    let good = texts(&[
        "n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
        "y,a=a=2Cb,n=a=2Cb,r=x",
        "c=biws,r=rOprNGfwEbeRWgbNEkqOnonce,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
    ]);
    let begin = |first: &[u8]| {
        let first = ClientFirst::parse(first).ok()?;
        Some(
            first
                .answer(Mechanism::Sha256, credential.clone(), "nonce")
                .0,
        )
    };
    fuzz("SCRAM", &good, CASES, |message| {
        begin(message);
        let exchange = begin(&good[0]).expect("a valid first message");
        assert!(
            exchange.finish(message).is_err(),
            "a fuzzed proof must be rejected"
        );
    });
}

#[test]
fn arbitrary_oauth_messages_and_tokens_cause_no_panic() {
    // The example key of RFC 8037, whose private part is public.
    let (secret, public) = (
        "302e020100300506032b6570042204209d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
        "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    );
    let secret: Vec<u8> = (0..secret.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&secret[at..at + 2], 16).unwrap())
        .collect();
    let keys = tempfile::NamedTempFile::new().unwrap();
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "1", "x": public });
    std::fs::write(&keys, json!({ "keys": [key] }).to_string()).unwrap();
    let config = Config {
        sasl_oauthbearer_jwks_endpoint_url: Some(format!("file://{}", keys.path().display())),
        sasl_oauthbearer_expected_issuer: Some("https://id.example".to_owned()),
        sasl_oauthbearer_expected_audience: Some("kafka".to_owned()),
        ..Config::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_all().build().unwrap();
    let provider = runtime.block_on(Provider::load(&config)).unwrap().unwrap();
    let mut header = Header::new(Algorithm::EdDSA);
    header.kid = Some("1".to_owned());
    let (ends, key) = (
        get_current_timestamp() + 86_400,
        EncodingKey::from_ed_der(&secret),
    );
    let claims =
        json!({ "iss": "https://id.example", "aud": "kafka", "sub": "alice", "exp": ends });
    let token = encode(&header, &claims, &key).unwrap();
    let good = texts(&[
        &format!("n,,\x01auth=Bearer {token}\x01\x01"),
        &format!("n,a=alice,\x01host=x\x01auth=bearer {token}\x01\x01"),
    ]);
    let check = |message: &[u8]| runtime.block_on(provider.check(message));
    assert!(good.iter().all(|message| check(message).is_ok()));
    fuzz("OAUTHBEARER", &good, CASES, |message| {
        if let Ok((proof, _)) = check(message) {
            assert_eq!(&*proof.user, "alice", "the user name is signed");
        }
    });
}

#[test]
fn arbitrary_principal_mapping_rules_and_names_cause_no_panic() {
    let good = texts(&[
        "RULE:^CN=(.*?),OU=(.*?),O=(.*?),C=(.*?)$/$1@$2/L,DEFAULT",
        r"RULE:^CN=(.*?),.*$/\$1\a\\/U, RULE:.*/x/",
        "CN=Alice,OU=Billing,O=Example,C=NL",
    ]);
    let rules = |text| PrincipalRules::parse(text).unwrap();
    let known = rules("RULE:^CN=([^,]*),OU=(é|.)*,.*$/$1$2/L,RULE:.*/x$0y/U");
    // Fewer cases, because compiling a pattern is slow.
    fuzz("principal rules", &good, CASES / 20, |text| {
        let text = String::from_utf8_lossy(text);
        known.apply(&text);
        if let Ok(rules) = PrincipalRules::parse(&text) {
            rules.apply("CN=Alice,OU=Billing,O=Example,C=NL");
            rules.apply("");
        }
    });
}

#[test]
fn arbitrary_certificate_subjects_cause_no_panic() {
    let names = ["alice", "kafka-1.example.com"];
    let good = names.map(|name| {
        let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        issued.cert.der().to_vec()
    });
    fuzz("certificates", &good, CASES, |der| {
        if let Ok(certificate) = drave_tls::Certificate::parse(der) {
            certificate.check_host("kafka-1.example.com").ok();
        }
    });
}

#[test]
fn arbitrary_acl_names_and_hosts_cause_no_panic() {
    let good = texts(&[
        "orders",
        "ordersé😀",
        "10.0.0.0/8",
        "2001:db8::/32",
        "0:0:0:0:0:0:0:1",
        "*",
    ]);
    let host: IpAddr = [10, 0, 0, 1].into();
    let principal: Arc<str> = "User:alice".into();
    fuzz("ACLs", &good, CASES, |text| {
        let text = String::from_utf8_lossy(text);
        AddressRange::parse(&text);
        let acl = |pattern, host: &str| Acl {
            resource_type: ResourceType::Topic,
            pattern,
            name: text.to_string(),
            principal: principal.to_string(),
            host: host.to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let subject = Subject {
            principal: principal.clone(),
            host,
            roles: Arc::default(),
        };
        let acls = [
            acl(PatternType::Prefixed, "*"),
            acl(PatternType::Literal, &text),
        ];
        let acls: Acls = acls.into_iter().collect();
        let resource = "ordersé😀";
        let answer = acls.decide(
            &subject,
            &[],
            Operation::Read,
            (ResourceType::Topic, resource),
        );
        let is_allowed = matches!(answer, AclDecision::Allowed(_));
        let is_named = resource.starts_with(&*text) || text == "*";
        assert_eq!(is_allowed, is_named, "{text:?}");
    });
}
