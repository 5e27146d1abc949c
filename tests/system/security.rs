//! A cluster with SASL over TLS, as `drave up --secure` creates it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::clients::{compat, install};
use crate::cluster::latency::report_at_most;
use crate::cluster::{self, local::LocalCluster};

/// A secured local cluster, stopped on drop.
pub(crate) struct Secured {
    local: LocalCluster,
    pub(crate) bootstrap: String,
}

pub(crate) fn run(program: impl AsRef<Path>, arguments: &[&str], input: &str) -> Output {
    let mut process = Command::new(program.as_ref())
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = process.stdin.take().unwrap();
    // A command that rejects its arguments does not read its input.
    drop(stdin.write_all(input.as_bytes()));
    drop(stdin);
    process.wait_with_output().unwrap()
}

/// Waits until the condition holds.
fn wait_for(what: &str, holds: impl Fn() -> bool) {
    cluster::kafka::eventually(what, || holds().then_some(()));
}

pub(crate) fn succeeds(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn fails(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

impl Secured {
    pub(crate) fn up() -> Secured {
        Secured::up_with(&[])
    }

    /// Starts the cluster with additional settings as environment variables: `NAME=VALUE`.
    pub(crate) fn up_with(variables: &[&str]) -> Secured {
        let local = LocalCluster::prepared();
        let bootstrap = local.bootstrap();
        let secured = Secured { local, bootstrap };
        secured.up_again(variables);
        secured
    }

    /// Restarts the stopped cluster.
    pub(crate) fn up_again(&self, variables: &[&str]) {
        let port = self.bootstrap.rsplit_once(':').unwrap().1;
        let data = self.data();
        let drave = cluster::drave().display().to_string();
        let start = [
            &drave,
            "up",
            "--secure",
            "--nodes",
            "3",
            "--detach",
            "--base-port",
        ];
        let start = [variables, &start, &[port, "--data", &data]].concat();
        let printed = succeeds(&run("env", &start, ""));
        assert!(printed.contains("java.properties"), "{printed}");
    }

    pub(crate) fn data(&self) -> String {
        self.local.data()
    }

    /// Path of a client file.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        Path::new(&self.data()).join("clients").join(name)
    }

    pub(crate) fn drave(&self, arguments: &[&str], input: &str) -> Output {
        let config = self.file("java.properties").display().to_string();
        let connect = ["--bootstrap", &self.bootstrap, "--command-config", &config];
        run(cluster::drave(), &[arguments, &connect].concat(), input)
    }

    pub(crate) fn kcat(&self, arguments: &[&str], input: &str) -> Output {
        let config = self.file("librdkafka.conf").display().to_string();
        run(
            "kcat",
            &[&["-F", &config, "-m", "5"], arguments].concat(),
            input,
        )
    }
}

#[test]
fn clients_authenticate_over_tls_with_the_configs_that_up_writes() {
    let cluster = Secured::up();
    succeeds(&cluster.drave(&["topic", "create", "orders"], ""));
    succeeds(&cluster.kcat(&["-P", "-t", "orders"], "from kcat\n"));
    succeeds(&cluster.drave(&["produce", "orders"], "from drave\n"));
    let read = ["-C", "-e", "-q", "-t", "orders", "-o", "beginning"];
    assert_eq!(
        succeeds(&cluster.kcat(&read, "")),
        "from kcat\nfrom drave\n"
    );

    // One profile has all client settings, however its path is passed.
    let profile = cluster.file("drave.toml").display().to_string();
    let list = ["topic", "list"];
    for arguments in [
        [&["--profile", &profile], &list[..]].concat(),
        [&list[..], &["--profile", &profile]].concat(),
    ] {
        assert!(succeeds(&run(cluster::drave(), &arguments, "")).contains("orders"));
    }
    let (variable, drave) = (format!("DRAVE_PROFILE={profile}"), cluster::drave());
    let by_variable = [&variable, drave.to_str().unwrap(), "cluster", "health"];
    succeeds(&run("env", &by_variable, ""));

    let java = cluster.file("java.properties").display().to_string();
    let missing = install();
    assert!(!missing.contains_key("java"), "{missing:?}");
    let tool = ["java-tool", "org.apache.kafka.tools.TopicCommand", "--list"];
    let connect = [
        "--bootstrap-server",
        &cluster.bootstrap,
        "--command-config",
        &java,
    ];
    let listed = succeeds(&run(compat("run"), &[&tool[..], &connect].concat(), ""));
    assert!(listed.contains("orders"), "{listed}");

    // Unauthenticated HTTP clients learn only whether the broker is ready.
    let port: u16 = cluster
        .bootstrap
        .rsplit_once(':')
        .unwrap()
        .1
        .parse()
        .unwrap();
    let ca = cluster.file("ca.pem").display().to_string();
    let password =
        std::fs::read_to_string(Path::new(&cluster.data()).join("security/admin.password"));
    let admin = format!("admin:{}", password.unwrap().trim_end());
    let get = |path: &str, user: &str| {
        let url = format!("https://localhost:{}/{path}", port + 2);
        let login = if user.is_empty() {
            vec![]
        } else {
            vec!["-u", user]
        };
        let ask = ["-s", "--cacert", &ca, "-w", " %{http_code}", &url];
        succeeds(&run("curl", &[&ask[..], &login].concat(), ""))
    };
    assert_eq!(get("health", ""), "{\"ready\":true} 200");
    assert!(get("health", &admin).contains("brokers_alive"));
    assert!(get("metrics", "").ends_with(" 401"));
    assert!(get("metrics", "admin:admin").ends_with(" 401"));
    let metrics = get("metrics", &admin);
    assert!(metrics.contains("drave_denials_total") && metrics.ends_with(" 200"));

    // Users can be added and deleted. They may use PLAIN, because TLS protects the password.
    succeeds(&cluster.drave(&["user", "add", "alice"], "wonder, land=\n"));
    assert!(succeeds(&cluster.drave(&["user", "list"], "")).contains("alice"));
    let as_alice = |mechanism: &str, password: &str| {
        let (mechanism, password) = (
            format!("sasl.mechanisms={mechanism}"),
            format!("sasl.password={password}"),
        );
        let user = [
            "-X",
            "sasl.username=alice",
            "-X",
            &mechanism,
            "-X",
            &password,
        ];
        cluster.kcat(&[&["-L"], &user[..]].concat(), "")
    };
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        succeeds(&as_alice(mechanism, "wonder, land="));
    }
    // The new user has no permissions yet.
    let as_her = |arguments: &[&str], input: &str| {
        let user = [
            "-X",
            "sasl.username=alice",
            "-X",
            "sasl.password=wonder, land=",
        ];
        cluster.kcat(&[arguments, &user].concat(), input)
    };
    let sees_orders = || succeeds(&as_her(&["-L"], "")).contains("orders");
    assert!(!sees_orders());
    let denied = fails(&as_her(&read, ""));
    assert!(denied.contains("uthorization"), "{denied}");
    succeeds(&cluster.drave(&["acl", "allow", "alice", "read", "topic:ord*"], ""));
    assert!(sees_orders());
    assert_eq!(succeeds(&as_her(&read, "")), "from kcat\nfrom drave\n");
    let write = ["-P", "-t", "orders"];
    fails(&as_her(&write, "from alice\n"));
    let may = ["acl", "check", "alice"];
    let may = |what: &[&str]| cluster.drave(&[&may[..], what].concat(), "");
    let because = succeeds(&may(&["read", "topic:orders"]));
    assert!(because.contains("PREFIXED ord"), "{because}");
    fails(&may(&["write", "topic:orders"]));
    succeeds(&cluster.drave(&["acl", "deny", "*", "read", "topic:orders"], ""));
    fails(&as_her(&read, ""));
    let listed = succeeds(&cluster.drave(&["acl", "list"], ""));
    assert!(
        listed.contains("topic:ord*") && listed.contains("deny"),
        "{listed}"
    );
    succeeds(&cluster.drave(&["acl", "remove", "*", "read", "topic:orders"], ""));
    succeeds(&as_her(&read, ""));

    let refused = fails(&as_alice("PLAIN", "wonder"));
    assert!(refused.contains("uthentication failed"), "{refused}");
    // A deleted user also loses its open connections.
    let kcat_log = cluster.file("told");
    let mut reader = Command::new("kcat")
        .arg("-F")
        .arg(cluster.file("librdkafka.conf"))
        .args([
            "-X",
            "sasl.username=alice",
            "-X",
            "sasl.password=wonder, land=",
        ])
        // Without `-E`, kcat exits when all its connections close, and never authenticates again.
        .args(["-E", "-C", "-t", "orders"])
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&kcat_log).unwrap())
        .spawn()
        .unwrap();
    let kcat_log = || std::fs::read_to_string(&kcat_log).unwrap();
    wait_for("alice to read", || kcat_log().contains("Reached end"));
    succeeds(&cluster.drave(&["user", "delete", "alice"], ""));
    wait_for("alice to be sent away", || {
        kcat_log().contains("uthentication failed")
    });
    drop(reader.kill());
    reader.wait().unwrap();
    fails(&as_alice("PLAIN", "wonder, land="));
}

