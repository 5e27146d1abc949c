//! Client authentication with certificates from `drave cert` (mTLS).

use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::clients::{compat, install};
use crate::cluster::kafka::eventually;
use crate::cluster::ports::free_ports;
use crate::cluster::{Cluster, drave, signal};

/// A broker, with the certificate files of its clients.
struct Certified {
    cluster: Cluster,
    folder: tempfile::TempDir,
}

fn run(program: impl AsRef<Path>, arguments: &[&str]) -> Output {
    let mut command = Command::new(program.as_ref());
    command.args(arguments).output().unwrap()
}

fn succeeds(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Asserts that a command failed, and returns its message.
fn fails(output: Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Creates a CA, and certificates for a broker and its clients.
fn certificates() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let certs = folder.path().display().to_string();
    for arguments in [
        &["ca", "--out", &certs][..],
        &["broker", "--ca", &certs, "--id", "1", "--name", "127.0.0.1"],
        &["client", "--ca", &certs, "--name", "operator"],
        &["client", "--ca", &certs, "--name", "alice"],
        &["revoke", "--ca", &certs],
    ] {
        succeeds(run(drave(), &[&["cert"], arguments].concat()));
    }
    folder
}

impl Certified {
    fn start() -> Certified {
        let folder = certificates();
        let file = |name: &str| folder.path().join(name).display().to_string();
        for name in ["operator", "alice"] {
            let (own, trusted) = (file(&format!("{name}.pem")), file("ca.pem"));
            let java = format!(
                "security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={own}\n\
                 ssl.truststore.type=PEM\nssl.truststore.location={trusted}\n"
            );
            fs::write(file(&format!("{name}.properties")), java).unwrap();
        }
        let (key, trusted) = (file("broker-1.pem"), file("ca.pem"));
        let revoked = file("revoked.pem");
        let flags = [
            "--listener-security-protocol=SSL",
            &format!("--ssl-keystore-location={key}"),
            "--ssl-client-auth=required",
            &format!("--ssl-truststore-location={trusted}"),
            &format!("--ssl-crl-location={revoked}"),
            "--super-users=User:CN=operator",
            &format!("--rest-listen=127.0.0.1:{}", free_ports(1)[0]),
            "--rest-consume-enable=true",
        ];
        let mut cluster = Cluster::prepared(1, &flags);
        cluster.node_mut(1).enable_registry();
        cluster.node_mut(1).start();
        Certified { cluster, folder }
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn drave(&self, client: &str, arguments: &[&str]) -> Output {
        let (bootstrap, config) = (
            self.cluster.address(1),
            self.file(&format!("{client}.properties")),
        );
        let connect = ["--bootstrap", &bootstrap, "--command-config", &config];
        run(drave(), &[arguments, &connect].concat())
    }

    /// Runs kcat with librdkafka's TLS settings. `own` is the client's certificate file.
    fn kcat(&self, own: Option<&str>, arguments: &[&str]) -> Output {
        let mut settings = vec![
            "security.protocol=ssl".to_owned(),
            format!("ssl.ca.location={}", self.file("ca.pem")),
        ];
        if let Some(own) = own.map(|own| self.file(own)) {
            settings.push(format!("ssl.certificate.location={own}"));
            settings.push(format!("ssl.key.location={own}"));
        }
        let settings: Vec<_> = settings.iter().flat_map(|it| ["-X", it]).collect();
        let bootstrap = self.cluster.address(1);
        let connect = ["-b", &bootstrap, "-m", "5"];
        run("kcat", &[&connect, &settings[..], arguments].concat())
    }

    /// Completes a handshake with the certificate of `client`.
    fn connect(&self, client: &str, address: &str) -> Tls {
        let (own, mut roots) = (self.file(&format!("{client}.pem")), RootCertStore::empty());
        let certificate = |file: &str| CertificateDer::from_pem_file(file).unwrap();
        roots.add(certificate(&self.file("ca.pem"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(&own).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate(&own)], key)
            .unwrap();
        let host = "127.0.0.1".try_into().unwrap();
        let mut tls = ClientConnection::new(Arc::new(config), host).unwrap();
        let mut socket = TcpStream::connect(address).unwrap();
        (socket.set_read_timeout(Some(Duration::from_secs(30)))).unwrap();
        tls.complete_io(&mut socket).unwrap();
        BufReader::new(StreamOwned::new(tls, socket))
    }

    fn java(&self, tool: &str, arguments: &[&str]) -> Output {
        let (bootstrap, config) = (self.cluster.address(1), self.file("alice.properties"));
        let connect = [
            "--bootstrap-server",
            &bootstrap,
            "--command-config",
            &config,
        ];
        run(
            compat("run"),
            &[&["java-tool", tool], arguments, &connect].concat(),
        )
    }
}

type Tls = BufReader<StreamOwned<ClientConnection, TcpStream>>;

fn api_versions(tls: &mut Tls) -> io::Result<()> {
    (tls.get_mut()).write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0])?;
    let mut length = [0; 4];
    tls.read_exact(&mut length)?;
    tls.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize])
}

