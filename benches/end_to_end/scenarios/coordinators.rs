//! Scenarios that involve a coordinator: transactions and share groups.

use super::Run;
use crate::load;

/// Names of the transaction loads, with their numbers of producers.
const TRANSACTIONS: [(&str, usize); 3] = [
    ("10 in a transaction, 1 producer", 1),
    ("10 in a transaction, 10 producers", 10),
    ("10 in a transaction, 100 producers", 100),
];
/// Names of the loads of share groups, with their numbers of members.
const SHARE_GROUPS: [(&str, usize); 3] = [
    ("shared by 1 member", 1),
    ("shared by 6 members", 6),
    ("shared by 24 members", 24),
];
/// Records that a share group reads.
const SHARED_RECORDS: u64 = 200_000;

pub(super) async fn transactions(run: &Run<'_>) -> anyhow::Result<()> {
    for (name, producers) in TRANSACTIONS {
        let load = run.load(name, 3, 100);
        load.create_topic(run.servers).await?;
        let figures = load::transactions(&load, run.servers, producers).await?;
        run.record(name, figures);
        load.delete_topic(run.servers).await?;
    }
    Ok(())
}

pub(super) async fn share_groups(run: &Run<'_>) -> anyhow::Result<()> {
    for (name, members) in SHARE_GROUPS {
        let load = run.load(name, 6, 1024);
        load.create_topic(run.servers).await?;
        let figures = load::shared(&load, run.servers, members, SHARED_RECORDS).await?;
        run.record(name, figures);
        load.delete_topic(run.servers).await?;
    }
    Ok(())
}
