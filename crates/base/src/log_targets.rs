//! Maps module paths of earlier releases to the current paths, so that old log filters still work.

/// The former and the current path of every moved module that logs.
#[rustfmt::skip]
const MOVED: &[(&str, &str)] = &[
    ("drave::audit", "drave_broker::audit_writer"),
    ("drave::audit::writer", "drave_broker::audit_writer"),
    ("drave::console", "drave_console"),
    ("drave::dead_letters", "drave_broker::dead_letters"),
    ("drave::dead_letters::letters", "drave_broker::dead_letters::records"),
    ("drave::disk", "drave_partition::replica::disk"),
    ("drave::groups", "drave_groups"),
    ("drave::groups::coordinator::lead", "drave_groups::coordinator::leadership"),
    ("drave::groups::opening", "drave_groups::replica_lifecycle"),
    ("drave::handlers", "drave_broker::handlers"),
    ("drave::handlers::api_versions", "drave_broker::handlers::admin::api_versions"),
    ("drave::handlers::authentication", "drave_broker::handlers::security::authentication"),
    ("drave::handlers::delegation_tokens", "drave_broker::handlers::security::delegation_tokens"),
    ("drave::handlers::group_admin", "drave_broker::handlers::groups::group_admin"),
    ("drave::handlers::offset_lookup", "drave_broker::handlers::records::offset_lookup"),
    ("drave::handlers::producer_ids", "drave_broker::handlers::transactions::producer_ids"),
    ("drave::handlers::reassignments", "drave_broker::handlers::admin::reassignments"),
    ("drave::handlers::record_reads", "drave_broker::handlers::records::record_reads"),
    ("drave::handlers::scram_credentials", "drave_broker::handlers::security::scram_credentials"),
    ("drave::http", "drave_http::http_server"),
    ("drave::log_levels", "drave_base::log_levels"),
    ("drave::metadata", "drave_metadata"),
    ("drave::metadata::broker::turn", "drave_metadata::broker::membership_run"),
    ("drave::metadata::controller::voters_choice", "drave_metadata::controller::voter_selection"),
    ("drave::partition", "drave_partition"),
    ("drave::partition::compaction", "drave_partition::background::compaction"),
    ("drave::partition::min_insync", "drave_partition::replica::min_insync"),
    ("drave::partition::producer_bounds", "drave_partition::background::producer_bounds"),
    ("drave::partition::purge", "drave_partition::background::purge"),
    ("drave::partition::retention", "drave_partition::background::retention"),
    ("drave::peer_calls", "drave_metadata::peer_calls"),
    ("drave::security", "drave_auth"),
    ("drave::server", "drave_kafka_server"),
    ("drave::transactions", "drave_broker::transactions"),
    ("drave::transactions::upkeep", "drave_broker::transactions::maintenance"),
    ("drave_broker::dead_letters::letters", "drave_broker::dead_letters::records"),
    ("drave_broker::http_server", "drave_http::http_server"),
    ("drave_broker::transactions::upkeep", "drave_broker::transactions::maintenance"),
    ("drave_broker::unreadable", "drave_broker::unreadable_tables"),
    ("drave_groups::coordinator::lead", "drave_groups::coordinator::leadership"),
    ("drave_groups::opening", "drave_groups::replica_lifecycle"),
    ("drave_metadata::broker::turn", "drave_metadata::broker::membership_run"),
    ("drave_metadata::controller::voters_choice", "drave_metadata::controller::voter_selection"),
    ("drave_partition::compaction", "drave_partition::background::compaction"),
    ("drave_partition::disk", "drave_partition::replica::disk"),
    ("drave_partition::min_insync", "drave_partition::replica::min_insync"),
    ("drave_partition::producer_bounds", "drave_partition::background::producer_bounds"),
    ("drave_partition::purge", "drave_partition::background::purge"),
    ("drave_partition::retention", "drave_partition::background::retention"),
    ("drave_raft::node::hand_over", "drave_raft::node::leadership_transfer"),
    ("drave_raft::node::nudge", "drave_raft::node::lagging_followers"),
    ("drave_raft::replica::tenure", "drave_raft::replica::leader_term"),
    ("drave_raft::replication::past_requests", "drave_raft::replication::history_requests"),
    ("drave_storage::background::upkeep", "drave_storage::background::housekeeping"),
    ("drave_storage::blob_garbage", "drave_storage::legacy::blob_garbage"),
    ("drave_storage::gather", "drave_storage::background::collector"),
    ("drave_storage::housekeeper", "drave_storage::background::housekeeping"),
    ("drave_storage::reclaim", "drave_storage::background::reclaim"),
    ("drave_storage::recovery", "drave_storage::engine::recovery"),
    ("drave_storage::run_table", "drave_storage::index::run_table"),
    ("drave_storage::unusable_directory", "drave_storage::directory::unusable_directory"),
];

/// Returns `filter` with each former module path replaced by the current one.
pub(crate) fn with_current_paths(filter: &str) -> String {
    let directives = filter.split(',').map(|directive| {
        let moved = MOVED.iter().filter_map(|(former, current)| {
            let rest = directive.trim_start().strip_prefix(former)?;
            let is_whole = rest.is_empty() || rest.starts_with([':', '=', '[', ' ']);
            is_whole.then_some((current, rest))
        });
        let longest = moved.min_by_key(|(_, rest)| rest.len());
        longest.map_or_else(
            || directive.to_owned(),
            |(current, rest)| format!("{current}{rest}"),
        )
    });
    directives.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_module_paths_in_a_filter_are_translated() {
        for (filter, expected) in [
            (
                "info, drave::partition::purge=debug",
                "info,drave_partition::background::purge=debug",
            ),
            (
                "drave_partition::compaction::task=debug",
                "drave_partition::background::compaction::task=debug",
            ),
            ("drave::partition::manager", "drave_partition::manager"),
            ("drave::server", "drave_kafka_server"),
            (
                "drave::handlers::group_admin=off",
                "drave_broker::handlers::groups::group_admin=off",
            ),
            ("drave::disk_reports=debug", "drave::disk_reports=debug"),
            (
                "drave=warn,[request{a=1,b=2}]=debug",
                "drave=warn,[request{a=1,b=2}]=debug",
            ),
        ] {
            assert_eq!(with_current_paths(filter), expected);
        }
    }
}
