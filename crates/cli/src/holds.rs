//! `drave topic holds` and `drave topic end-hold`.

use anyhow::ensure;
use clap::Args;
use drave_admin::inspect::all_brokers::Listed;
use drave_admin::inspect::configs::Owner;
use drave_admin::inspect::holds;
use drave_admin::operate;
use drave_api::holds::{Hold, Holder};
use drave_base::utc;
use drave_client::Cluster;
use drave_metadata::state::retention_holds::RESTORE_HOLD;
use indicatif::HumanBytes;
use serde_json::json;

use super::Connect;
use super::output::{OutputArgs, count, print_done, print_list};
use super::topic_names::{change_each, confirm_patterns, matching};

/// Arguments of `drave topic holds`.
#[derive(Args)]
pub struct HoldsArgs {
    /// Only these topics; * matches any characters, ? matches one
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `drave topic end-hold`.
#[derive(Args)]
pub struct EndHoldArgs {
    /// The topics; * matches any characters, ? matches one
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Do not ask on a terminal before ending the holds of the topics that match a pattern
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Fails after printing the holds if a partition could not be measured.
pub(crate) async fn show(args: HoldsArgs) -> anyhow::Result<()> {
    let find =
        async |cluster: &Cluster| list(cluster, &matching(cluster, &args.names).await?).await;
    let listed = args.connect.run(find).await?;
    let header = ["TOPIC", "HELD BY", "SIZE", "STATUS"];
    print_list(args.output, &listed.lines, &header, |hold| {
        let holder = hold.group.as_ref().map(|it| format!("group {it}"));
        vec![
            hold.topic.clone(),
            holder.unwrap_or_else(|| hold.holder.name().to_owned()),
            HumanBytes(hold.bytes).to_string(),
            status(hold),
        ]
    })?;
    listed.check_complete()
}

async fn list(cluster: &Cluster, names: &[String]) -> anyhow::Result<Listed<Hold>> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    holds::list(cluster, (!names.is_empty()).then_some(&names[..])).await
}

fn status(hold: &Hold) -> String {
    match (hold.holder, hold.until_ms) {
        (Holder::Mirror, _) => "until the promotion".to_owned(),
        (Holder::Restore, None) => "the restore is running".to_owned(),
        (Holder::Restore, Some(ms)) => format!("until {}, or `topic end-hold`", utc::text(ms)),
        _ if hold.unavailable > 0 => "the coordinator is unavailable".to_owned(),
        _ if hold.without_offset > 0 => {
            let partitions = count(hold.partitions as usize, "partition");
            format!("no offset in {} of {partitions}", hold.without_offset)
        }
        _ => "until consumed".to_owned(),
    }
}

pub(crate) async fn end(args: EndHoldArgs) -> anyhow::Result<()> {
    let find = async |cluster: &Cluster| matching(cluster, &args.names).await;
    let names = args.connect.run(find).await?;
    if !args.yes {
        let action = "This can delete records. End the hold on the retention of";
        confirm_patterns(&args.connect, action, &args.names, &names).await?;
    }
    let end_all = async |cluster: &Cluster| {
        // An incomplete list must not keep an operator from freeing a full disk.
        let holds = list(cluster, &names).await?.lines;
        change_each(cluster, &names, async |name| {
            end_one(cluster, name, &holds, args.output).await
        })
        .await
    };
    args.connect.run(end_all).await
}

async fn end_one(
    cluster: &Cluster,
    name: &str,
    holds: &[Hold],
    output: OutputArgs,
) -> anyhow::Result<()> {
    let remains = |holder: Holder| {
        (holds.iter()).any(|it| it.topic == name && it.holder == holder && it.until_ms.is_none())
    };
    ensure!(
        !remains(Holder::Restore),
        "topic {name} is being restored: wait for the restore, or cancel it"
    );
    operate::configs::alter(cluster, Owner::Topic(name), &[], &[RESTORE_HOLD.to_owned()]).await?;
    let mut sentence = format!("no restore holds the retention of topic {name} any more");
    if remains(Holder::Group) || remains(Holder::Mirror) {
        sentence += "; other holds remain: see `drave topic holds`";
    }
    print_done(output, &sentence, json!({ "topic": name }))
}
