//! A mirror's passwords and tokens leave a machine only over TLS.

use super::*;

/// Names a server of this test by a host that resolves to 127.0.0.1, but is not known as loopback.
fn as_remote(address: &str) -> String {
    address.replace("127.0.0.1", "127.1")
}

#[test]
fn the_command_sends_credentials_to_another_host_only_over_tls() {
    let source = Broker::start("SASL_PLAINTEXT", "");
    let target = Broker::start("PLAINTEXT", "");
    let from = source.cluster.address(1);
    source.run("topic create orders --partitions 1");
    let bootstrap = as_remote(&target.cluster.address(1));
    let create = |file: &str| {
        let flags = format!("--from {from} --mirror-config {file} --bootstrap {bootstrap}");
        command(&format!("mirror create old {flags}"), "")
    };
    let refusal = fails(&create(&source.admin));
    assert!(refusal.contains("unencrypted"), "{refusal}");
    assert!(!target.run("mirror list").contains("old"));
    let scram = login("SCRAM-SHA-512", "admin", SECRET);
    succeeds(&create(
        &source.properties("allowed", &format!("{scram}\n{ALLOW_CLEARTEXT}")),
    ));
}

#[test]
fn credentials_are_not_stored_if_the_brokers_would_replicate_them_unencrypted() {
    let source = Broker::start("SASL_PLAINTEXT", "");
    let mut cluster = Cluster::prepared(1, &[]);
    let peers = as_remote(&cluster.node(1).flag("peers"));
    cluster.node_mut(1).set_flag("peers", &peers);
    let cluster = cluster.start_all();
    let create = format!(
        "mirror create old --from {} --mirror-config {} --bootstrap {}",
        source.cluster.address(1),
        source.admin,
        cluster.bootstrap()
    );
    let refusal = fails(&command(&create, ""));
    assert!(refusal.contains("peer.ssl"), "{refusal}");
}

#[test]
fn a_mirror_sends_no_password_or_token_unencrypted_to_another_host() {
    let source = Broker::start("SASL_PLAINTEXT", "");
    let target = Broker::start("PLAINTEXT", "");
    let local = source.cluster.address(1);
    let remote = as_remote(&local);
    let create = |name: &str, flags: &str, properties: &str| {
        let file = source.properties(name, properties);
        let line = format!("mirror create {name} --mirror-config {file} --from {flags}");
        target.run_as(&target.admin, &line, "")
    };
    let plain = login("PLAIN", "admin", SECRET);
    let scram = login("SCRAM-SHA-512", "admin", SECRET);
    let url = format!("http://{}", as_remote(&source.cluster.node(1).http()));
    let basic = format!("{scram}\nbasic.auth.user.info=admin:{SECRET}");
    let oauth = format!(
        "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.oauthbearer.client.id=alice\nsasl.oauthbearer.client.secret={SECRET}"
    );
    for (flags, properties) in [
        (&remote, &plain),
        (&local, &oauth),
        (&format!("{local} --schema-registry {url}"), &basic),
    ] {
        let refusal = fails(&create("refused", flags, properties));
        assert!(refusal.contains("unencrypted"), "{refusal}");
    }
    let allowed = format!("{plain}\n{ALLOW_CLEARTEXT}");
    for (name, from, properties) in [
        ("scram", &remote, &scram),
        ("local", &local, &plain),
        ("allowed", &remote, &allowed),
    ] {
        source.run(&format!("topic create {name} --partitions 1"));
        succeeds(&create(
            name,
            &format!("{from} --topics {name}"),
            properties,
        ));
    }
}

#[test]
fn a_mirror_sends_no_password_unencrypted_to_an_advertised_host() {
    let mut source = Broker::start("SASL_PLAINTEXT", "");
    let target = Broker::start("PLAINTEXT", "");
    let advertised = as_remote(&source.cluster.address(1));
    let node = source.cluster.node_mut(1);
    node.terminate();
    node.set_flag("advertise", &advertised);
    node.start();
    source.wait_for("cluster health", &[]);
    let plain = login("PLAIN", "admin", SECRET);
    assert_eq!(target.mirror(&source, "orders", &plain), CANNOT_COPY);
    target.wait_described("orders", &[&advertised, "unencrypted"]);
}
