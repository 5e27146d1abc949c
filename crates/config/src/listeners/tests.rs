//! Tests of the listener settings.

use super::super::tests::{Setup, load};
use super::*;

fn listeners(file: &str) -> Vec<Listener> {
    of(&load(Some(file), &[]).unwrap()).unwrap()
}

fn refused(file: &str) -> String {
    load(Some(file), &[]).unwrap_err().to_string()
}

#[test]
fn multiple_listeners_are_named_as_in_kafka() {
    let found = listeners(
        "listeners = \"internal://127.0.0.1:0, EXTERNAL://0.0.0.0:9094,SSL://:9095\"\n\
         advertised.listeners = \"EXTERNAL://kafka.example:19094\"\n\
         listener.security.protocol.map = \"INTERNAL:PLAINTEXT,EXTERNAL:SASL_SSL\"\n\
         ssl.keystore.location = \"all.pem\"\n\
         listener.name.external.ssl.keystore.location = \"external.pem\"\n\
         sasl.admin.password.file = \"password\"",
    );
    let shown = found.iter().map(|it| {
        let advertised = it.advertised(([127, 0, 0, 1], 7).into());
        let keystore = it.tls.as_ref().and_then(|it| it.keystore.source.path());
        let keystore = keystore.map_or("none", |it| it.to_str().unwrap());
        (it.name.as_str(), it.protocol.name(), advertised, keystore)
    });
    let shown: Vec<_> = shown.collect();
    let at = |text: &str| text.parse::<HostPort>().unwrap();
    assert_eq!(
        shown[0],
        ("INTERNAL", "PLAINTEXT", at("127.0.0.1:7"), "none")
    );
    let external = at("kafka.example:19094");
    assert_eq!(shown[1], ("EXTERNAL", "SASL_SSL", external, "external.pem"));
    assert_eq!((shown[2].1, shown[2].3), ("SSL", "all.pem"));
    assert!(!shown[2].2.host.is_empty(), "the machine's name");
}

#[test]
fn the_schema_registry_defaults_to_the_most_secure_listeners_protocol() {
    let protocol = |file: &str| registry_protocol(&load(Some(file), &[]).unwrap()).name();
    assert_eq!(protocol(""), "PLAINTEXT");
    let encrypted = "listeners = \"PLAINTEXT://:9092,SSL://:9095\"\n\
                     ssl.keystore.location = \"all.pem\"\n";
    assert_eq!(protocol(encrypted), "SSL");
    let mixed = encrypted.replace("SSL://:9095", "SSL://:9095,SASL_SSL://:9096")
        + "sasl.admin.password.file = \"password\"\n";
    assert_eq!(protocol(&mixed), "SASL_SSL");
    let chosen = mixed + "schema.registry.security.protocol = \"PLAINTEXT\"";
    assert_eq!(protocol(&chosen), "PLAINTEXT");
    let clash = refused("schema.registry.listen = \"127.0.0.1:9092\"");
    assert!(clash.contains("is used by two listeners"), "{clash}");
}

#[test]
fn http_authenticates_by_default_if_any_client_listener_does() {
    let protocol = |file: &str| http_protocol(&load(Some(file), &[]).unwrap()).name();
    let encrypted = "listeners = \"PLAINTEXT://:9092,SSL://:9095\"\n\
                     ssl.keystore.location = \"all.pem\"\n";
    assert_eq!(protocol(encrypted), "PLAINTEXT");
    let mixed = encrypted.replace("SSL://:9095", "SASL_SSL://:9095")
        + "sasl.admin.password.file = \"password\"\n";
    assert_eq!(protocol(&mixed), "SASL_SSL");
    let chosen = mixed + "http.security.protocol = \"PLAINTEXT\"";
    assert_eq!(protocol(&chosen), "PLAINTEXT");
}

#[test]
fn a_single_listener_is_named_after_its_protocol() {
    let [only] = &listeners("listen = \"127.0.0.1:9\"\nadvertise = \"a.example:8\"")[..] else {
        panic!("one listener");
    };
    assert_eq!((only.name.as_str(), only.address.port), ("PLAINTEXT", 9));
    let advertised = only.advertised(([127, 0, 0, 1], 9).into());
    assert_eq!(advertised.to_string(), "a.example:8");
}

#[test]
fn controller_listeners_do_not_serve_clients() {
    let found = listeners(
        "process.roles = \"broker,controller\"\n\
         listeners = \"PLAINTEXT://:9092,CONTROLLER://:9093\"\n\
         advertised.listeners = \"PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\"\n\
         controller.listener.names = \"CONTROLLER\"\n\
         inter.broker.listener.name = \"PLAINTEXT\"\n\
         listener.security.protocol.map = \"CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT\"",
    );
    let names: Vec<_> = found.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["PLAINTEXT"]);
    let only = "listeners = \"CONTROLLER://:9093\"\ncontroller.listener.names = \"CONTROLLER\"";
    assert!(
        refused(only)
            .ends_with("no client listener: add one that is not in controller.listener.names")
    );
}

