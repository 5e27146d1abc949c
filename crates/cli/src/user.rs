//! `drave user`: manages users and their SCRAM credentials.

use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Subcommand;
use drave_admin::inspect::users::{HASHES, find, list};
use drave_client::{Cluster, SaslMechanism, check, random_text, str_bytes};
use drave_primitives::text;
use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;

use super::ClientArgs;
use super::output::{print_done, print_list};

const ITERATIONS: u32 = 4_096;

/// Subcommands of `drave user`.
#[derive(Subcommand)]
pub enum UserCommand {
    /// Create a user, or change a user's password
    Add {
        /// The user
        name: String,
        /// File with the password [default: read it from standard input, without echo]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the users with SCRAM credentials, except the built-in admin
    List(ClientArgs),
    /// Delete a user's SCRAM credentials
    Delete {
        /// The user
        name: String,
        /// Connection options and output format.
        #[command(flatten)]
        client: ClientArgs,
    },
}

/// Runs a `drave user` subcommand.
pub async fn run(command: UserCommand) -> anyhow::Result<()> {
    match command {
        UserCommand::Add {
            name,
            password_file,
            client,
        } => {
            let password = password(password_file)?;
            let add = async |cluster: &Cluster| add(cluster, &name, &password).await;
            client.connect.run(add).await?;
            let done = json!({ "user": name });
            let sentence = format!("set the password of user {name}");
            print_done(client.output, &sentence, done)
        }
        UserCommand::List(ClientArgs { connect, output }) => {
            let users = connect.run(list).await?;
            print_list(output, &users, &["USER", "MECHANISMS"], |user| {
                vec![user.name.clone(), user.mechanisms.join(",")]
            })
        }
        UserCommand::Delete { name, client } => {
            let delete = async |cluster: &Cluster| delete(cluster, &name).await;
            client.connect.run(delete).await?;
            let done = json!({ "user": name });
            print_done(client.output, &format!("deleted user {name}"), done)
        }
    }
}

fn password(file: Option<PathBuf>) -> anyhow::Result<String> {
    let text = match file {
        Some(file) => text::read_file(&file).with_context(|| file.display().to_string())?,
        None if std::io::stdin().is_terminal() => typed()?,
        None => piped().context("standard input")?,
    };
    let password = text.trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "the password is empty");
    ensure!(
        !password.contains(['\r', '\n']),
        "the password must be a single line"
    );
    Ok(password.to_owned())
}

fn piped() -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes)?;
    Ok(text::decode(&bytes)?.into_owned())
}

/// Prompts for a line without echoing it.
fn typed() -> anyhow::Result<String> {
    let terminal = std::io::stdin();
    let shown = tcgetattr(&terminal)?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    eprint!("password: ");
    tcsetattr(&terminal, OptionalActions::Now, &hidden)?;
    let mut line = String::new();
    let read = terminal.read_line(&mut line);
    tcsetattr(&terminal, OptionalActions::Now, &shown)?;
    eprintln!();
    read.map(|_| line).map_err(Into::into)
}

async fn add(cluster: &Cluster, name: &str, password: &str) -> anyhow::Result<()> {
    // A request can alter a user only once.
    for (mechanism, hash) in HASHES {
        let salt = random_text().into_bytes();
        let salted = hash.salted(password, &salt, ITERATIONS);
        let upsertion = ScramCredentialUpsertion::default()
            .with_name(str_bytes(name))
            .with_mechanism(mechanism)
            .with_iterations(ITERATIONS as i32)
            .with_salt(salt.into())
            .with_salted_password(salted.into());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
        alter(cluster, name, &request).await?;
    }
    Ok(())
}

async fn delete(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let known = find(cluster, name).await?;
    let known = known.with_context(|| format!("user {name} does not exist"))?;
    for (mechanism, hash) in HASHES {
        if !known
            .mechanisms
            .contains(&SaslMechanism::Scram(hash).name())
        {
            continue;
        }
        let deletion = ScramCredentialDeletion::default()
            .with_name(str_bytes(name))
            .with_mechanism(mechanism);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
        alter(cluster, name, &request).await?;
    }
    Ok(())
}

async fn alter(
    cluster: &Cluster,
    name: &str,
    request: &AlterUserScramCredentialsRequest,
) -> anyhow::Result<()> {
    for result in cluster.wait_and_call(request).await?.results {
        let message = result.error_message.as_deref();
        check(result.error_code, || format!("user {name}"), message)?;
    }
    Ok(())
}
