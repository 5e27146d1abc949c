//! `drave mirror delete`.

use anyhow::bail;
use clap::Args;
use drave_admin::inspect::mirrors::{following, late_writes};
use drave_admin::operate::cutover::operator::{Operator, listed, names, poll};
use drave_admin::operate::cutover::readiness;
use drave_api::mirror::{Action, Description, FindingKind};
use drave_metadata::state::mirrors::Phase;
use serde_json::json;
use tokio::time::Instant;

use super::describe;
use super::session::{MirrorArgs, Selection};
use crate::confirm::confirm_topics;
use crate::output::{count, print_done, print_message};
use crate::unsafe_change::UnsafeChange;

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
    let action = if args.delete_topics {
        deleted = names(following(&mirror));
        if !args.yes && !deleted.is_empty() {
            let question = format!("Delete {} from this cluster?", listed(&deleted));
            confirm_topics(&session.cluster, session.timeout, &deleted, &question).await?;
        }
        Action::DeleteWithTopics {
            topics: deleted.clone(),
        }
    } else {
        Action::Delete
    };
    session.act(action).await?;
    let mut sentence = match deleted[..] {
        [] => format!("Deleted mirror {name}."),
        _ => format!("Deleted mirror {name} and {}.", listed(&deleted)),
    };
    if mirror.owned_acls > 0 {
        sentence += &format!(
            " Of its {}, only those that promoted topics can need remain: see `drave acl list`.",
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
    let rows = mirror.account.rows().iter();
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
