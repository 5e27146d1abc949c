//! Consumer group members that copy records to another topic, and commit their offsets in the same
//! transaction. Each committed record of the ledger must be copied exactly once.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use tokio::time::sleep;
use tracing::info;

use super::client::Client;
use super::cluster::{COPIES, Cluster, LEDGER};
use super::consumer::fetch;
use super::group_history::Commit;
use super::members::{LEAVING, Member};
use super::producer::Outgoing;
use super::trace::now_ms;
use super::transactional_producer::{Ended, Transactor, is_fencing_error};

pub(crate) const COPIERS: &str = "copiers";
/// The range of transaction timeouts.
const OPEN_MS: (u64, u64) = (1_500, 5_000);

/// The records that a transaction copies, and the member's next offsets.
#[derive(Default)]
struct Copied {
    records: Vec<Outgoing>,
    offsets: Vec<(i32, i64)>,
}

/// Copies records while clients write. `driver` is the client number, `id` its transactional id.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize, id: &'static str) {
    let mut member = Member::new(&cluster, COPIERS);
    let mut client = Client::new(&cluster);
    while cluster.is_writing() {
        let ended = match copy(&mut member, &mut client, driver, id).await {
            Err(error) if is_fencing_error(error) => Ok(()),
            ended => ended,
        };
        if !member.rest(ended).await {
            return;
        }
    }
}

/// Copies records for one generation of the group.
async fn copy(
    member: &mut Member,
    client: &mut Client,
    driver: usize,
    id: &'static str,
) -> Result<(), ResponseError> {
    let cluster = member.client.cluster.clone();
    // This aborts the member's open transaction, which would block its offset fetches.
    let mut transactor = Transactor::start(client, id, OPEN_MS).await?;
    let mut offsets = member.join().await?;
    while cluster.is_writing() && !cluster.fails(LEAVING) {
        sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
        let begun_ms = now_ms();
        member.heartbeat().await?;
        let copied = read(member, &offsets).await?;
        if !copied.offsets.is_empty() && !transact(member, &mut transactor, &copied).await? {
            return Ok(());
        }
        for (partition, offset) in copied.offsets {
            let known = offsets.iter_mut().find(|(known, _)| *known == partition);
            known.expect("a record of the ledger").1 = offset;
        }
        cluster.oracle().progressed(driver, begun_ms);
    }
    Ok(())
}

async fn read(member: &mut Member, offsets: &[(i32, i64)]) -> Result<Copied, ResponseError> {
    let mut copied = Copied::default();
    for (partition, offset) in offsets {
        let fetched = fetch(&mut member.client, (LEDGER, *partition), *offset).await?;
        if fetched.next_offset > *offset {
            copied.offsets.push((*partition, fetched.next_offset));
        }
        copied
            .records
            .extend(fetched.records.into_iter().map(|read| Outgoing {
                id: read.id,
                key: read.key,
                value: Some(Vec::new()),
            }));
    }
    Ok(copied)
}

/// Writes and commits. Returns `false` if the member has abandoned or aborted the transaction.
async fn transact(
    member: &mut Member,
    transactor: &mut Transactor<'_>,
    copied: &Copied,
) -> Result<bool, ResponseError> {
    let cluster = member.client.cluster.clone();
    if !copied.records.is_empty() {
        transactor.send(COPIES, &copied.records).await?;
    }
    member.maybe_pause().await;
    let generation = member.generation;
    let begin = |(partition, offset): &(i32, i64)| {
        member.record(|group| group.begin_commit(generation, *partition, *offset))
    };
    let commits: Vec<Commit> = copied.offsets.iter().map(begin).collect();
    let offsets = member.offsets(copied.offsets.clone());
    let accepted = transactor.commit_offsets(offsets).await;
    if accepted.is_ok() {
        member.maybe_pause().await;
    }
    let is_left_alone = cluster.fails(20);
    let is_committed = accepted.is_ok() && !cluster.fails(12);
    let ended = if is_left_alone {
        None
    } else {
        Some(transactor.end(is_committed).await)
    };
    info!(target: "simulation", ?commits, ?accepted, is_committed, ?ended, "copied");
    let is_acknowledged = matches!(ended, Some(Ended { error: None, .. })) && is_committed;
    // A transaction without a commit request is never committed.
    let is_certain = !is_committed || is_left_alone || ended.is_some_and(|it| it.error.is_none());
    for commit in commits {
        member.hold(member.record(|group| group.end_commit(commit, is_acknowledged, is_certain)));
    }
    accepted?;
    match ended.and_then(|ended| ended.error) {
        Some(error) => Err(error),
        None => Ok(is_acknowledged),
    }
}
