//! Transactions over several partitions and the offsets of a group. Two clients may share a
//! transactional id, and each fences the other when it restarts.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use tokio::time::sleep;
use tracing::info;

use super::client::Client;
use super::cluster::{Cluster, LEDGER, PLACES};
use super::history::{TransactionNumber, TransactionOutcome};
use super::pipeline::{Pipeline, Planned};
use super::trace::now_ms;
use super::transactional_producer::{Offsets, Transactor, is_fencing_error};

/// The range of transaction timeouts.
pub(crate) const OPEN_MS: (u64, u64) = (1_500, 8_000);
/// A fenced client restarts within this time.
const BACK_MS: u64 = 2_500;

/// Returns the group whose offsets are committed under this transactional id.
pub(crate) fn group_of(transactional_id: &str) -> String {
    format!("group of {transactional_id}")
}

/// Runs transactions while clients write. `driver` is the number of this client.
pub(crate) async fn run(cluster: Arc<Cluster>, driver: usize, id: &'static str) {
    let mut client = Client::new(&cluster);
    while cluster.is_writing() {
        let mut transactor = match Transactor::start(&mut client, id, OPEN_MS).await {
            Ok(transactor) => transactor,
            Err(error) => {
                let what = format!("transactional id {id} got no producer: {error}");
                cluster.oracle().violated(what);
                return;
            }
        };
        let mut pipeline = Pipeline::new(&cluster);
        while cluster.is_writing() {
            sleep(cluster.random_ms(0, cluster.shape.think_ms)).await;
            let begun_ms = now_ms();
            let ended = run_one(&mut transactor, &mut pipeline, id).await;
            info!(target: "simulation", driver, id, ?ended, "transaction");
            match ended {
                Ok(()) => cluster.oracle().progressed(driver, begun_ms),
                Err(Some(error)) if !is_fencing_error(error) => {
                    let what = format!("a transaction of {id} was refused: {error}");
                    cluster.oracle().violated(what);
                    return;
                }
                Err(_) => break,
            }
        }
        sleep(cluster.random_ms(0, BACK_MS)).await;
    }
}

/// Runs a transaction. The error is `None` if the client abandons it.
async fn run_one(
    transactor: &mut Transactor<'_>,
    pipeline: &mut Pipeline,
    id: &str,
) -> Result<(), Option<ResponseError>> {
    let cluster = transactor.client.cluster.clone();
    let number = cluster.oracle().history.begin();
    // Every transaction writes to the first partition, which therefore gives the commit order.
    let mut places = vec![PLACES[0]];
    places.extend(PLACES[1..].iter().filter(|_| cluster.random(0..3) > 0));
    transactor.add_partitions(&places).await?;
    let again: Vec<_> = (0..cluster.random(0..4))
        .map(|_| places[cluster.random(0..places.len() as u64) as usize])
        .collect();
    let pause_ms_max = [1, 1, cluster.shape.think_ms][cluster.random(0..3) as usize];
    let planned = |place| Planned::plain(place, cluster.random(0..pause_ms_max));
    let plan: Vec<_> = places.into_iter().chain(again).map(planned).collect();
    let within = Some((number, transactor.within()));
    pipeline
        .write(&mut transactor.producer, &plan, within)
        .await?;
    if cluster.random(0..3) > 0 {
        // The transaction commits its own number as the group's offset.
        let group = group_of(id);
        let offsets = Offsets::of(&group, (LEDGER, 0), number as i64);
        transactor.commit_offsets(offsets).await?;
        cluster.oracle().history.transaction(number).group = Some(group);
    }
    match cluster.random(0..20) {
        0 | 1 => Err(None),
        2..5 => end(transactor, number, false).await,
        _ => end(transactor, number, true).await,
    }
}

async fn end(
    transactor: &mut Transactor<'_>,
    number: TransactionNumber,
    committed: bool,
) -> Result<(), Option<ResponseError>> {
    let cluster = transactor.client.cluster.clone();
    let set = |fate| cluster.oracle().history.transaction(number).fate = fate;
    if committed {
        set(TransactionOutcome::Unknown);
    }
    let ended = transactor.end(committed).await;
    info!(target: "simulation", number, committed, error = ?ended.error, "end");
    match (committed, ended.error) {
        (true, None) => set(TransactionOutcome::Committed),
        (true, Some(_)) if !ended.is_repeated => set(TransactionOutcome::Aborted),
        _ => {}
    }
    ended.error.map_or(Ok(()), |error| Err(Some(error)))
}
