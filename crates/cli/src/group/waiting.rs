//! The waiting records of a share group in `drave group describe`.

use drave_admin::inspect::groups::group_lag::Line;

use crate::output::{print_line, table};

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
