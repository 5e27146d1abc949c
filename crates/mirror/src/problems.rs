//! The faults of a mirror, each with its remedy.

use std::collections::BTreeSet;
use std::fmt::Display;

use drave_api::mirror::{Problem, ProblemKind};
use drave_client::ClientError;
use drave_metadata::state::mirror_secrets;
use drave_metadata::state::mirrors::Stop;
use drave_metadata::state::names::summarize;
use drave_registry_client::ApiError;
use kafka_protocol::ResponseError;

const START_AGAIN: &str = "copy the partition again with `drave mirror resync`, or keep its records: raise its retention here and run `drave mirror promote --now`";
const NEW_CREDENTIALS: &str =
    "correct the client properties with `drave mirror update --mirror-config`";
const READ_ALL_SUBJECTS: &str =
    "in the source's schema registry, let the mirror's principal read all subjects and configs";
const OTHER_SOURCE: &str = "keep the copy with `drave mirror promote --now`, or follow the new \
                            cluster and its ACLs with `drave mirror update --source-id ID`";

fn new(kind: ProblemKind, message: impl Display, remedy: &str) -> Problem {
    Problem {
        kind,
        message: message.to_string(),
        remedy: remedy.to_owned(),
    }
}

/// Classifies a failed request to the source.
pub(crate) fn of(error: ClientError) -> Problem {
    use ResponseError::*;
    let needs = match error.code().and_then(ResponseError::try_from_code) {
        Some(TopicAuthorizationFailed) => "Read and DescribeConfigs on the topic",
        Some(GroupAuthorizationFailed) => "Describe on the group",
        Some(ClusterAuthorizationFailed) => "Describe on the cluster",
        Some(SaslAuthenticationFailed | UnsupportedSaslMechanism | IllegalSaslState) => {
            return authentication(error);
        }
        _ if matches!(error, ClientError::OtherCluster { .. }) => {
            return conflict(error, OTHER_SOURCE);
        }
        _ if error.tls_fault().is_some() => return authentication(error),
        _ => return unavailable(error),
    };
    let remedy = format!("in the source, grant the mirror's principal {needs}");
    new(ProblemKind::Authorization, error, &remedy)
}

/// Converts an error code of the source.
pub(crate) fn check(code: i16, about: impl FnOnce() -> String) -> Result<(), Problem> {
    drave_client::check(code, about, None).map_err(of)
}

pub(crate) fn authentication(message: impl Display) -> Problem {
    new(ProblemKind::Authentication, message, NEW_CREDENTIALS)
}

pub(crate) fn cleartext(receiver: &str, alternatives: &str) -> Problem {
    new(
        ProblemKind::Authentication,
        format!("the credentials would be sent to {receiver} unencrypted"),
        &mirror_secrets::remedy(alternatives),
    )
}

pub(crate) fn unavailable(message: impl Display) -> Problem {
    let remedy = "check that the source is healthy, that every broker reaches its advertised \
                  addresses, and that security.protocol matches its listener";
    new(ProblemKind::SourceUnavailable, message, remedy)
}

pub(crate) fn local(message: impl Display) -> Problem {
    new(
        ProblemKind::Local,
        message,
        "check this cluster with `drave doctor`",
    )
}

pub(crate) fn conflict(message: impl Display, remedy: &str) -> Problem {
    new(ProblemKind::Conflict, message, remedy)
}

pub(crate) fn source_deleted(end: i64) -> Problem {
    let message = format!("the source topic no longer exists, and the copy ends at offset {end}");
    let remedy = "delete the local topic, or keep its records: raise its retention here and run `drave mirror promote --now`";
    new(ProblemKind::SourceDeleted, message, remedy)
}

pub(crate) fn diverged(message: impl Display) -> Problem {
    new(ProblemKind::Diverged, message, START_AGAIN)
}

/// Returns the `Stop` to persist for a problem that later fetches might no longer detect.
pub(crate) fn to_stop(problem: &Problem) -> Option<Stop> {
    match problem.kind {
        ProblemKind::Diverged => Some(Stop::Diverged(problem.message.clone())),
        ProblemKind::RecordsDeleted => Some(Stop::RecordsDeleted(problem.message.clone())),
        _ => None,
    }
}

pub(crate) fn of_stop(stop: &Stop) -> Problem {
    match stop {
        Stop::Diverged(message) => diverged(message),
        Stop::RecordsDeleted(message) => new(ProblemKind::RecordsDeleted, message, START_AGAIN),
    }
}

/// `offsets` is the number of offsets that are not copied.
pub(crate) fn late_writes(topic: &str, index: i32, end: i64, offsets: i64) -> Problem {
    let message = format!(
        "{topic}-{index} was promoted at offset {end}, and only the source has the later writes \
         (offsets not copied: {offsets})"
    );
    let remedy = "move the source's remaining producers, and produce those records again here";
    new(ProblemKind::Diverged, message, remedy)
}

/// Reports a group whose offsets in promoted `topics` are not the source's.
pub(crate) fn late_commits(group: &str, topics: BTreeSet<String>) -> Problem {
    let (_, topics) = summarize(topics);
    let message = format!(
        "the offsets of group {group} in promoted topics ({topics}) differ from the source's, and \
         are not copied, because its output can be missing here"
    );
    let remedy = "stop the group and reset its offsets here to those in the source, or delete it \
                  in the source, or leave it out with `drave mirror update --groups`";
    new(ProblemKind::Diverged, message, remedy)
}

