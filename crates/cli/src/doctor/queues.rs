//! Finds share groups that have stopped at a limit, or that cannot keep their failed records.

use drave_admin::inspect::groups::share::Progress;
use drave_base::utc;

use super::Examination;
use crate::output::count;

/// Discarded records are reported for this long, because their count never returns to 0.
const RECENT_MS: i64 = 24 * 3_600_000;

pub(super) fn check(name: &str, progress: &Progress, found: &mut Examination) {
    let (check, counts) = (format!("group {name}"), || progress.counts.values());
    if let Some(fault) = &progress.dead_letter_fault {
        let advice = format!(
            "the failed records of group {name} have to wait, because {fault}: correct the topic, \
             or the configs in `drave group config {name}`"
        );
        found.note(&check, fault, Some(advice));
    }
    if progress.waiting.values().any(|it| it.is_limit_reached) {
        let advice = format!(
            "group {name} has stopped reading, even if later records are due: `drave group \
             describe {name}` shows what its records wait for"
        );
        found.note(&check, "at the limit of waiting records", Some(advice));
    }
    if counts().any(|it| it.discarded_at_ms > utc::now_ms() - RECENT_MS) {
        let discarded = count(counts().map(|it| it.discarded as usize).sum(), "record");
        let advice = "only a group with errors.deadletterqueue.topic.name keeps such records";
        found.warn(
            &check,
            format!("has discarded {discarded} at the delivery limit: {advice}"),
        );
    }
}
