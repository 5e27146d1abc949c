//! `--until`: where `drave consume` stops. The offsets are listed once, when the command starts, so
//! that it also stops on a topic whose producers are faster than the reader.

use std::collections::BTreeMap;

use drave_admin::inspect::times;
use drave_base::utc;
use drave_client::{ClientError, Cluster, last_stable_offsets};

use crate::output::print_message;
use crate::start_position::StartPosition;

pub(super) fn parse(text: &str) -> Result<StartPosition, String> {
    match text.parse::<StartPosition>() {
        Ok(StartPosition::End) => Ok(StartPosition::End),
        _ => times::time(text)
            .map(StartPosition::Time)
            .map_err(|it| format!("{it}, or end")),
    }
}

pub(super) fn warn_of_future(until: StartPosition) {
    if let StartPosition::Time(time) = until
        && time > utc::now_ms()
    {
        let time = utc::text(time);
        let warning = format!("{time} is in the future, but --until does not wait for new records");
        print_message("warning", &warning);
    }
}

/// Lowers `ends` to the last stable offsets. Warns of each such change, because committed records
/// may follow the first record of an open transaction.
pub(super) async fn exclude_open_transactions(
    cluster: &Cluster,
    topic: &str,
    ends: &mut BTreeMap<i32, i64>,
) -> Result<(), ClientError> {
    for (partition, stable) in last_stable_offsets(cluster, topic).await? {
        if let Some(end) = ends.get_mut(&partition)
            && stable < *end
        {
            *end = stable;
            let warning = format!(
                "{topic}-{partition} is not read from offset {stable} on, where an open \
                 transaction begins: see `drave txn list`"
            );
            print_message("warning", &warning);
        }
    }
    Ok(())
}
