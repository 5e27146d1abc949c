//! `drave mirror`: copies topics from another cluster with the same offsets, and promotes them.

mod delete;
mod describe;
mod promote;
mod resync;
pub(crate) mod session;
mod settings;
mod verify;

use std::process::ExitCode;

use clap::Subcommand;
use drave_admin::operate::cutover::operator::Operator;
use drave_api::mirror::Action;
use serde_json::json;

use self::session::MirrorArgs;
use super::ClientArgs;
use super::output::print_done;

/// Subcommands of `drave mirror`.
#[derive(Subcommand)]
pub enum MirrorCommand {
    /// Start copying topics, configs and consumer group offsets from a Kafka or drave cluster;
    /// exits with 4 if the new mirror cannot copy
    Create(settings::CreateArgs),
    /// Change a mirror's settings or credentials; omitted options keep their values
    Update(settings::UpdateArgs),
    /// List the mirrors with their state and lag
    List(ClientArgs),
    /// Show a mirror's state, lag and problems, and the records that are lost or repeated
    Describe(describe::DescribeArgs),
    /// Compare the copied records with the source; exits with 3 if they differ, and with 4 if some
    /// could not be compared
    Verify(verify::VerifyArgs),
    /// Wait for zero lag, then make mirrored topics writable; exits with 4 if the cluster refuses
    Promote(promote::PromoteArgs),
    /// Discard this cluster's copy of stopped partitions, and copy them again
    Resync(resync::ResyncArgs),
    /// Stop copying, and cancel a planned promotion
    Pause(MirrorArgs),
    /// Continue copying after a pause
    Resume(MirrorArgs),
    /// Delete a mirror and its credentials; promoted topics are kept; exits with 4 if they may lack
    /// records
    Delete(delete::DeleteArgs),
}

/// Runs a subcommand.
pub async fn run(command: MirrorCommand) -> anyhow::Result<ExitCode> {
    match command {
        MirrorCommand::Verify(args) => return verify::run(args).await,
        MirrorCommand::Create(args) => settings::create(args).await,
        MirrorCommand::Update(args) => settings::update(args).await,
        MirrorCommand::List(ClientArgs { connect, output }) => {
            describe::list(connect, output).await
        }
        MirrorCommand::Describe(args) => describe::run(args).await,
        MirrorCommand::Promote(args) => promote::run(args).await,
        MirrorCommand::Resync(args) => resync::run(args).await,
        MirrorCommand::Pause(args) => set_paused(args, true).await,
        MirrorCommand::Resume(args) => set_paused(args, false).await,
        MirrorCommand::Delete(args) => delete::run(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn set_paused(args: MirrorArgs, paused: bool) -> anyhow::Result<()> {
    let (action, done) = if paused {
        (Action::Pause, "Paused")
    } else {
        (Action::Resume, "Resumed")
    };
    let session = args.session();
    session.act(action).await?;
    let name = &session.name;
    print_done(
        session.output,
        &format!("{done} mirror {name}."),
        json!({ "name": name, "paused": paused }),
    )
}
