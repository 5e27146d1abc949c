//! The definition of "ready", for planned and armed promotions, `promote --dry-run` and
//! `describe --wait`. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_api::mirror::FindingKind::{Blocked, Lag, Pending, Transaction, Warning};
use drave_api::mirror::{Finding, FindingKind, PartitionStatus, Problem, ProblemKind};
use drave_metadata::state::mirror_account::ComparedTopic;
use drave_metadata::state::mirrors::PartitionCopy;
use drave_metadata::state::names::summarize;

use crate::preview::Preview;

/// The default of Kafka's `transaction.max.timeout.ms`.
const TRANSACTION_AGE_MAX: Duration = Duration::from_secs(900);
/// A live transaction can have old timestamps, so its age is ignored until it has been observed
/// open for this long.
const OBSERVED_MIN: Duration = Duration::from_secs(10);
/// An initial copy that has restarted this many times is unlikely to finish.
const RESTARTS_MAX: u32 = 5;
/// Maximum number of findings per kind and topic in a report. Open transactions and the warnings
/// for the whole mirror are exempt.
const REPORTED_MAX: usize = 5;

/// The offsets of a source partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Bounds {
    pub start: i64,
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
    pub log_end: i64,
}

impl Bounds {
    /// The offsets that a write or the end of a transaction changes.
    pub(super) fn ends(&self) -> [i64; 3] {
        [self.stable, self.end, self.log_end]
    }
}

/// The controller's information about a partition.
pub(super) struct PartitionFacts<'a> {
    pub source: Result<Bounds, &'a Problem>,
    pub status: Option<&'a PartitionStatus>,
    pub copy: Option<&'a PartitionCopy>,
    /// Must be set if [`needs_preview`] returns `true`.
    pub preview: Option<Preview>,
    /// For how long the source's last stable offset has been held back at the same offset.
    pub open_for: Duration,
    /// Whether the previous pass found records above the same high watermark.
    pub is_stalled: bool,
    /// The offset at which each group resumes.
    pub positions: &'a [(String, i64)],
}

pub(super) fn needs_preview(source: Bounds, positions: &[(String, i64)]) -> bool {
    source.stable < source.end
        || positions
            .iter()
            .any(|it| it.1.max(source.start) < source.end)
}

/// Classifies a failure to copy a topic, its configs, group offsets or ACLs.
pub(super) fn of_problem(topic: Option<&str>, problem: &Problem) -> Finding {
    let kind = match problem.kind {
        ProblemKind::SourceUnavailable | ProblemKind::Local => Pending,
        _ => Blocked,
    };
    finding(kind, topic, problem.to_string())
}

pub(super) fn finding(
    kind: FindingKind,
    topic: Option<&str>,
    message: impl Into<String>,
) -> Finding {
    Finding {
        kind,
        topic: topic.map(str::to_owned),
        message: message.into(),
    }
}

/// Returns the finding that the source may hide groups, because the mirror lacks Describe.
pub(super) fn of_hidden_groups(has_pattern: bool) -> Finding {
    let message = "the mirror's principal lacks Describe on the source cluster, so groups can be \
                   missing: grant it, or select the groups with `drave mirror update --groups`";
    finding(if has_pattern { Warning } else { Blocked }, None, message)
}

/// Blocks a topic with an unknown count, unless an obstacle in `found` may have prevented a copy.
pub(super) fn of_counts(
    topic: &str,
    compared: &ComparedTopic,
    is_truncated: bool,
    found: &[Finding],
) -> Option<Finding> {
    let why = match summarize(compared.uncounted_groups().cloned()) {
        _ if is_truncated => "the mirror has too many group offsets".to_owned(),
        (0, _) => return None,
        (_, groups) => format!("groups have started here without copied offsets ({groups})"),
    };
    let message = format!(
        "the repeated or skipped records of {topic} are unknown, because {why}: check the groups' \
         output, and promote with --accept-unknown"
    );
    let mut others = found.iter().filter(|it| it.applies_to(|it| it == topic));
    let is_settled = !others.any(|it| matches!(it.kind, Blocked | Pending));
    is_settled.then(|| finding(Blocked, Some(topic), message))
}

pub(super) fn of_partition(topic: &str, index: i32, facts: &PartitionFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::from_iter(facts.copy.and_then(restarts));
    let problems = facts
        .source
        .err()
        .into_iter()
        .chain(facts.status.and_then(|it| it.problem.as_ref()));
    match (
        problems.max_by_key(|it| it.kind.stops()),
        facts.source,
        facts.status,
    ) {
        (Some(problem), ..) if problem.kind.stops() => {
            found.push((Blocked, format!("has stopped: {problem}")))
        }
        (Some(problem), ..) => found.push((Pending, format!("is not being copied: {problem}"))),
        (None, Ok(source), Some(status)) => {
            if (status.end_offset, status.source_end_offset) != (source.end, Some(source.end)) {
                // Group offsets are not copied until the leader has reached the source.
                let (copied, end) = (status.end_offset, source.end);
                found.push(match status.source_end_offset {
                    Some(_) => (Lag, format!("is copied up to offset {copied} of {end}")),
                    None => (Pending, "has not reached the source yet".to_owned()),
                });
            }
            found.extend(unreplicated(source, facts));
            found.extend(transaction(source, status, facts));
            found.extend(unread_records(source, facts));
        }
        _ => found.push((
            Pending,
            "has no leader: see `drave cluster health`".to_owned(),
        )),
    }
    found
        .into_iter()
        .map(|(kind, text)| finding(kind, Some(topic), format!("{topic}-{index} {text}")))
        .collect()
}

