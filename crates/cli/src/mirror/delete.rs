//! `drave mirror delete`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use drave_admin::inspect::mirrors::following;
use drave_admin::operate;
use drave_metadata::mirror_api::Action;
use drave_metadata::state::mirrors::Phase;
use serde_json::json;

use super::session::{MirrorArgs, Session, confirm, listed, names};
use crate::output::print_done;
use crate::unsafe_change::UnsafeChange;
use crate::waiting;

/// Arguments of `drave mirror delete`.
#[derive(Args)]
pub struct DeleteArgs {
    /// Also delete this cluster's copies of the topics that are not promoted
    #[arg(long)]
    delete_topics: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

pub(super) async fn run(args: DeleteArgs) -> anyhow::Result<()> {
    let session = args.mirror.session();
    let (name, mut deleted) = (&session.name, Vec::new());
    if args.delete_topics {
        let topics = names(following(&session.describe().await?));
        if !args.yes && !topics.is_empty() {
            confirm(&format!("Delete {} from this cluster?", listed(&topics)))?;
        }
        // A running mirror would create the topics again.
        session.act(Action::Pause).await?;
        let outcome = delete_topics(&session).await;
        deleted = outcome.with_context(|| format!("mirror {name} was paused, but not deleted"))?;
    }
    session.act(Action::Delete).await?;
    let sentence = match deleted[..] {
        [] => format!("Deleted mirror {name}."),
        _ => format!("Deleted mirror {name} and {}.", listed(&deleted)),
    };
    print_done(
        session.output,
        &sentence,
        json!({ "name": name, "deleted_topics": deleted }),
    )
}

async fn delete_topics(session: &Session) -> anyhow::Result<Vec<String>> {
    // Metadata from before the pause could list a topic as mirrored that is promoted by now.
    let mirror = session.describe().await?;
    ensure!(
        mirror.paused,
        "the broker reports it as running: repeat the command"
    );
    if mirror.topics.iter().any(|it| it.phase == Phase::Promoting) {
        bail!(UnsafeChange(
            "a promotion is in progress: wait for its outcome".to_owned()
        ));
    }
    let topics = names(following(&mirror));
    for topic in &topics {
        let work = async { Ok(operate::topics::delete(&session.cluster, topic).await?) };
        waiting::with_timeout(&session.cluster, session.timeout, work).await?;
    }
    Ok(topics)
}
