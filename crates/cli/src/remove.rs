//! `drave cluster remove`: decommissions a broker by draining and unregistering it.

use std::time::Duration;

use drave_admin::inspect::overview::{Overview, State, visible_overview};
use drave_admin::inspect::visibility::Hidden;
use drave_client::Cluster;
use drave_metadata::name_brokers;
use serde_json::json;
use tokio::time::sleep;

use super::members::{self, MemberArgs};
use super::output::{count, print_done, print_message};
use super::unsafe_change::UnsafeChange;
use super::{drain, waiting};

const POLL: Duration = Duration::from_millis(500);

/// Drains the broker, waits until the operator has stopped it, and unregisters it. Refuses to start
/// if the other brokers cannot take its replicas or would lack a quorum.
pub(crate) async fn remove(args: MemberArgs) -> anyhow::Result<()> {
    let broker = args.broker;
    let begun = args.connect.run(async |cluster| {
        let overview = visible_overview(cluster).await?;
        // The client need not be authorized to describe all topics: the brokers plan the drain, and
        // list all its reassignments.
        if overview.hidden == Some(Hidden::Cluster) {
            return Err(Hidden::Cluster.into());
        }
        check_majority(&overview, broker)?;
        drain::begin(cluster, broker).await?;
        Ok(overview.brokers)
    });
    // The bootstrap server may be the broker that the operator is about to stop.
    let mut others = begun.await?;
    others.retain(|it| it.id != broker && it.state == State::Up);
    let connect = (args.connect).preferring(others.iter().map(|it| it.address.as_str()));
    let cluster = connect.cluster();
    let moved = waiting::with_messages(&cluster, drain::follow(&cluster, broker)).await?;
    let voters = connect.run(async |cluster| members::voters(cluster).await);
    if voters.await?.contains(&broker) {
        connect
            .run(async |cluster| members::stop_voting(cluster, broker).await)
            .await?;
    }
    if is_up(&cluster, broker).await? {
        let replicas = count(moved, "replica");
        let next_step = format!(
            "broker {broker} is drained, {replicas} moved: stop its process to complete the removal"
        );
        print_message("next", &next_step);
        while is_up(&cluster, broker).await? {
            sleep(POLL).await;
        }
    }
    let forgotten = connect.run(async |cluster| members::forget(cluster, broker).await);
    forgotten.await?;
    let sentence = format!("broker {broker} was removed from the cluster");
    let done = json!({ "broker": broker, "moved": moved });
    print_done(args.output, &sentence, done)
}

/// Refuses to remove a voter if the remaining live voters would not be a majority.
fn check_majority(overview: &Overview, broker: i32) -> Result<(), UnsafeChange> {
    let is_it = |voter: &u32| i64::from(*voter) == i64::from(broker);
    let is_up = |voter: &u32| {
        let mut brokers = overview.brokers.iter();
        brokers.any(|it| i64::from(it.id) == i64::from(*voter) && it.state == State::Up)
    };
    let others = overview.voters.iter().copied().filter(|it| !is_it(it));
    let (up, down): (Vec<u32>, Vec<u32>) = others.partition(is_up);
    if !overview.voters.iter().any(is_it) || down.is_empty() || up.len() > down.len() {
        return Ok(());
    }
    Err(UnsafeChange(format!(
        "without broker {broker} only {} of {} voters would be up, which is not a majority: \
         start or remove {} first",
        up.len(),
        up.len() + down.len(),
        name_brokers(&down)
    )))
}

/// Whether the controller considers the broker alive.
async fn is_up(cluster: &Cluster, broker: i32) -> anyhow::Result<bool> {
    let overview = visible_overview(cluster).await?;
    let mut brokers = overview.brokers.iter();
    Ok(brokers.any(|it| it.id == broker && it.state != State::Down))
}