fn restarts(copy: &PartitionCopy) -> Option<(FindingKind, String)> {
    let text = format!(
        "has restarted its first copy (restarts: {}): {}",
        copy.restarts,
        copy.restart_reason.as_ref()?
    );
    Some(if copy.is_first && copy.restarts >= RESTARTS_MAX {
        (
            Blocked,
            format!(
                "{text}: raise the source's retention, its delete.retention.ms or the mirror's rate"
            ),
        )
    } else {
        (Warning, text)
    })
}

/// Reports records that the source may have acknowledged, but does not serve to consumers yet.
fn unreplicated(source: Bounds, facts: &PartitionFacts<'_>) -> Option<(FindingKind, String)> {
    let text = format!(
        "has {} offsets above its high watermark {} in the source: restore its in-sync replicas, \
         or lower its min.insync.replicas",
        source.log_end - source.end,
        source.end
    );
    (source.log_end > source.end).then_some((if facts.is_stalled { Pending } else { Lag }, text))
}

fn transaction(
    source: Bounds,
    status: &PartitionStatus,
    facts: &PartitionFacts<'_>,
) -> Option<(FindingKind, String)> {
    let copied = status.transactions.iter().map(|it| it.first_offset).min();
    let offset = (source.stable < source.end)
        .then_some(source.stable)
        .or(copied)?;
    let age_ms = facts
        .preview
        .and_then(|it| it.transaction_age_ms)
        .filter(|_| copied == Some(offset));
    let is_old = age_ms > Some(TRANSACTION_AGE_MAX.as_millis() as i64);
    let text = format!("has an open transaction at offset {offset}");
    let remedy = "abort it in the source with `kafka-transactions.sh abort`";
    Some(
        if facts.open_for
            >= if is_old {
                OBSERVED_MIN
            } else {
                TRANSACTION_AGE_MAX
            }
        {
            (
                Blocked,
                format!("{text}, which is over 15 minutes old and appears to hang: {remedy}"),
            )
        } else {
            (Transaction, format!("{text}: if it hangs, {remedy}"))
        },
    )
}

fn unread_records(source: Bounds, facts: &PartitionFacts<'_>) -> Option<(FindingKind, String)> {
    let Some(preview) = facts.preview else {
        let text = "was not checked for unread records: its leader is unavailable";
        return needs_preview(source, facts.positions).then(|| (Pending, text.to_owned()));
    };
    let retained_from = preview.retained_from.min(source.end);
    let behind =
        (facts.positions.iter()).filter(|(_, offset)| source.start.max(*offset) < retained_from);
    let first = behind.clone().map(|it| it.1).min()?.max(source.start);
    let (_, groups) = summarize(behind.map(|it| it.0.clone()));
    let remedy = if first < preview.log_start_offset {
        "the copy no longer has them: run `drave mirror resync` for this partition"
    } else {
        "retention would delete them after the promotion: let the groups catch up, or raise the \
         topic's retention in the source"
    };
    let text = format!(
        "has unread records of groups ({groups}) at offsets {first} to {}, and {remedy}",
        retained_from - 1
    );
    Some((Blocked, text))
}

/// Orders findings by kind, and drops repetitive ones.
pub(super) fn shorten(findings: &mut Vec<Finding>) {
    findings.sort();
    findings.dedup();
    let mut counts = BTreeMap::new();
    findings.retain(|it| {
        let count = counts.entry((it.kind, it.topic.clone())).or_insert(0);
        *count += 1;
        *count <= REPORTED_MAX
            || it.kind == Transaction
            || (it.kind == Warning && it.topic.is_none())
    });
}

/// The most serious obstacle to a promotion of the selected topics.
pub(super) fn obstacle(
    findings: &[Finding],
    is_selected: impl Fn(&str) -> bool,
) -> Option<&Finding> {
    findings
        .iter()
        .filter(|it| it.kind != Warning && it.applies_to(&is_selected))
        .min()
}

#[cfg(test)]
mod tests {
    use drave_api::mirror::OpenTransaction;

    use super::*;
    use crate::problems;

    const SOURCE: Bounds = Bounds {
        start: 10,
        stable: 100,
        end: 100,
        log_end: 100,
    };

    fn copied() -> PartitionStatus {
        PartitionStatus {
            end_offset: 100,
            source_end_offset: Some(100),
            ..PartitionStatus::default()
        }
    }