/// Reports the versions that the source's registry has gained since the last promotion.
pub(crate) fn late_schemas(versions: Vec<String>) -> Option<Problem> {
    let (count, names) = summarize(versions);
    let message = format!("only the source's registry has these schemas ({count}): {names}");
    let remedy = "set schema.registry.url of the migrated clients to this cluster, and copy the \
                  schemas that they need with `drave schema import`";
    (count > 0).then(|| new(ProblemKind::Diverged, message, remedy))
}

pub(crate) fn more_partitions(topic: &str) -> Problem {
    let remedy = "let the mirror add them, or after a promotion produce their records again here";
    new(
        ProblemKind::Diverged,
        format!("topic {topic} has more partitions in the source"),
        remedy,
    )
}

pub(crate) fn secret(fault: impl Display) -> Problem {
    let remedy = "check the file in mirror.secrets.dir on every broker";
    new(
        ProblemKind::Authentication,
        format!("cannot use the mirror's secret: {fault}"),
        remedy,
    )
}

/// Classifies a failed copy of the schemas, given which registry had an outage.
pub(crate) fn of_schemas(error: &anyhow::Error, in_source: bool, in_target: bool) -> Problem {
    let message = format!("cannot copy the schemas: {error:#}");
    let (kind, remedy) = match ApiError::of(error).map(|it| it.status.as_u16()) {
        _ if in_target => return local(message),
        _ if in_source => (
            ProblemKind::SourceUnavailable,
            "check that the source's schema registry is healthy, that every broker reaches it, \
             and that schema.registry.ssl.* matches its certificate",
        ),
        Some(401) => (ProblemKind::Authentication, NEW_CREDENTIALS),
        Some(403) => (ProblemKind::Authorization, READ_ALL_SUBJECTS),
        _ => (
            ProblemKind::Conflict,
            "check the schema registry's URL, resolve the conflict, or stop copying schemas with \
             `drave mirror update --no-schema-registry`",
        ),
    };
    new(kind, message, remedy)
}

pub(crate) fn hidden_subjects() -> Problem {
    new(
        ProblemKind::Authorization,
        "the source's schema registry hides subjects, so they are not copied",
        READ_ALL_SUBJECTS,
    )
}

pub(crate) fn schemas_finished() -> Problem {
    conflict(
        "the copying of schemas ended with a promotion, and the mirror has new topics since",
        "resume it with `drave mirror update --schema-registry`, or do without it with \
         `--no-schema-registry`",
    )
}

/// `missing` completes the sentence "the schema registry has ...".
pub(crate) fn missing_subject(topic: &str, missing: &str) -> Problem {
    conflict(
        format!(
            "topic {topic} validates schemas, but this cluster's schema registry has {missing}"
        ),
        "copy the schemas with `drave mirror update --schema-registry`, or turn the validation off \
         in the source",
    )
}

pub(crate) fn truncated(source_end: i64, end: i64) -> Problem {
    diverged(format!(
        "the source was truncated to offset {source_end}, and the copy ends at offset {end}"
    ))
}

pub(crate) fn records_deleted(end: i64, source_start: i64) -> Problem {
    let message = format!(
        "the source deleted offsets {end} to {} before they were mirrored",
        source_start - 1
    );
    new(ProblemKind::RecordsDeleted, message, START_AGAIN)
}

pub(crate) fn remote_tier(error: std::io::Error) -> Problem {
    new(
        ProblemKind::Local,
        error.to_string(),
        "run `drave remote check`",
    )
}

pub(crate) fn marker_removed(first_offset: i64) -> Problem {
    let message = format!(
        "the source compacted the transaction at offset {first_offset} before its outcome was mirrored"
    );
    new(ProblemKind::RecordsDeleted, message, START_AGAIN)
}

/// `offset` is that of the key's record in the copy.
pub(crate) fn tombstone_removed(offset: i64) -> Problem {
    let message = format!(
        "the source deleted the key of the record at offset {offset}, and removed its tombstone \
         before it was mirrored (delete.retention.ms)"
    );
    new(ProblemKind::RecordsDeleted, message, START_AGAIN)
}

pub(crate) fn comparing_keys() -> Problem {
    new(
        ProblemKind::Local,
        "the source has compacted records that were not copied, so the keys are being compared",
        "wait while the partition is read from the source once",
    )
}

pub(crate) fn invalid_batch(offset: i64, fault: impl Display) -> Problem {
    let remedy = "move the source partition's leadership to an intact replica, or delete the \
                  batch there with DeleteRecords and then run `drave mirror resync`";
    new(
        ProblemKind::InvalidBatch,
        format!("the source batch at offset {offset} {fault}"),
        remedy,
    )
}

/// Kafka before 3.9 can compact away the last batch of a partition. That looks the same as a source
/// that cannot read its records, so the mirror does not skip the offsets.
pub(crate) fn no_records(end: i64, source_end: i64) -> Problem {
    let message =
        format!("the source returns no records at offset {end}, below its end offset {source_end}");
    let remedy = "if compaction has removed them, produce one record to the source partition; \
                  for a tiered topic, check the source's remote storage";
    new(ProblemKind::SourceUnavailable, message, remedy)
}
