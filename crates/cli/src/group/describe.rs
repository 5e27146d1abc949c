//! `drave group describe`: shows a group's lag, in records and in time, whether its members are
//! fetching, and its latest rebalances.

use std::time::Duration;

use drave_admin::inspect::groups::group_lag::{self, Line};
use drave_api::rebalances::Rebalance;
use drave_base::utc;
use drave_client::Cluster;

use crate::output::{Output, OutputArgs, count, print_json, print_line, table};

/// Time without a fetch before a warning. An active consumer fetches several times per second.
const SILENCE: Duration = Duration::from_secs(30);

pub(super) async fn run(cluster: &Cluster, name: &str, output: OutputArgs) -> anyhow::Result<()> {
    let reading = group_lag::of_group(cluster, name).await?;
    if output.output == Output::Json {
        return print_json(&reading);
    }
    let members = count(reading.members, "member");
    print_line(&format!("group {name}: {}, {members}", reading.state))?;
    if let Some(pause) = &reading.pause {
        print_line(&match (&pause.cannot_pause, &pause.draining) {
            (Some(_), _) => format!(
                "the group has consumer.paused, and admits no members until `drave group resume \
                 {name}`"
            ),
            (_, Some(reason)) => format!("the group is paused, but not drained: {reason}"),
            (None, None) => "the group is paused and drained".to_owned(),
        })?;
    }
    let header = [
        "TOPIC",
        "PARTITION",
        "COMMITTED",
        "END",
        "LAG",
        "LAG S",
        "OWNER",
        "FETCHED",
    ];
    print_line(&table(&header, reading.offsets.iter().map(row)).trim_fmt())?;
    for sentence in reading.offsets.iter().filter_map(expiry_of) {
        print_line(&sentence)?;
    }
    let mut silent = reading.offsets.iter().filter_map(silence_of);
    silent.try_for_each(|sentence| print_line(&sentence))?;
    super::waiting::print_failures(&reading)?;
    super::waiting::print(&reading.offsets)?;
    let Some(rebalances) = reading.rebalances.filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    print_line("\nlatest rebalances:")?;
    let header = ["TIME", "EPOCH", "REASON", "MEMBER", "CLIENT REASON"];
    print_line(&table(&header, rebalances.into_iter().map(rebalance_row)).trim_fmt())
}

fn rebalance_row(rebalance: Rebalance) -> Vec<String> {
    let name = rebalance
        .instance_id
        .or(rebalance.client_id)
        .or(rebalance.member_id);
    let member = name.zip(rebalance.host);
    vec![
        utc::text(rebalance.at_ms),
        rebalance.epoch.to_string(),
        rebalance.reason,
        member.map_or("-".to_owned(), |(name, host)| format!("{name} {host}")),
        rebalance.client_reason.unwrap_or_else(|| "-".to_owned()),
    ]
}

fn row(line: &Line) -> Vec<String> {
    let number = |number: Option<i64>| number.map_or("-".to_owned(), |it| it.to_string());
    let seconds = |seconds: Option<f64>| seconds.map_or("-".to_owned(), |it| format!("{it:.1}"));
    let owner = line.owner.as_ref().map_or("-".to_owned(), |owner| {
        format!("{} {}", owner.client_id, owner.host)
    });
    let fetched = match line.fetched_seconds_ago {
        Some(ago) => format!("{ago:.1} s ago"),
        None if line.owner.is_some() && line.is_watched => "not yet".to_owned(),
        None => "-".to_owned(),
    };
    vec![
        line.topic.clone(),
        line.partition.to_string(),
        number(line.committed),
        number(line.end),
        number(line.lag),
        seconds(line.lag_seconds),
        owner,
        fetched,
    ]
}

/// Returns a warning if the group has lost records of the partition.
fn expiry_of(line: &Line) -> Option<String> {
    let expired = usize::try_from(line.expired?).ok().filter(|it| *it > 0)?;
    let (records, topic, partition) = (count(expired, "record"), &line.topic, line.partition);
    let doubt = if expired == 1 {
        "; it may be a transaction marker"
    } else {
        ""
    };
    Some(format!(
        "{records} of {topic}-{partition} expired unread{doubt}"
    ))
}

/// Returns a warning if the partition's owner is known not to be fetching.
fn silence_of(line: &Line) -> Option<String> {
    let owner = line.owner.as_ref().filter(|_| line.is_watched)?;
    let (topic, partition) = (&line.topic, line.partition);
    let since = match line.fetched_seconds_ago {
        Some(ago) if ago < SILENCE.as_secs_f64() => return None,
        Some(ago) => format!("for {ago:.0} s"),
        None => "since the last leader election".to_owned(),
    };
    let (client, host) = (&owner.client_id, &owner.host);
    Some(format!(
        "{client} at {host} owns {topic}-{partition} and has not fetched from it {since}"
    ))
}

#[cfg(test)]
mod tests {
    use drave_admin::inspect::groups::Member;

    use super::*;

    #[test]
    fn a_partition_owner_that_does_not_fetch_is_reported() {
        let owner = Member {
            id: "c-1".into(),
            instance_id: None,
            client_id: "c".into(),
            host: "10.0.0.1".into(),
            partitions: Vec::new(),
        };
        let silence = |owner: Option<&Member>, fetched_seconds_ago, is_watched| {
            let line = Line {
                topic: "orders".into(),
                partition: 3,
                committed: None,
                end: Some(5),
                lag: None,
                leader: None,
                lag_seconds: None,
                unread: None,
                expired: None,
                owner: owner.cloned(),
                fetched_seconds_ago,
                is_watched,
                waiting: None,
                counts: None,
            };
            silence_of(&line)
        };
        let owns = "c at 10.0.0.1 owns orders-3 and has not fetched from it";
        let late = silence(Some(&owner), Some(45.2), true);
        assert_eq!(late, Some(format!("{owns} for 45 s")));
        let never = silence(Some(&owner), None, true);
        assert_eq!(
            never,
            Some(format!("{owns} since the last leader election"))
        );
        assert_eq!(silence(Some(&owner), Some(0.4), true), None);
        assert_eq!(silence(Some(&owner), None, false), None, "not reported");
        assert_eq!(silence(None, None, true), None);
    }
}