#[test]
fn an_invalid_listener_configuration_is_refused_with_its_cause() {
    let two = "listeners = \"A://127.0.0.1:1,SSL://0.0.0.0:2\"\n";
    let with = |more: &str| refused(&format!("{two}{more}"));
    for (error, cause) in [
        (
            with(""),
            "listener.security.protocol.map has no protocol for A",
        ),
        (
            with("listener.security.protocol.map = \"A:TLS\""),
            "SASL_SSL is expected",
        ),
        (
            with("listener.security.protocol.map = \"A:SSL,A:SSL\""),
            "A is listed twice",
        ),
        (
            with("listen = \"127.0.0.1:3\""),
            "listen applies only to a broker with one listener",
        ),
        (
            refused("advertised.listeners = \"A://b:1\""),
            "needs listeners",
        ),
        (refused("listeners = \"127.0.0.1:3\""), "NAME://HOST:PORT"),
        (
            refused("listeners = \"SSL://127.0.0.1:x\""),
            "`x` is not a valid port",
        ),
        (
            refused("listeners = \"PLAINTEXT://0.0.0.0:1\""),
            "must have PLAINTEXT",
        ),
        (
            refused(
                "listeners = \"PLAINTEXT://:1,A://127.0.0.1:1\"\nlistener.security.protocol.map = \"A:PLAINTEXT\"",
            ),
            "127.0.0.1:1 is",
        ),
        (
            refused("listeners = \"PLAINTEXT://127.0.0.1:9644\""),
            "127.0.0.1:9644 is",
        ),
    ] {
        assert!(error.contains(cause), "{error}");
    }
    let one = |more: &str| refused(&format!("listeners = \"PLAINTEXT://127.0.0.1:1\"\n{more}"));
    for (error, cause) in [
        (
            one("advertised.listeners = \"B://b:1\""),
            "has B, which is not in listeners",
        ),
        (
            one("advertised.listeners = \"PLAINTEXT://0.0.0.0:1\""),
            "a wildcard address",
        ),
        (
            one("listener.name.b.ssl.keystore.location = \"x\""),
            "no client listener named b",
        ),
        (
            one("listener.name.plaintext.ssl.keystore.location = \"x\""),
            "does not use",
        ),
        (
            one("listener.name.plaintext.ssl.protokoll = \"x\""),
            "unknown key",
        ),
    ] {
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn ssl_client_auth_applies_to_listeners_as_in_kafka() {
    let file = "listeners = \"SSL://127.0.0.1:1,SASL_SSL://127.0.0.1:2,IN://127.0.0.1:3\"\n\
         listener.security.protocol.map = \"IN:SSL\"\n\
         ssl.keystore.location = \"key.pem\"\nsasl.admin.password.file = \"password\"\n\
         ssl.client.auth = \"required\"\nssl.truststore.location = \"ca.pem\"\n\
         listener.name.in.ssl.client.auth = \"requested\"\n\
         listener.name.in.ssl.truststore.location = \"in.pem\"\n";
    let shown = |file: &str| {
        let certificates = listeners(file).into_iter().map(|it| it.tls?.clients);
        let certificates = certificates.map(|it| {
            let it = it?;
            let truststore = it.truststore.source.to_string();
            Some((it.are_required, truststore, it.principal_rules.is_some()))
        });
        certificates.collect::<Vec<_>>()
    };
    let all = (true, "ca.pem".to_owned(), true);
    let own = (false, "in.pem".to_owned(), true);
    assert_eq!(shown(file), [Some(all.clone()), None, Some(own)]);
    let both = format!("{file}listener.name.sasl_ssl.ssl.client.auth = \"required\"");
    let both = shown(&both).swap_remove(1);
    assert_eq!(both, Some((true, all.1, false)), "SASL sets the principal");
}

#[test]
fn invalid_client_certificate_settings_are_refused() {
    let ssl = "listener.security.protocol = \"SSL\"\nssl.keystore.location = \"key.pem\"\n";
    let required = "ssl.client.auth = \"required\"\n";
    let trusted = "ssl.truststore.location = \"ca.pem\"\n";
    let rules = "ssl.principal.mapping.rules = \"RULE:a/b\"";
    for (file, cause) in [
        (
            required.to_owned(),
            "PLAINTEXT does not use ssl.client.auth",
        ),
        (
            [ssl, required].concat(),
            "client authentication needs ssl.truststore.location",
        ),
        ([ssl, required, trusted, rules].concat(), "`RULE:a/b`"),
        (
            [ssl, "ssl.client.auth = \"yes\""].concat(),
            "none, requested or required",
        ),
    ] {
        let error = refused(&file);
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_example_files_in_the_manual_are_valid() {
    let manual = include_str!("../../../../docs/SECURING.md");
    let files = manual.split("```toml\n").skip(1);
    let files = files.filter_map(|rest| rest.split("```").next());
    let counts: Vec<_> = files.map(|file| listeners(file).len()).collect();
    assert_eq!(counts, [1, 1, 1, 1, 1, 1, 2, 2]);
}

#[test]
fn per_listener_settings_can_be_set_by_environment_variables() {
    let own = Setup::toml("listeners = \"SASL_SSL://:1\"\nsasl.admin.password.file = \"p\"")
        .env(&[(
            "DRAVE_LISTENER_NAME_SASL_SSL_SSL_KEYSTORE_LOCATION",
            "x.pem",
        )])
        .config()
        .per_listener;
    assert_eq!(own.get("SASL_SSL", KEYSTORE).unwrap(), "x.pem");
    assert!(PerListenerSettings::has(
        "listener_name_a_ssl_keystore_location"
    ));
    assert!(
        !PerListenerSettings::has("listener_name_a_ssl") && !PerListenerSettings::has("listeners")
    );
}
