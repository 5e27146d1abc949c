//! A transaction times out while its coordinator expires thousands of transactional ids.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use drave_config::Config;
use futures_util::future::try_join_all;
use kafka_protocol::messages::ListTransactionsRequest;

use super::lab::{Lab, NODES};
use crate::client::Client;
use crate::producer::{Outgoing, Producer};
use crate::trace::now_ms;
use crate::transactional_producer::Transactor;

const TOPIC: &str = "orders";
/// The coordinator deletes about 3,500 of these ids, 64 per round trip, which takes 16 s.
const IDS: usize = 4_000;
const CLIENTS: usize = 50;
const ROUND_TRIP_MS: u64 = 300;
/// The transaction begins before the expiry at 600 s, and times out 7 s into the expiry.
const BEGIN_MS: u64 = 590_000;
const TIMEOUT_MS: u64 = 17_000;
/// An abort needs a check interval of 500 ms and a few round trips.
const ABORT_MS_MAX: u64 = 4_000;

fn configure(config: &mut Config) {
    config.coordinator_groups = 1;
    config.transactional_id_expiration_ms = 60_000;
    // The coordinator keeps unused ids in 1/16 of this memory.
    config.transaction_coordinator_state_max_bytes = 2 << 20;
}

pub(super) fn abort_during_expiry(lab: &mut Lab) -> Result<()> {
    lab.cluster.configure.get_or_init(|| configure);
    lab.create(TOPIC, &[&NODES], &[])?;
    let clients = (0..CLIENTS).map(|first| register_ids(client(lab), first));
    let registrations = try_join_all(Vec::from_iter(clients));
    lab.complete("the transactional ids", registrations)??;
    lab.run_for(BEGIN_MS - now_ms())?;
    let begun = begin_transaction(client(lab));
    lab.complete("the transaction", begun)??;
    lab.set_round_trip_ms(ROUND_TRIP_MS);
    lab.run_for(TIMEOUT_MS - 1_000)?;
    ensure!(!has_ended(lab), "the transaction ended before its timeout");
    let before = count_ids(lab)?;
    ensure!(before < IDS, "the expiry has not begun");
    lab.wait_for("the abort", 1_000 + ABORT_MS_MAX, |lab| has_ended(lab))?;
    let at_abort = count_ids(lab)?;
    lab.run_for(3 * ROUND_TRIP_MS)?;
    ensure!(
        count_ids(lab)? < at_abort,
        "the expiry ended before the abort"
    );
    Ok(())
}

fn client(lab: &Lab) -> Client {
    let mut client = Client::new(&lab.cluster);
    client.request_timeout = Some(Duration::from_secs(5));
    client
}

async fn register_ids(mut client: Client, first: usize) -> Result<()> {
    let timeout = Duration::from_millis(TIMEOUT_MS);
    for number in (first..IDS).step_by(CLIENTS) {
        let id = format!("idle{number}");
        Producer::init(&mut client, Some((id.as_str(), timeout))).await?;
    }
    Ok(())
}

async fn begin_transaction(mut client: Client) -> Result<()> {
    let mut transactor = Transactor::start(&mut client, "open", (TIMEOUT_MS, TIMEOUT_MS)).await?;
    let records = [Outgoing::keyed_by_id(0, None)];
    transactor.send((TOPIC, 0), &records).await?;
    Ok(())
}

/// Whether the last stable offset has passed the transaction's record.
fn has_ended(lab: &Lab) -> bool {
    let replica = (lab.cluster.broker(0)).and_then(|it| it.replica(TOPIC, 0).ok());
    replica.is_some_and(|it| it.last_stable_offset > 0)
}

fn count_ids(lab: &mut Lab) -> Result<usize> {
    let mut count = 0;
    for node in NODES {
        let [response] = lab.call(node, 0, ListTransactionsRequest::default())?;
        let response = response.context("no response")?;
        ensure!(response.error_code == 0, "{response:?}");
        count += response.transaction_states.len();
    }
    Ok(count)
}
