//! `drave group`: lists, describes, resets and deletes consumer groups, share groups and streams
//! groups.

mod config;
mod delete_offsets;
mod describe;
mod offsets_file;
mod pause;
mod reset;
mod waiting;

use clap::Subcommand;
use drave_admin::inspect::groups::{
    self, GROUP_ID_NOT_FOUND, NO_SUCH_GROUP, call_coordinator, streams,
};
use drave_client::{Cluster, check, str_bytes};
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use serde_json::json;

use self::config::GroupConfigArgs;
use self::delete_offsets::DeleteOffsetsArgs;
use self::pause::{PauseArgs, ResumeArgs};
use self::reset::ResetArgs;
use super::Connect;
use super::output::{OutputArgs, print_done, print_list};

const NON_EMPTY_GROUP: i16 = 68;
const NOT_EMPTY: &str = "the group has members, offsets in an open transaction, or records \
                         pending for its dead-letter queue";

/// Subcommands of `drave group`.
#[derive(Subcommand)]
pub enum GroupCommand {
    /// List consumer groups, share groups and streams groups
    List {
        /// Connection options.
        #[command(flatten)]
        connect: Connect,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a group's state, members and consumer lag
    Describe {
        /// The group
        name: String,
        /// Connection options.
        #[command(flatten)]
        connect: Connect,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Stop a share group from consuming, without stopping its applications
    Pause(PauseArgs),
    /// Let a paused group consume again
    Resume(ResumeArgs),
    /// Change a group's committed offsets
    ResetOffsets(ResetArgs),
    /// Delete a group's committed offsets of a topic
    DeleteOffsets(DeleteOffsetsArgs),
    /// Show or alter a group's configs
    Config(GroupConfigArgs),
    /// Delete groups and their offsets
    Delete {
        /// The groups, which must not have members
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Connection options.
        #[command(flatten)]
        connect: Connect,
        /// Output format.
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// Runs a `drave group` subcommand.
pub async fn run(command: GroupCommand) -> anyhow::Result<()> {
    match command {
        GroupCommand::List { connect, output } => {
            connect
                .run(async |cluster| list(cluster, output).await)
                .await
        }
        GroupCommand::Describe {
            name,
            connect,
            output,
        } => {
            connect
                .run(async |cluster| describe::run(cluster, &name, output).await)
                .await
        }
        GroupCommand::Pause(args) => pause::pause(args).await,
        GroupCommand::Resume(args) => pause::resume(args).await,
        GroupCommand::ResetOffsets(args) => Box::pin(reset::run(args)).await,
        GroupCommand::DeleteOffsets(args) => {
            let connect = args.connect.clone();
            connect
                .run(async |cluster| delete_offsets::run(cluster, args).await)
                .await
        }
        GroupCommand::Config(args) => {
            let connect = args.connect.clone();
            connect
                .run(async |cluster| config::run(cluster, args).await)
                .await
        }
        GroupCommand::Delete {
            names,
            connect,
            output,
        } => {
            let delete_all = async |cluster: &Cluster| {
                for name in &names {
                    delete(cluster, name, output).await?;
                }
                anyhow::Ok(())
            };
            connect.run(delete_all).await
        }
    }
}

async fn delete(cluster: &Cluster, name: &str, output: OutputArgs) -> anyhow::Result<()> {
    // Read the internal topics first: they are listed only in the group's topology, which is
    // deleted with the group.
    let internal = streams::internal_topics(cluster, name).await?;
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(str_bytes(name))]);
    let check = |response: &DeleteGroupsResponse| {
        let mut results = response.results.iter();
        results.try_for_each(|result| {
            let reason = match result.error_code {
                NON_EMPTY_GROUP => Some(NOT_EMPTY),
                GROUP_ID_NOT_FOUND => Some(NO_SUCH_GROUP),
                _ => None,
            };
            check(result.error_code, || format!("group {name}"), reason)
        })
    };
    call_coordinator(cluster, name, &request, check).await?;
    let mut sentence = format!("deleted group {name}");
    if !internal.is_empty() {
        sentence += "; its internal topics were not deleted: ";
        sentence += &internal.join(", ");
    }
    let result = json!({ "group": name, "internal_topics": internal });
    print_done(output, &sentence, result)
}

/// Fails after printing the list if a broker does not respond.
async fn list(cluster: &Cluster, output: OutputArgs) -> anyhow::Result<()> {
    let listed = groups::list(cluster).await?;
    let header = ["GROUP", "STATE", "PROTOCOL", "COORDINATOR"];
    print_list(output, &listed.lines, &header, |line| {
        let pause = if line.paused { " (paused)" } else { "" };
        vec![
            line.group.clone(),
            format!("{}{pause}", line.state),
            line.protocol.clone(),
            line.coordinator.to_string(),
        ]
    })?;
    listed.check_complete()
}
