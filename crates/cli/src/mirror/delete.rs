//! `drave mirror delete`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use drave_admin::inspect::mirrors::{following, late_writes};
use drave_admin::operate;
use drave_admin::operate::cutover::operator::{Operator, listed, names, poll};
use drave_admin::operate::cutover::readiness;
use drave_metadata::mirror_api::{Action, Description, FindingKind};
use drave_metadata::state::feature_level::MIRROR_COPIES;
use drave_metadata::state::mirrors::Phase;
use serde_json::json;
use tokio::time::Instant;

use super::describe;
use super::session::{MirrorArgs, Selection, Session};
use crate::confirm::confirm_topics;
use crate::output::{count, print_done, print_message};
use crate::unsafe_change::UnsafeChange;
use crate::waiting;

/// Arguments of `drave mirror delete`.
#[derive(Args)]
pub struct DeleteArgs {
    /// Also delete this cluster's copies of the topics that are not promoted
    #[arg(long)]
    delete_topics: bool,
    /// Delete the mirror and its account even if promoted topics lack or may lack records
    #[arg(long)]
    accept_unknown: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    mirror: MirrorArgs,
}

pub(super) async fn run(args: DeleteArgs) -> anyhow::Result<()> {
    let session = args.mirror.session();
    let (name, mut deleted) = (&session.name, Vec::new());
    let started = Instant::now();
    let described = poll(&session, |mirror| {
        let is_final = args.accept_unknown || mirror.paused || !has_promoted(mirror);
        let is_checked = readiness::is_checked_after(mirror, started);
        Ok(is_final || is_checked || started.elapsed() >= session.timeout)
    });
    let mirror = described.await?;
    let (is_upgraded, mut action) = (mirror.feature_level >= MIRROR_COPIES.0, Action::Delete);
    if has_promoted(&mirror) {
        late_writes(&mirror).for_each(|it| print_message("warning", &it.to_string()));
        let warnings = readiness::messages(&mirror, &Selection::default(), FindingKind::Warning);
        warnings.iter().for_each(|it| print_message("warning", it));
        describe::print_account(session.output, &mirror)?;
        if let Some(reason) = possible_loss(&mirror, started).filter(|_| !args.accept_unknown) {
            bail!(UnsafeChange(format!(
                "mirror {name} was not deleted, because {reason}. Its account would be \
                 discarded: recover what you need, and repeat the command with --accept-unknown"
            )));
        }
    }
    if args.delete_topics {
        deleted = names(following(&mirror));
        if !args.yes && !deleted.is_empty() {
            let question = format!("Delete {} from this cluster?", listed(&deleted));
            confirm_topics(&session.cluster, session.timeout, &deleted, &question).await?;
        }
        if is_upgraded {
            action = Action::DeleteWithTopics {
                topics: deleted.clone(),
            };
        } else {
            // A running mirror would create the topics again.
            session.act(Action::Pause).await?;
            let outcome = delete_topics(&session).await;
            deleted =
                outcome.with_context(|| format!("mirror {name} was paused, but not deleted"))?;
        }
    }
    session.act(action).await?;
    let mut sentence = match deleted[..] {
        [] => format!("Deleted mirror {name}."),
        _ => format!("Deleted mirror {name} and {}.", listed(&deleted)),
    };
    if mirror.owned_acls > 0 {
        let fate = if is_upgraded {
            "only those that promoted topics can need"
        } else {
            "all"
        };
        sentence += &format!(
            " Of its {}, {fate} remain: see `drave acl list`.",
            count(mirror.owned_acls, "ACL")
        );
    }
    print_done(
        session.output,
        &sentence,
        json!({ "name": name, "deleted_topics": deleted, "account": mirror.account }),
    )
}

fn has_promoted(mirror: &Description) -> bool {
    mirror.topics.iter().any(|it| it.phase == Phase::Promoted)
}

/// Explains why the promoted topics may lack data of the source. Repeated records are no loss.
fn possible_loss(mirror: &Description, started: Instant) -> Option<String> {
    let unpromoted = names(following(mirror));
    let rows = mirror.account.iter().flat_map(|it| it.rows());
    let mut rows = rows.filter(|it| it.topic.as_ref().is_none_or(|it| !unpromoted.contains(it)));
    if let Some(row) = rows.find(|it| it.lost > 0 || it.unknown) {
        return Some(format!(
            "records are lost or their number is unknown: {row}"
        ));
    }
    if let Some(problem) = late_writes(mirror).next() {
        return Some(problem.message.clone());
    }
    let is_checked = readiness::is_checked_after(mirror, started);
    (!is_checked).then(|| "the source has not been checked for later writes".to_owned())
}

/// Deletes the mirrored topics below feature level 11, which lacks conditional deletion.
async fn delete_topics(session: &Session) -> anyhow::Result<Vec<String>> {
    // Describe the mirror again, because a topic may have been promoted just before the pause.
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
        if !following(&session.describe().await?).any(|it| it.name == *topic) {
            bail!(UnsafeChange(format!(
                "topic {topic} was promoted or deleted meanwhile"
            )));
        }
        let work = async { Ok(operate::topics::delete(&session.cluster, topic).await?) };
        waiting::with_timeout(&session.cluster, session.timeout, work).await?;
    }
    Ok(topics)
}