    fn ready(status: &PartitionStatus) -> PartitionFacts<'_> {
        PartitionFacts {
            source: Ok(SOURCE),
            status: Some(status),
            copy: None,
            preview: None,
            open_for: Duration::ZERO,
            is_stalled: false,
            positions: &[],
        }
    }

    fn kind(facts: &PartitionFacts<'_>) -> Option<FindingKind> {
        of_partition("orders", 0, facts)
            .iter()
            .map(|it| it.kind)
            .min()
    }

    #[test]
    fn only_a_complete_and_confirmed_copy_is_ready() {
        for (end_offset, source_end_offset, expected) in [
            (100, Some(100), None),
            (99, Some(100), Some(Lag)),
            (100, None, Some(Pending)),
        ] {
            let status = PartitionStatus {
                end_offset,
                source_end_offset,
                ..copied()
            };
            assert_eq!(kind(&ready(&status)), expected);
        }
        assert_eq!(
            kind(&PartitionFacts {
                status: None,
                ..ready(&copied())
            }),
            Some(Pending)
        );
    }

    #[test]
    fn records_above_the_high_watermark_are_lag_until_the_source_stalls() {
        for (log_end, is_stalled, expected) in [
            (100, true, None),
            (101, false, Some(Lag)),
            (101, true, Some(Pending)),
        ] {
            let status = copied();
            let facts = PartitionFacts {
                source: Ok(Bounds { log_end, ..SOURCE }),
                is_stalled,
                ..ready(&status)
            };
            assert_eq!(kind(&facts), expected);
        }
    }

    #[test]
    fn an_unavailable_source_does_not_hide_a_stopped_partition() {
        let down = problems::unavailable("down");
        let stopped = PartitionStatus {
            problem: Some(problems::diverged("truncated")),
            ..copied()
        };
        for (status, expected) in [(copied(), Pending), (stopped, Blocked)] {
            let facts = PartitionFacts {
                source: Err(&down),
                ..ready(&status)
            };
            assert_eq!(kind(&facts), Some(expected));
        }
    }

    #[test]
    fn promotion_is_blocked_if_retention_would_delete_unconsumed_records() {
        for (offset, retained_from, expected) in [
            (49, Some(50), Some(Blocked)),
            (50, Some(50), None),
            (0, Some(10), None),
            (0, Some(11), Some(Blocked)),
            (100, Some(101), None),
            (99, None, Some(Pending)),
            (100, None, None),
        ] {
            let preview = retained_from.map(|retained_from| Preview {
                retained_from,
                ..Preview::default()
            });
            let positions = &[("batch".to_owned(), offset)];
            assert_eq!(
                kind(&PartitionFacts {
                    preview,
                    positions,
                    ..ready(&copied())
                }),
                expected,
                "{offset}"
            );
        }
    }

    #[test]
    fn an_old_transaction_that_stays_open_is_reported_as_hanging() {
        let transactions = vec![OpenTransaction {
            producer_id: 7,
            first_offset: 40,
        }];
        let status = PartitionStatus {
            transactions,
            ..copied()
        };
        for (age_ms, seconds, expected) in [
            (0, 899, Transaction),
            (0, 900, Blocked),
            (900_001, 9, Transaction),
            (900_001, 10, Blocked),
        ] {
            let facts = PartitionFacts {
                source: Ok(Bounds {
                    stable: 40,
                    ..SOURCE
                }),
                preview: Some(Preview {
                    transaction_age_ms: Some(age_ms),
                    ..Preview::default()
                }),
                open_for: Duration::from_secs(seconds),
                ..ready(&status)
            };
            assert_eq!(kind(&facts), Some(expected));
        }
        assert_eq!(kind(&ready(&status)), Some(Transaction));
    }

    #[test]
    fn an_initial_copy_that_keeps_restarting_blocks_promotion() {
        for (restarts, is_first, expected) in
            [(4, true, Warning), (5, true, Blocked), (5, false, Warning)]
        {
            let copy = PartitionCopy {
                is_first,
                restarts,
                restart_reason: Some(String::new()),
                ..PartitionCopy::default()
            };
            assert_eq!(
                kind(&PartitionFacts {
                    copy: Some(&copy),
                    ..ready(&copied())
                }),
                Some(expected)
            );
        }
    }

    #[test]
    fn a_topic_problem_blocks_its_topic_and_a_group_error_blocks_all_topics() {
        let mut findings = vec![
            of_problem(Some("taken"), &problems::conflict("", "")),
            of_hidden_groups(true),
        ];
        assert!(obstacle(&findings, |it| it == "orders").is_none());
        assert_eq!(obstacle(&findings, |_| true).unwrap().kind, Blocked);
        let denied = kafka_protocol::ResponseError::GroupAuthorizationFailed.code();
        findings.push(of_problem(
            None,
            &problems::check(denied, String::new).unwrap_err(),
        ));
        assert_eq!(
            obstacle(&findings, |it| it == "orders").unwrap().kind,
            Blocked
        );
    }
}