#[test]
fn an_unauthenticated_client_gets_no_data_and_a_clear_error() {
    let cluster = Secured::up();
    fails(&run(
        "kcat",
        &["-b", &cluster.bootstrap, "-L", "-m", "5"],
        "",
    ));
    // TLS alone is not enough.
    let ca = format!("ssl.ca.location={}", cluster.file("ca.pem").display());
    let only_tls = [
        "-b",
        &cluster.bootstrap,
        "-L",
        "-m",
        "5",
        "-X",
        "security.protocol=ssl",
        "-X",
        &ca,
    ];
    fails(&run("kcat", &only_tls, ""));

    let plain = [
        "topic",
        "list",
        "--timeout",
        "3",
        "--bootstrap",
        &cluster.bootstrap,
    ];
    let refused_plain = fails(&run(cluster::drave(), &plain, ""));
    assert!(refused_plain.contains("speaks TLS"), "{refused_plain}");

    // Try a wrong password, and a wrong CA.
    let java = std::fs::read_to_string(cluster.file("java.properties")).unwrap();
    let refused = |text: String, timeout: &str| {
        let file = cluster.file("other.properties");
        std::fs::write(&file, text).unwrap();
        let (started, file) = (Instant::now(), file.display().to_string());
        let ask = [
            "topic",
            "list",
            "--bootstrap",
            &cluster.bootstrap,
            "--command-config",
            &file,
        ];
        let refused = fails(&run(
            cluster::drave(),
            &[&ask[..], &["--timeout", timeout]].concat(),
            "",
        ));
        (refused, started.elapsed())
    };
    let (reason, after) = refused(java.replace("password=\"", "password=\"x"), "60");
    assert!(reason.contains("SASL_AUTHENTICATION_FAILED"), "{reason}");
    assert!(
        after < Duration::from_secs(50),
        "it is tried again for {after:?}"
    );
    report_at_most("a failed authentication", after, Duration::from_secs(5));
    let (reason, _) = refused(java.replace("ssl.truststore", "ignored"), "8");
    assert!(reason.contains("certificate"), "{reason}");

    // Only the owner may read the brokers' secret files.
    for secret in [
        "security/broker.pem",
        "security/admin.password",
        "clients/java.properties",
        "clients/drave.toml",
    ] {
        use std::os::unix::fs::PermissionsExt;
        let secret = Path::new(&cluster.data()).join(secret);
        let mode = std::fs::metadata(secret).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }
}
