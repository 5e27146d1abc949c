//! `drave cert`: creates a CA, and issues, renews and revokes certificates, for operators who have
//! no CA of their own.
//!
//! Every client and broker needs `ca.pem`. `ca.key` is needed only to sign, and must be kept
//! secret. `broker-1.pem` has the key and the certificate that broker 1 uses with clients and other
//! brokers.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::Subcommand;
use drave_auth::ca::CertificateAuthority;
use drave_auth::peers;
use drave_primitives::text;
use serde_json::json;

use super::output::{OutputArgs, print_done};

const CERTIFICATE: &str = "ca.pem";
const KEY: &str = "ca.key";
const REVOKED: &str = "revoked.pem";

/// Subcommands of `drave cert`.
#[derive(Subcommand)]
pub enum CertCommand {
    /// Create a CA: the certificate ca.pem, which clients and brokers trust, and the signing key
    /// ca.key
    Ca {
        /// Output directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// Validity period in days
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Issue a broker's key and certificate, for client and inter-broker TLS, as broker-ID.pem
    Broker {
        /// Directory with the CA's ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The broker's node_id
        #[arg(long, value_name = "ID")]
        id: u32,
        /// Host name or address that clients connect to, as in advertise; may be repeated
        #[arg(long = "name", value_name = "HOST")]
        names: Vec<String>,
        /// Restrict the certificate to the cluster with this ID, as shown by `drave cluster status`
        #[arg(long, value_name = "ID", value_parser = cluster)]
        cluster: Option<String>,
        /// Output directory [default: the CA's directory]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Issue a client's key and certificate for mTLS, as NAME.pem; its principal is User:CN=NAME
    Client {
        /// Directory with the CA's ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Name of the client
        #[arg(long, value_name = "NAME")]
        name: String,
        /// Output directory [default: the CA's directory]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Renew broker and client certificates before they expire, with new keys and the same names
    Renew {
        /// Directory with the CA's ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// PEM files issued by this CA; they are replaced in place
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Revoke certificates by adding them to the CRL revoked.pem, which brokers read from
    /// ssl.crl.location and peer.ssl.crl.location
    Revoke {
        /// Directory with the CA's ca.pem and ca.key
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Certificate files to revoke; without any, the CRL is only renewed
        #[arg(value_name = "FILE")]
        certificates: Vec<PathBuf>,
        /// Directory of the CRL [default: the CA's directory]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// Days until the next CRL update is due; brokers keep using an outdated CRL and log a
        /// warning
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
}

fn cluster(text: &str) -> Result<String, String> {
    match BASE64_URL_SAFE_NO_PAD.decode(text) {
        Ok(id) if id.len() == size_of::<u128>() => Ok(text.to_owned()),
        _ => Err(
            "expected a 22-character cluster ID, as in the first line of `drave cluster status`"
                .to_owned(),
        ),
    }
}

/// Runs a `drave cert` subcommand.
pub fn run(command: CertCommand) -> anyhow::Result<()> {
    match command {
        CertCommand::Ca { out, days, output } => {
            let authority = CertificateAuthority::new("drave", days)?;
            fs::create_dir_all(&out).with_context(|| out.display().to_string())?;
            // Write the key first, because an existing key is never replaced.
            let key = out.join(KEY);
            create(&key, &authority.key())?;
            let certificate = out.join(CERTIFICATE);
            create(&certificate, authority.certificate())?;
            let (certificate, key) = (certificate.display(), key.display());
            let done = json!({ "certificate": certificate.to_string(), "key": key.to_string() });
            let message = format!(
                "created CA certificate {certificate} for clients and brokers; keep {key} secret"
            );
            print_done(output, &message, done)
        }
        CertCommand::Broker {
            ca,
            id,
            names,
            cluster,
            out,
            days,
            output,
        } => {
            let uri = peers::uri(id, cluster.as_deref());
            let pem = authority(&ca)?.issue(&names, Some(uri), days)?;
            let file = out.unwrap_or(ca).join(format!("broker-{id}.pem"));
            create(&file, &pem)?;
            let file = file.display().to_string();
            let message = format!(
                "created {file}; it contains the private key of broker {id}. Use it as \
                 ssl.keystore.location and peer.ssl.keystore.location, and {CERTIFICATE} as \
                 peer.ssl.truststore.location"
            );
            print_done(output, &message, json!({ "file": file }))
        }
        CertCommand::Client {
            ca,
            name,
            out,
            days,
            output,
        } => {
            let pem = authority(&ca)?.issue_to_client(&name, days)?;
            let file = out.unwrap_or(ca).join(format!("{name}.pem"));
            create(&file, &pem)?;
            let file = file.display().to_string();
            let message =
                format!("created {file}; it contains the private key of principal User:CN={name}");
            print_done(output, &message, json!({ "file": file }))
        }
        CertCommand::Renew {
            ca,
            files,
            days,
            output,
        } => {
            let authority = authority(&ca)?;
            let list = ca.join(REVOKED);
            let list = list.exists().then(|| read_pem(&list)).transpose()?;
            let renew = |file: &PathBuf| {
                let renewed = authority.renew(&read_pem(file)?, list.as_deref(), days);
                renewed.with_context(|| file.display().to_string())
            };
            // Renew all files or none.
            let renewed = files
                .iter()
                .map(renew)
                .collect::<anyhow::Result<Vec<_>>>()?;
            for (file, renewed) in files.iter().zip(&renewed) {
                replace(file, renewed)?;
            }
            let files: Vec<String> = files.iter().map(|it| it.display().to_string()).collect();
            let message = format!("renewed for {days} days: {}", files.join(", "));
            print_done(output, &message, json!({ "files": files }))
        }
        CertCommand::Revoke {
            ca,
            certificates,
            out,
            days,
            output,
        } => {
            let authority = authority(&ca)?;
            let file = out.unwrap_or(ca).join(REVOKED);
            let shown = file.display().to_string();
            let earlier = file.exists().then(|| read_pem(&file)).transpose()?;
            let revoked = certificates.iter().map(|file| read_pem(file));
            let revoked: Vec<String> = revoked.collect::<Result<_, _>>()?;
            let revoked: Vec<&str> = revoked.iter().map(String::as_str).collect();
            let list = authority.revoke(earlier.as_deref(), &revoked, days);
            replace(&file, &list.with_context(|| shown.clone())?)?;
            let message = format!(
                "wrote CRL {shown}; use it as the brokers' ssl.crl.location and \
                 peer.ssl.crl.location"
            );
            print_done(output, &message, json!({ "file": shown }))
        }
    }
}

fn read_pem(file: &Path) -> anyhow::Result<String> {
    text::read_file(file).with_context(|| file.display().to_string())
}

/// Reads the files that `drave cert ca` created.
fn authority(folder: &Path) -> anyhow::Result<CertificateAuthority> {
    let certificate = read_pem(&folder.join(CERTIFICATE))?;
    let authority = CertificateAuthority::read(certificate, &read_pem(&folder.join(KEY))?);
    authority.with_context(|| folder.display().to_string())
}

/// Creates a file that only its owner can read. Fails if the file exists.
fn create(path: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| path.display().to_string())
}

/// Creates or replaces a file atomically, because brokers may read it at any time.
fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    fs::remove_file(&new).ok();
    create(&new, text)?;
    // Preserve the owner and the permissions.
    if let Ok(before) = fs::metadata(path) {
        let owner = (Some(before.uid()), Some(before.gid()));
        chown(&new, owner.0, owner.1).with_context(|| path.display().to_string())?;
        fs::set_permissions(&new, before.permissions())?;
    }
    fs::rename(&new, path).with_context(|| path.display().to_string())
}
