//! Checks that the schemas of the topics to promote are available in this cluster.

use std::collections::BTreeSet;

use drave_api::mirror::{FindingKind, Problem, TopicStatus};
use drave_metadata::state::topic_configs::{SubjectStrategy, TopicSettings};

use super::report::Report;
use super::{Control, readiness};
use crate::problems;

impl Control<'_> {
    /// Reports the outcome of the latest copy of the source's registry.
    pub(super) fn report_schemas(&self, report: &mut Report) {
        let (link, image) = (self.link, self.link.broker.metadata.image());
        let mirror = image.mirrors.by_name.get(&link.name);
        let Some(source) = mirror.and_then(|it| it.schemas.as_ref()) else {
            return;
        };
        let latest = link.progress.schemas.latest();
        if source.is_finished {
            let mut topics = image.mirrors.topics_of(&link.name);
            if topics.any(|(_, it)| it.phase.follows_source()) {
                report.fail(None, problems::schemas_finished());
            }
            match latest.missing {
                Some(Ok(versions)) => report.problems.extend(problems::late_schemas(versions)),
                Some(Err(Problem { message, .. })) => {
                    let message = format!("new schemas of the source are not detected: {message}");
                    report.add(FindingKind::Warning, None, message);
                }
                None => {}
            }
        } else if let Some(problem) = latest.problem {
            report.fail(None, problem);
        } else if latest.synced_at.is_none() {
            report.add(FindingKind::Pending, None, "the schemas are not copied yet");
        }
        for warning in latest.warnings {
            report.add(FindingKind::Warning, None, format!("schemas: {warning}"));
        }
    }

    /// Reports the missing subjects of topics with schema validation. If the mirror copies a
    /// registry, first copies the schemas again when `is_closing` is set or a subject is missing.
    /// The status of `topics` was collected before this call.
    pub(super) async fn confirm_schemas(
        &self,
        topics: &[TopicStatus],
        is_closing: bool,
        report: &mut Report,
    ) -> Result<(), Problem> {
        // A mirror-wide finding, such as a failed or incomplete schema copy, already blocks every
        // promotion.
        if readiness::obstacle(&report.findings, |_| false).is_some() {
            return Ok(());
        }
        let (name, broker) = (&self.link.name, &self.link.broker);
        let mirror = broker.mirror(name).map_err(problems::local)?;
        let mut missing = self.missing_subjects(topics).await?;
        if mirror.copied_registry().is_some() && (is_closing || !missing.is_empty()) {
            broker.copy_schemas(name, &mirror).await?;
            missing = self.missing_subjects(topics).await?;
        }
        for (topic, what) in missing {
            report.fail(Some(topic), problems::missing_subject(topic, &what));
        }
        Ok(())
    }

    /// Returns each topic that lacks a subject, with a description of the subject.
    async fn missing_subjects<'a>(
        &self,
        topics: &'a [TopicStatus],
    ) -> Result<Vec<(&'a str, String)>, Problem> {
        let (link, broker) = (self.link, &self.link.broker);
        let (image, mut validated) = (broker.metadata.image(), Vec::new());
        for status in topics {
            let Some(topic) = image.topics.get(&status.name) else {
                continue;
            };
            let settings = TopicSettings::of(topic, &image, &broker.config);
            let name = status.name.as_str();
            validated.extend(settings.key_schemas.map(|it| (name, "key", it)));
            validated.extend(settings.value_schemas.map(|it| (name, "value", it)));
        }
        if validated.is_empty() {
            return Ok(Vec::new());
        }
        let subjects = broker.subjects(&link.name, &link.mirror).await;
        let subjects = subjects
            .map_err(|error| problems::local(format!("cannot list the subjects: {error:#}")))?;
        let missing = validated.into_iter().filter_map(|(topic, side, strategy)| {
            Some((topic, missing_subject(&subjects, topic, side, strategy)?))
        });
        Ok(missing.collect())
    }
}

/// Returns a description of the missing subject that the topic needs to validate keys or values.
/// For the record-name strategies, any subject that matches the naming pattern suffices.
fn missing_subject(
    subjects: &BTreeSet<String>,
    topic: &str,
    side: &str,
    strategy: SubjectStrategy,
) -> Option<String> {
    match strategy {
        SubjectStrategy::Topic => {
            let name = format!("{topic}-{side}");
            (!subjects.contains(&name)).then(|| format!("no subject {name}"))
        }
        SubjectStrategy::TopicAndRecord => {
            let prefix = format!("{topic}-");
            let next = subjects.range(prefix.clone()..).next();
            next.is_none_or(|it| !it.starts_with(&prefix))
                .then(|| format!("no subject that begins with {prefix}"))
        }
        SubjectStrategy::Record => subjects.is_empty().then(|| "no subjects".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use drave_metadata::state::topic_configs::SubjectStrategy::{Record, Topic, TopicAndRecord};

    use super::*;

    #[test]
    fn each_subject_name_strategy_needs_a_subject_of_its_own_form() {
        for (subjects, strategy, is_missing) in [
            ("orders-key orders-value", Topic, false),
            ("orders-key orders-values", Topic, true),
            ("order orders-a.Order zoo", TopicAndRecord, false),
            ("order orders2-a.Order", TopicAndRecord, true),
            ("a.Order", Record, false),
            ("", Record, true),
        ] {
            let subjects: BTreeSet<String> =
                subjects.split_whitespace().map(String::from).collect();
            let missing = missing_subject(&subjects, "orders", "value", strategy);
            assert_eq!(missing.is_some(), is_missing, "{subjects:?}");
        }
    }
}
