//! `drave schema delete`.

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use drave_registry_client::{Client, Deletion, optional};
use serde_json::json;

use super::read::visibility;
use super::{Common, with_hint};
use crate::confirm::confirm;
use crate::output::{commas, print_done};

/// Arguments of `drave schema delete`.
#[derive(Args)]
pub struct DeleteArgs {
    /// The subject
    subject: String,
    /// Delete only this version
    #[arg(long, value_name = "N", value_parser = value_parser!(i32).range(1..))]
    subject_version: Option<i32>,
    /// Also remove the schemas that no other version has: records with their ids can then no longer
    /// be decoded [default: a soft deletion, after which ids still work]
    #[arg(long)]
    permanent: bool,
    /// Show the versions without deleting them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

pub(super) async fn run(args: DeleteArgs) -> anyhow::Result<()> {
    let (client, subject) = (args.common.client().await?, args.subject.as_str());
    client.check_not_alias(subject).await?;
    let versions = selected(&client, &args).await;
    let versions = with_hint(&client, subject, versions).await?;
    let plural = if versions.len() == 1 { "" } else { "s" };
    let what = format!("version{plural} {} of {subject}", commas(&versions));
    let (question, verb) = if args.permanent {
        ("Permanently delete", "permanently delete")
    } else {
        ("Soft-delete", "soft-delete")
    };
    let mut done = json!({ "subject": subject, "versions": versions, "permanent": args.permanent });
    if args.dry_run {
        done["dry_run"] = json!(true);
        return print_done(args.common.output, &format!("would {verb} {what}"), done);
    }
    if !args.yes {
        confirm(&format!("{question} {what}?"))?;
        ensure!(
            selected(&client, &args).await? == versions,
            "subject {subject} changed while the command ran: nothing was deleted"
        );
    }
    let version = args.subject_version;
    let soft = client.delete(subject, version, Deletion::Soft).await;
    if args.permanent {
        // The versions may be soft-deleted already.
        optional(soft)?;
        let removed = client.delete(subject, version, Deletion::Permanent).await;
        removed
            .with_context(|| format!("soft-deleted {what}, but the permanent deletion failed"))?;
    } else {
        soft?;
    }
    print_done(args.common.output, &format!("{verb}d {what}"), done)
}

/// The versions that the command deletes. Fails if there are none.
async fn selected(client: &Client, args: &DeleteArgs) -> anyhow::Result<Vec<i32>> {
    let deleted = visibility(args.permanent);
    match args.subject_version {
        Some(number) => {
            client.version(&args.subject, Some(number), deleted).await?;
            Ok(vec![number])
        }
        None => client.versions(&args.subject, deleted).await,
    }
}
