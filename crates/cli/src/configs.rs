//! `drave cluster config`: shows and alters broker configs, including the defaults for topics.

use clap::Args;
use drave_admin::inspect::configs::{EffectiveConfig, Owner, changed};
use drave_admin::operate::configs::alter;
use drave_client::Cluster;
use serde_json::json;

use super::explained::client_error;
use super::output::{OutputArgs, print_done, print_list};
use super::{Connect, hints};

pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Parses `KEY=VALUE`, and converts a value such as `7d` or `4GB` to the plain number of the key.
pub(crate) fn config_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_value(text)?;
    let value = drave_base::units::plain(&key, &value);
    Ok((key, value))
}

/// Arguments of `drave cluster config`.
#[derive(Args)]
pub struct ConfigArgs {
    /// Show or alter the configs of this broker only [default: the cluster-wide configs]
    #[arg(long, value_name = "ID")]
    broker: Option<u32>,
    /// Set a config; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = config_value)]
    config: Vec<(String, String)>,
    /// Reset a config to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    delete_config: Vec<String>,
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

/// Shows the broker configs that differ from their defaults, or alters configs.
pub(crate) async fn run(args: ConfigArgs) -> anyhow::Result<()> {
    let owner = args.broker.map_or(Owner::Brokers, Owner::Broker);
    let connect = args.connect.clone();
    let run = async |cluster: &Cluster| {
        if args.config.is_empty() && args.delete_config.is_empty() {
            return print_configs(args.output, &changed(cluster, owner).await?);
        }
        alter(cluster, owner, &args.config, &args.delete_config)
            .await
            .inspect_err(|error| hints::print_config(client_error(error), owner, &args.config))?;
        hints::print_caveats(&args.config);
        let done = json!({ "broker": args.broker });
        print_done(
            args.output,
            &format!("changed the configs of {owner}"),
            done,
        )
    };
    connect.run(run).await
}

pub(crate) fn print_configs(output: OutputArgs, configs: &[EffectiveConfig]) -> anyhow::Result<()> {
    print_list(output, configs, &["CONFIG", "VALUE", "SOURCE"], |it| {
        vec![it.name.clone(), it.value.clone(), it.source.to_string()]
    })
}
