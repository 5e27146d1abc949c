//! The arguments and requests that the commands for remote storage share.

use std::time::Duration;

use clap::Args;
use drave_admin::{inspect, operate};
use drave_api::Question;
use drave_api::remote::Action;
use drave_client::Cluster;

use crate::output::OutputArgs;
use crate::{Connect, unsafe_change, waiting};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of every command.
#[derive(Args)]
pub(super) struct RemoteArgs {
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    output: OutputArgs,
}

impl RemoteArgs {
    pub(super) fn session(&self) -> Session {
        Session {
            cluster: self.connect.cluster(),
            timeout: self.connect.timeout,
            output: self.output,
        }
    }
}

pub(super) struct Session {
    pub cluster: Cluster,
    /// Timeout for each request, not for the whole command.
    pub timeout: Duration,
    pub output: OutputArgs,
}

impl Session {
    /// Returns the address of the broker that has accepted the action.
    pub(super) async fn act(&self, action: Action) -> anyhow::Result<String> {
        let work = async {
            let outcome = operate::remote::act(&self.cluster, &action).await;
            outcome.map_err(unsafe_change::or_other)
        };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }

    /// Queries the broker at `address`, or any broker.
    pub(super) async fn query<Q: Question + Clone>(
        &self,
        address: Option<&str>,
        question: Q,
    ) -> anyhow::Result<Q::Answer> {
        let work = async { Ok(inspect::remote::query(&self.cluster, address, question).await?) };
        waiting::with_timeout(&self.cluster, self.timeout, work).await
    }
}