/// Sends an HTTP request, and returns the head of its response.
fn http(tls: &mut Tls, request: &str) -> io::Result<String> {
    let headers = "Host: localhost\r\nAccept: text/event-stream\r\n";
    write!(tls.get_mut(), "{request} HTTP/1.1\r\n{headers}\r\n")?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if tls.read_line(&mut head)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

#[test]
fn a_revocation_closes_the_open_connections_on_every_listener_and_a_rewritten_file_does_not() {
    let certified = Certified::start();
    let operator = |line: &str| certified.drave("operator", &Vec::from_iter(line.split(' ')));
    eventually("the operator to be let in", || {
        operator("cluster health").status.success().then_some(())
    });
    succeeds(operator("topic create orders"));
    succeeds(operator("acl allow CN=alice read topic:orders"));
    let node = certified.cluster.node(1);
    let (rest, registry) = (node.flag("rest-listen"), certified.cluster.registry(1));
    let [mut alice, mut other] = ["alice", "operator"].map(|it| {
        [&*node.address(), &rest, registry.address()].map(|at| certified.connect(it, at))
    });
    let assert_served = |[kafka, rest, registry]: &mut [Tls; 3]| {
        api_versions(kafka).unwrap();
        http(rest, "HEAD /").unwrap();
        http(registry, "HEAD /").unwrap();
    };
    assert_served(&mut alice);
    assert_served(&mut other);
    let reload = || {
        let log = || fs::read_to_string(node.log()).unwrap();
        let reloads = || log().matches("keystore for clients").count();
        let before = reloads();
        signal("HUP", node.pid());
        eventually("a reload", || (reloads() > before).then_some(()));
    };
    let change = |command, name| {
        let (ca, file) = (certified.file(""), certified.file(name));
        succeeds(run(drave(), &["cert", command, "--ca", &ca, &file]));
    };

    change("renew", "broker-1.pem");
    change("renew", "operator.pem");
    // The operator's connections have another certificate with the same subject.
    change("revoke", "operator.pem");
    let other_ca = fs::read(certificates().path().join("ca.pem")).unwrap();
    for name in ["revoked.pem", "ca.pem", "broker-1.pem"] {
        let file = certified.file(name);
        let good = fs::read(&file).unwrap();
        fs::rename(&file, certified.file("moved")).unwrap();
        reload();
        fs::rename(certified.file("moved"), &file).unwrap();
        for content in [&good[..good.len() / 2], &other_ca, &good] {
            fs::write(&file, content).unwrap();
            reload();
            assert_served(&mut alice);
            assert_served(&mut other);
        }
    }

    let mut stream = certified.connect("alice", &rest);
    let head = http(&mut stream, "GET /topics/orders/records").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let mut console = certified.connect("alice", &node.http());
    // Connections are closed in the order in which they were opened.
    let mut last = certified.connect("alice", &node.address());
    api_versions(&mut last).unwrap();
    change("revoke", "alice.pem");
    reload();
    for mut connection in alice.into_iter().chain([stream, last]) {
        let end = connection.read_to_end(&mut Vec::new());
        assert!(!end.is_err_and(|it| it.kind() == ErrorKind::WouldBlock));
    }
    http(&mut console, "GET /health").unwrap_err();
    assert_served(&mut other);
}

#[test]
fn a_removed_ca_loses_its_open_connections_on_every_listener() {
    let certified = Certified::start();
    eventually("the operator to be let in", || {
        let health = certified.drave("operator", &["cluster", "health"]);
        health.status.success().then_some(())
    });
    let next = certificates();
    fs::copy(next.path().join("alice.pem"), certified.file("next.pem")).unwrap();
    let next_ca = fs::read(next.path().join("ca.pem")).unwrap();
    let truststore = certified.file("ca.pem");
    let both = [fs::read(&truststore).unwrap(), next_ca.clone()].concat();
    fs::write(&truststore, both).unwrap();
    let node = certified.cluster.node(1);
    signal("HUP", node.pid());
    let mut kept = eventually("the new CA to be trusted", || {
        let mut connection = certified.connect("next", &node.address());
        api_versions(&mut connection).is_ok().then_some(connection)
    });
    let mut kafka = certified.connect("alice", &node.address());
    let mut rest = certified.connect("alice", &node.flag("rest-listen"));
    let mut registry = certified.connect("alice", certified.cluster.registry(1).address());
    api_versions(&mut kafka).unwrap();
    http(&mut rest, "HEAD /").unwrap();
    http(&mut registry, "HEAD /").unwrap();

    fs::write(&truststore, next_ca).unwrap();
    signal("HUP", node.pid());
    eventually("the connections of the removed CA to close", || {
        api_versions(&mut kept).unwrap();
        let responses = [
            api_versions(&mut kafka).is_ok(),
            http(&mut rest, "HEAD /").is_ok(),
            http(&mut registry, "HEAD /").is_ok(),
        ];
        (responses == [false; 3]).then_some(())
    });
    api_versions(&mut kept).unwrap();
}

#[test]
fn acls_apply_to_the_principal_of_a_client_certificate() {
    let missing = install();
    assert!(!missing.contains_key("java"), "{missing:?}");
    let certified = Certified::start();
    eventually("the operator to be let in", || {
        let health = certified.drave("operator", &["cluster", "health"]);
        health.status.success().then_some(())
    });
    let operator = |arguments: &[&str]| succeeds(certified.drave("operator", arguments));
    for topic in ["orders", "salaries"] {
        operator(&["topic", "create", topic]);
    }
    operator(&["acl", "allow", "CN=alice", "read", "topic:orders"]);

    let alice = |arguments: &[&str]| certified.kcat(Some("alice.pem"), arguments);
    let read = |topic| alice(&["-C", "-e", "-q", "-t", topic, "-o", "beginning"]);
    succeeds(read("orders"));
    let denied = fails(read("salaries"));
    assert!(denied.contains("uthorization"), "{denied}");
    let seen = succeeds(alice(&["-L"]));
    assert!(
        seen.contains("orders") && !seen.contains("salaries"),
        "{seen}"
    );

    let listed = succeeds(certified.java("org.apache.kafka.tools.TopicCommand", &["--list"]));
    assert_eq!(listed, "orders\n");
    let offsets = ["--topic", "salaries"];
    let denied = fails(certified.java("org.apache.kafka.tools.GetOffsetShell", &offsets));
    assert!(
        denied.contains("Could not match any topic-partitions"),
        "{denied}"
    );

    // Other clients are rejected, and the broker logs the reason.
    fails(certified.kcat(None, &["-L"]));
    let log = fs::read_to_string(certified.cluster.node(1).log()).unwrap();
    assert!(
        log.contains("refusing a client: certificate authentication failed"),
        "{log}"
    );

    // HTTP clients present the same certificates.
    let url = format!("https://{}", certified.cluster.node(1).http());
    let trusted = certified.file("ca.pem");
    let get = |path: &str, own: Option<&str>| {
        let own = own.map(|own| certified.file(own));
        let own: Vec<_> = own.iter().flat_map(|own| ["--cert", own]).collect();
        let url = format!("{url}/{path}");
        let ask = ["-s", "--cacert", &trusted, "-w", " %{http_code}", &url];
        succeeds(run("curl", &[&ask, &own[..]].concat()))
    };
    assert_eq!(get("health", None), "{\"ready\":true} 200");
    assert!(get("metrics", None).ends_with(" 401"));
    assert!(get("metrics", Some("alice.pem")).ends_with(" 403"));
    let metrics = get("metrics", Some("operator.pem"));
    assert!(metrics.ends_with(" 200"), "{metrics}");

    // The same applies to the clients of the schema registry.
    let url = format!("https://{}/config", certified.cluster.registry(1).address());
    for (own, status) in [
        (None, " 401"),
        (Some("alice.pem"), " 403"),
        (Some("operator.pem"), " 200"),
    ] {
        let own = own.map(|own| certified.file(own));
        let own: Vec<_> = own.iter().flat_map(|own| ["--cert", own]).collect();
        let ask = ["-s", "--cacert", &trusted, "-w", " %{http_code}", &url];
        let response = succeeds(run("curl", &[&ask, &own[..]].concat()));
        assert!(response.ends_with(status), "{response}");
    }
}

#[test]
fn a_revoked_certificate_is_rejected_and_sighup_reloads_the_crl() {
    let certified = Certified::start();
    let healthy = || certified.drave("operator", &["cluster", "health"]);
    eventually("the operator to be let in", || {
        healthy().status.success().then_some(())
    });
    let alice = || certified.kcat(Some("alice.pem"), &["-L"]);
    succeeds(alice());
    let (certs, list) = (certified.folder.path(), certified.file("revoked.pem"));
    let log = || fs::read_to_string(certified.cluster.node(1).log()).unwrap();
    let hang_up = || {
        let broker = certified.cluster.node(1).pid().to_string();
        succeeds(run("kill", &["-HUP", &broker]));
    };

    // An invalid CRL is ignored and reported.
    let good = fs::read(&list).unwrap();
    fs::write(&list, "nothing").unwrap();
    hang_up();
    eventually("the invalid CRL to be reported", || {
        log()
            .contains("no certificate revocation list")
            .then_some(())
    });
    succeeds(alice());
    fs::write(&list, good).unwrap();

    let certs = certs.display().to_string();
    let revoke = [
        "cert",
        "revoke",
        "--ca",
        &certs,
        &certified.file("alice.pem"),
    ];
    succeeds(run(drave(), &revoke));
    hang_up();
    eventually("alice to be refused", || {
        (!alice().status.success()).then_some(())
    });
    assert!(log().contains("is revoked"), "{}", log());
    succeeds(healthy());
}

/// Corresponds to Kafka's SaslAuthenticatorTest.
#[test]
fn a_sasl_ssl_listener_can_request_or_require_client_certificates() {
    const PASSWORD: &str = "correct horse";
    let (own, foreign) = (certificates(), certificates());
    let file = |of: &tempfile::TempDir, name: &str| of.path().join(name).display().to_string();
    let (password, config) = (file(&own, "password"), file(&own, "node.toml"));
    fs::write(&password, PASSWORD).unwrap();
    fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).unwrap();
    let trusted = file(&own, "ca.pem");
    let rules = [("asks", "requested"), ("wants", "required")].map(|(name, rule)| {
        format!(
            "listener.name.{name}.ssl.client.auth = \"{rule}\"\n\
             listener.name.{name}.ssl.truststore.location = \"{trusted}\"\n"
        )
    });
    fs::write(&config, rules.concat()).unwrap();
    let [asks, wants] = free_ports(2)[..] else {
        unreachable!("two ports")
    };
    let flags = [
        &format!("--config={config}"),
        &format!("--listeners=ASKS://127.0.0.1:{asks},WANTS://127.0.0.1:{wants}"),
        "--listener-security-protocol-map=ASKS:SASL_SSL,WANTS:SASL_SSL",
        &format!("--ssl-keystore-location={}", file(&own, "broker-1.pem")),
        &format!("--sasl-admin-password-file={password}"),
    ];
    let mut cluster = Cluster::prepared(1, &flags);
    let node = cluster.node_mut(1);
    node.remove_flag("listen");
    node.remove_flag("advertise");
    node.start();

    let lists = |port: u16, certificate: Option<String>| {
        let mut settings = vec![
            "security.protocol=sasl_ssl".to_owned(),
            format!("ssl.ca.location={trusted}"),
            "sasl.mechanisms=SCRAM-SHA-256".to_owned(),
            "sasl.username=admin".to_owned(),
            format!("sasl.password={PASSWORD}"),
        ];
        for key in ["certificate", "key"] {
            let location = certificate.as_ref();
            settings.extend(location.map(|file| format!("ssl.{key}.location={file}")));
        }
        let settings: Vec<_> = settings.iter().flat_map(|it| ["-X", it]).collect();
        let address = format!("127.0.0.1:{port}");
        let ask = ["-b", &address, "-m", "5", "-L"];
        run("kcat", &[&ask, &settings[..]].concat())
            .status
            .success()
    };
    let good = || Some(file(&own, "alice.pem"));
    let other = || Some(file(&foreign, "alice.pem"));
    eventually("a client to authenticate", || {
        lists(asks, good()).then_some(())
    });
    assert!(lists(asks, None), "it may have none");
    assert!(!lists(asks, other()), "a certificate of another CA");
    assert!(lists(wants, good()));
    assert!(!lists(wants, None), "it needs one");
    assert!(!lists(wants, other()), "a certificate of another CA");
}
