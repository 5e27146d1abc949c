//! `drave group config`: shows and alters the configs of a group.

use clap::Args;
use drave_admin::inspect::configs::{Owner, all};
use drave_admin::operate::configs::alter;
use drave_client::Cluster;
use serde_json::json;

use crate::Connect;
use crate::configs::{config_value, print_configs};
use crate::output::{OutputArgs, print_done};

/// Arguments of `drave group config`.
#[derive(Args)]
pub struct GroupConfigArgs {
    /// The group, which need not exist yet
    name: String,
    /// Set a config; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = config_value)]
    config: Vec<(String, String)>,
    /// Reset a config to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    delete_config: Vec<String>,
    #[command(flatten)]
    pub(super) connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(cluster: &Cluster, args: GroupConfigArgs) -> anyhow::Result<()> {
    let owner = Owner::Group(&args.name);
    if args.config.is_empty() && args.delete_config.is_empty() {
        return print_configs(args.output, &all(cluster, owner).await?);
    }
    alter(cluster, owner, &args.config, &args.delete_config).await?;
    let sentence = format!("changed the configs of {owner}");
    print_done(args.output, &sentence, json!({ "group": args.name }))
}
