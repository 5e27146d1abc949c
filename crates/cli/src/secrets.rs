//! Keys, certificates and passwords of a local cluster started with `drave up --secure`.
//!
//! `DATA/security` holds the brokers' files. `DATA/clients` holds the CA certificate and the
//! configuration files for clients.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use drave_auth::ca::CertificateAuthority;
use drave_auth::peers;
use drave_base::{jaas, java_properties};
use drave_client::{Security, random_text};

use super::command_config;

/// The host names and addresses that local clients connect to.
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The validity period is 100 years, because a local cluster never renews its certificates.
const DAYS: u32 = 36_500;

/// The security files in a local cluster's directory.
pub(crate) struct Secrets(PathBuf);

impl Secrets {
    /// Locates the security files of the cluster in `data`.
    pub(crate) fn of(data: &Path) -> Secrets {
        Secrets(data.to_owned())
    }

    /// Whether the cluster is secured.
    pub(crate) fn exist(&self) -> bool {
        self.password().exists()
    }

    fn key(&self) -> PathBuf {
        self.0.join("security/broker.pem")
    }

    fn peer_key(&self, node: u32) -> PathBuf {
        self.0.join(format!("security/peer-{node}.pem"))
    }

    fn peer_authority(&self) -> PathBuf {
        self.0.join("security/peers-ca.pem")
    }

    fn password(&self) -> PathBuf {
        self.0.join("security/admin.password")
    }

    fn authority(&self) -> PathBuf {
        self.0.join("clients/ca.pem")
    }

    /// The properties file for `--command-config`, in Kafka's tools and in drave.
    pub(crate) fn java(&self) -> PathBuf {
        self.0.join("clients/java.properties")
    }

    /// The file for `--profile`.
    pub(crate) fn profile(&self) -> PathBuf {
        self.0.join("clients/drave.toml")
    }

    /// The security settings with which `drave up` connects to the brokers.
    pub(crate) fn security(&self) -> anyhow::Result<Security> {
        let file = self.java().display().to_string();
        let config = command_config::read(&file).map_err(|why| anyhow::anyhow!("{file}: {why}"))?;
        Ok(config.security)
    }

    /// The security flags of a broker's command line.
    pub(crate) fn flags(&self, node: u32) -> Vec<String> {
        let mut flags = vec![
            "--listener-security-protocol=SASL_SSL".to_owned(),
            format!("--ssl-keystore-location={}", self.key().display()),
            format!("--sasl-admin-password-file={}", self.password().display()),
        ];
        let (key, trusted) = (self.peer_key(node), self.peer_authority());
        // These files don't exist while brokers that started without inter-broker TLS still run.
        if key.exists() && trusted.exists() {
            flags.push(format!("--peer-ssl-keystore-location={}", key.display()));
            flags.push(format!(
                "--peer-ssl-truststore-location={}",
                trusted.display()
            ));
        }
        flags
    }

    /// Creates a CA, one certificate for all brokers, and a password for `admin`. The CA's key is
    /// discarded, because it could be used to impersonate a broker.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        // The data directory is private too, because it contains credentials.
        for folder in ["", "security", "clients"] {
            let folder = self.0.join(folder);
            fs::create_dir_all(&folder)?;
            fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
        }
        let authority = CertificateAuthority::new("drave local cluster", DAYS)?;
        let names = NAMES.map(str::to_owned);
        write(&self.key(), &authority.issue(&names, None, DAYS)?)?;
        write(&self.authority(), authority.certificate())?;
        // Write the password last, because its file marks the cluster as secured.
        write(&self.password(), &format!("{}\n", random_text()))
    }

    /// Creates the certificates for inter-broker mTLS, unless they exist. They have a separate CA,
    /// so that no client certificate can authenticate as a broker. All brokers must be stopped.
    pub(crate) fn create_for_peers(&self, nodes: u32) -> anyhow::Result<()> {
        let trusted = self.peer_authority();
        if trusted.exists() {
            return Ok(());
        }
        let authority = CertificateAuthority::new("drave local brokers", DAYS)?;
        for node in 1..=nodes {
            let uri = peers::uri(node, None);
            write(
                &self.peer_key(node),
                &authority.issue(&[], Some(uri), DAYS)?,
            )?;
        }
        write(&trusted, authority.certificate())
    }

    /// Writes the files for clients.
    pub(crate) fn write_client_files(&self, bootstrap: &str) -> anyhow::Result<()> {
        let password = fs::read_to_string(self.password())?;
        let (password, authority) = (password.trim_end(), self.authority());
        let trusted = authority.display();
        let java = format!(
            "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\nsasl.mechanism=SCRAM-SHA-512\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"admin\" password={};\n",
            java_properties::escape(&trusted.to_string()),
            java_properties::escape(&jaas::quote(password)),
        );
        write(&self.java(), &java)?;
        let librdkafka = format!(
            "bootstrap.servers={bootstrap}\nsecurity.protocol=SASL_SSL\nssl.ca.location={trusted}\nsasl.mechanisms=SCRAM-SHA-512\n\
             sasl.username=admin\nsasl.password={password}\n"
        );
        write(&self.0.join("clients/librdkafka.conf"), &librdkafka)?;
        let profile = format!(
            "bootstrap = \"{bootstrap}\"\nsecurity.protocol = \"SASL_SSL\"\nssl.truststore.location = \"ca.pem\"\n\
             sasl.mechanism = \"SCRAM-SHA-512\"\nsasl.username = \"admin\"\nsasl.password = \"{password}\"\n"
        );
        write(&self.profile(), &profile)
    }
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| path.display().to_string())
}
