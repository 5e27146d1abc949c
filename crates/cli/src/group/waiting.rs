//! The waiting and failed records of a share group in `drave group describe`.

use drave_admin::inspect::groups::group_lag::{GroupLag, Line};
use drave_base::utc;

use crate::output::{count, print_line, table};

pub(super) fn print_failures(group: &GroupLag) -> anyhow::Result<()> {
    for (line, counts) in group.offsets.iter().filter_map(|it| Some((it, it.counts?))) {
        let at = format!("{}-{}", line.topic, line.partition);
        if let Ok(discarded @ 1..) = usize::try_from(counts.discarded) {
            let records = count(discarded, "record");
            let time = utc::text(counts.discarded_at_ms);
            print_line(&format!(
                "{at} has discarded {records} at the delivery limit, most recently at {time}"
            ))?;
        }
        if let Ok(pending @ 1..) = usize::try_from(counts.pending_dead_letters) {
            let letters = count(pending, "pending dead letter");
            print_line(&format!("{at} has {letters}"))?;
        }
    }
    (group.dead_letter_fault.iter()).try_for_each(|fault| print_line(fault))
}

pub(super) fn print(lines: &[Line]) -> anyhow::Result<()> {
    let rows: Vec<_> = lines.iter().filter_map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    print_line("\nWaiting records:")?;
    let header = [
        "TOPIC",
        "PARTITION",
        "BACKOFF",
        "KEY",
        "TIMESTAMP",
        "BLOCKING-KEY",
    ];
    print_line(&table(&header, rows).trim_fmt())?;
    for line in lines {
        if line.waiting.as_ref().is_some_and(|it| it.limit_reached) {
            print_line(&format!(
                "{}-{} has reached the limit of waiting records, so later records are delayed",
                line.topic, line.partition
            ))?;
        }
    }
    Ok(())
}

fn row(line: &Line) -> Option<Vec<String>> {
    let waiting = line.waiting.as_ref()?;
    let blocking = waiting.blocking_key.as_ref().map(|it| {
        let key = it.key.as_ref().map(|key| format!("\"{key}\""));
        let key = key.as_deref().unwrap_or("the key");
        format!("{key} at offset {} blocks {}", it.offset, it.records)
    });
    Some(vec![
        line.topic.clone(),
        line.partition.to_string(),
        waiting.backoff.to_string(),
        waiting.key.to_string(),
        waiting.timestamp.to_string(),
        blocking.unwrap_or_else(|| "-".to_owned()),
    ])
}
