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
use serde_json::json;

use super::output::{OutputArgs, print_done};
use crate::security::authority::Authority;
use crate::security::peers;
use crate::text;

const CERTIFICATE: &str = "ca.pem";
const KEY: &str = "ca.key";
const REVOKED: &str = "revoked.pem";

/// Subcommands of `drave cert`.
#[derive(Subcommand)]
pub(super) enum CertCommand {
    /// Make an authority: ca.pem, which clients and brokers trust, and ca.key, with which certificates are made
    Ca {
        /// Directory for the files
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
        /// How long it is valid
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Make the key and the certificate of a broker, for clients and for the other brokers: broker-ID.pem
    Broker {
        /// Directory with the authority's files
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// The broker's node_id
        #[arg(long, value_name = "ID")]
        id: u32,
        /// Host name or address that clients connect to, as in advertise; may be repeated
        #[arg(long = "name", value_name = "HOST")]
        names: Vec<String>,
        /// Id of the only cluster that it is for, as `drave cluster status` shows it
        #[arg(long, value_name = "ID", value_parser = cluster)]
        cluster: Option<String>,
        /// Directory for the file [default: that of the authority]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// How long it is valid
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Make the key and the certificate of a client, who is User:CN=NAME in ACLs: NAME.pem
    Client {
        /// Directory with the authority's files
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Name of the client
        #[arg(long, value_name = "NAME")]
        name: String,
        /// Directory for the file [default: that of the authority]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// How long it is valid
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Make files of brokers and clients anew before they end, with another key and the same names
    Renew {
        /// Directory with the authority's files
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Files that this authority has made, which are replaced
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// How long they are valid
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Have certificates count no more: adds them to revoked.pem, which brokers read (ssl.crl.location, peer.ssl.crl.location)
    Revoke {
        /// Directory with the authority's files
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Files with the certificates; none: the list is only renewed
        #[arg(value_name = "FILE")]
        certificates: Vec<PathBuf>,
        /// Directory for the list [default: that of the authority]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// When the next list is due; a broker goes on with an old one, and says so
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
}

fn cluster(text: &str) -> Result<String, String> {
    match BASE64_URL_SAFE_NO_PAD.decode(text) {
        Ok(id) if id.len() == size_of::<u128>() => Ok(text.to_owned()),
        _ => Err(
            "22 characters are expected, as in the first line of `drave cluster status`".to_owned(),
        ),
    }
}

pub(super) fn run(command: CertCommand) -> anyhow::Result<()> {
    match command {
        CertCommand::Ca { out, days, output } => {
            let authority = Authority::new("drave", days)?;
            fs::create_dir_all(&out).with_context(|| out.display().to_string())?;
            // First the key, which is never replaced.
            let key = out.join(KEY);
            create(&key, &authority.key())?;
            let certificate = out.join(CERTIFICATE);
            create(&certificate, authority.certificate())?;
            let (certificate, key) = (certificate.display(), key.display());
            let done = json!({ "certificate": certificate.to_string(), "key": key.to_string() });
            let said = format!("{certificate} is for clients and brokers; keep {key} to yourself");
            print_done(output, &said, done)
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
            let said = format!("{file} is for broker {id} alone");
            print_done(output, &said, json!({ "file": file }))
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
            let said = format!("{file} is for {name} alone, who is User:CN={name} in ACLs");
            print_done(output, &said, json!({ "file": file }))
        }
        CertCommand::Renew {
            ca,
            files,
            days,
            output,
        } => {
            let authority = authority(&ca)?;
            let list = ca.join(REVOKED);
            let list = list.exists().then(|| text::read_file(&list)).transpose()?;
            let renew = |file: &PathBuf| {
                let renewed = authority.renew(&text::read_file(file)?, list.as_deref(), days);
                renewed.with_context(|| file.display().to_string())
            };
            // All or none.
            let renewed = files
                .iter()
                .map(renew)
                .collect::<anyhow::Result<Vec<_>>>()?;
            for (file, renewed) in files.iter().zip(&renewed) {
                replace(file, renewed)?;
            }
            let files: Vec<String> = files.iter().map(|it| it.display().to_string()).collect();
            let said = format!("renewed for {days} days: {}", files.join(", "));
            print_done(output, &said, json!({ "files": files }))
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
            let earlier = file.exists().then(|| text::read_file(&file)).transpose();
            let read =
                |file: &PathBuf| text::read_file(file).with_context(|| file.display().to_string());
            let revoked: Vec<String> = certificates.iter().map(read).collect::<Result<_, _>>()?;
            let revoked: Vec<&str> = revoked.iter().map(String::as_str).collect();
            let earlier = earlier.with_context(|| shown.clone())?;
            let list = authority.revoke(earlier.as_deref(), &revoked, days);
            replace(&file, &list.with_context(|| shown.clone())?)?;
            let said =
                format!("{shown} has what brokers refuse: ssl.crl.location, peer.ssl.crl.location");
            print_done(output, &said, json!({ "file": shown }))
        }
    }
}

/// Reads the files that `drave cert ca` has made.
fn authority(folder: &Path) -> anyhow::Result<Authority> {
    let read = |name| {
        let file = folder.join(name);
        text::read_file(&file).with_context(|| file.display().to_string())
    };
    let authority = Authority::read(read(CERTIFICATE)?, &read(KEY)?);
    authority.with_context(|| folder.display().to_string())
}

/// Writes a file that only its owner reads, unless there is one.
fn create(path: &Path, text: &str) -> anyhow::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| path.display().to_string())
}

/// Writes a file that may be there already, and that brokers may read at any time.
fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    fs::remove_file(&new).ok();
    create(&new, text)?;
    // Whoever could read it goes on reading it.
    if let Ok(before) = fs::metadata(path) {
        let owner = (Some(before.uid()), Some(before.gid()));
        chown(&new, owner.0, owner.1).with_context(|| path.display().to_string())?;
        fs::set_permissions(&new, before.permissions())?;
    }
    fs::rename(&new, path).with_context(|| path.display().to_string())
}
