//! `drave mirror resync`.

use anyhow::ensure;
use clap::Args;
use drave_admin::operate::cutover::operator::{Operator, Selector, listed};
use drave_api::mirror::Action;
use serde_json::json;

use super::session::{MirrorArgs, Selection};
use crate::confirm::confirm_topics;
use crate::output::{count, print_done, print_message};

/// Arguments of `drave mirror resync`.
#[derive(Args)]
pub struct ResyncArgs {
    #[command(flatten)]
    selection: Selection,
    /// These partitions of the selected topics, even if they have not stopped
    #[arg(
        long,
        value_name = "INDEXES",
        value_delimiter = ',',
        requires = "topics"
    )]
    partitions: Vec<i32>,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

pub(super) async fn run(args: ResyncArgs) -> anyhow::Result<()> {
    let (session, mut plan) = (args.mirror.session(), std::collections::BTreeMap::new());
    for topic in args.selection.of(&session.describe().await?)? {
        let mut partitions = args.partitions.clone();
        if partitions.is_empty() && topic.phase.follows_source() {
            partitions.extend(topic.stopped());
        }
        if !partitions.is_empty() {
            plan.insert(topic.name.clone(), partitions);
        }
    }
    ensure!(
        !plan.is_empty(),
        "no partition has stopped: select some with --topics and --partitions"
    );
    let total = count(plan.values().map(Vec::len).sum(), "partition");
    let topics: Vec<String> = plan.keys().cloned().collect();
    let what = format!("{total} of {}", listed(&topics));
    if !args.yes {
        let question = format!("Discard {what}? Records that the source no longer has are lost.");
        confirm_topics(&session.cluster, session.timeout, &topics, &question).await?;
    }
    for (done, (topic, partitions)) in plan.clone().into_iter().enumerate() {
        let outcome = session.act(Action::Resync { topic, partitions }).await;
        if outcome.is_err() && done > 0 {
            print_message(
                "note",
                &format!("the resync of {} has begun", listed(&topics[..done])),
            );
        }
        outcome?;
    }
    let sentence = format!(
        "Copying {what} again. If the source has diverged, reset the groups that have committed offsets for them in this cluster."
    );
    print_done(
        session.output,
        &sentence,
        json!({ "name": session.name, "resynced": plan }),
    )
}
