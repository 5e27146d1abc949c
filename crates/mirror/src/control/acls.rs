//! Copies the source's ACLs on mirrored topics, on groups and on transactional ids.
//!
//! ACLs on the cluster are not copied, so an administrator of the source does not become an
//! administrator of this cluster.

use std::collections::{BTreeMap, BTreeSet};

use drave_api::mirror::{FindingKind, Problem};
use drave_config::AuthorizerMode;
use drave_config::authorization::mode_of;
use drave_metadata::limits::ACLS_MAX;
use drave_metadata::state::acls::{ANY, Acl, Operation, PatternType, Permission, ResourceType};
use drave_metadata::state::command::Refusal;
use drave_metadata::state::image::Image;
use drave_metadata::state::mirror_changes::MirrorChange;
use drave_metadata::state::names::summarize;
use drave_primitives::CollectTree;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};

use super::Control;
use super::report::Report;
use crate::{Mirroring, problems};

/// Kafka's number for "any" in the fields of a filter.
const ANY_VALUE: i8 = 1;

impl Mirroring {
    /// Refuses a change that could delete the last ACL under `authorizer=auto`, which would open
    /// the cluster. Another mirror can delete its ACLs at the same time, so they do not count.
    pub(crate) fn check_acls_remain(
        &self,
        image: &Image,
        name: &str,
        change: &MirrorChange,
    ) -> Result<(), Refusal> {
        let mirrors = &image.mirrors.by_name;
        let has_acls = mirrors.get(name).is_some_and(|it| !it.acls.is_empty());
        let keeps_acls = matches!(change, MirrorChange::SetAcls(acls) if !acls.is_empty());
        if !has_acls || keeps_acls || mode_of(&self.config) != AuthorizerMode::Auto {
            return Ok(());
        }
        let is_mirrored = |acl: Acl| mirrors.values().any(|it| it.acls.contains(&acl));
        if image.acls.iter().all(is_mirrored) {
            let message = "all ACLs of this cluster belong to mirrors, and with authorizer=auto a \
                           cluster without ACLs would allow everything: set authorizer=on on every \
                           broker first";
            return Err(Refusal::new(ResponseError::PolicyViolation, message));
        }
        Ok(())
    }
}

impl Control<'_> {
    /// Copies ACLs until all topics are promoted, so that emptying the source afterwards revokes no
    /// permissions in this cluster. Reports the ACLs that are not copied.
    pub(super) async fn copy_acls(&self, report: &mut Report) -> Result<(), Problem> {
        let (broker, name) = (&self.link.broker, &self.link.name);
        let image = broker.metadata.image();
        if !self.link.mirror.settings.acls {
            return self.check_uncopied_acls(&image, report).await;
        }
        let is_mirrored = (image.mirrors.topics_of(name)).any(|(_, it)| it.phase.follows_source());
        if broker.authorizer.mode() == AuthorizerMode::Off {
            // Unless `authorizer` is off explicitly, the first stored ACL would lock clients out.
            let is_explicit = broker.config.authorizer == Some(AuthorizerMode::Off);
            let fate = if is_explicit { "enforced" } else { "copied" };
            let message =
                format!("this cluster has no authorizer, so ACLs are not {fate}: set `authorizer`");
            report.add(FindingKind::Warning, None, message);
            if !is_explicit {
                return Ok(());
            }
        }
        let all = self.read_acls().await??.ok_or_else(|| {
            problems::conflict(
                "the source has no authorizer",
                "turn off the copying of ACLs with `drave mirror update`",
            )
        })?;
        let topics: BTreeSet<&str> = image
            .mirrors
            .topics_of(name)
            .map(|it| &**it.0)
            .collect_tree();
        let mirror = broker.mirror(name).map_err(problems::local)?;
        // Operators revoke the source's ACLs on a promoted topic to fence its old clients.
        let is_frozen = |acl: &Acl| {
            let topic = image.mirrors.topics.get(&acl.name);
            let is_literal =
                (acl.resource_type, acl.pattern) == (ResourceType::Topic, PatternType::Literal);
            !is_mirrored || (is_literal && topic.is_some_and(|it| !it.phase.follows_source()))
        };
        let selected = all.into_iter().filter(|acl| self.is_copied(acl, &topics));
        let (ignored, followed): (BTreeSet<Acl>, BTreeSet<Acl>) = selected.partition(is_frozen);
        let frozen = BTreeSet::from_iter(mirror.acls.iter().filter(|acl| is_frozen(acl)).cloned());
        let changed = ignored.symmetric_difference(&frozen);
        let changed = changed.filter(|it| !mirror.state.revoked_acls.contains(it));
        if let (1.., names) = summarize(BTreeSet::from_iter(changed.map(|it| it.name.clone())))
            && !topics.is_empty()
        {
            let message = format!(
                "ACLs have changed in the source since the promotion, and are not copied: {names}"
            );
            report.add(FindingKind::Warning, None, message);
        }
        if !is_mirrored {
            return Ok(());
        }
        let (revoked, mut wanted): (BTreeSet<Acl>, BTreeSet<Acl>) = (followed.into_iter())
            .chain(frozen)
            .partition(|it| mirror.state.revoked_acls.contains(it));
        if !revoked.is_empty() {
            let message = format!(
                "ACLs of the source that an operator has deleted here are not copied: {}",
                revoked.len()
            );
            report.add(FindingKind::Warning, None, message);
        }
        if !mirror.acls.is_subset(&wanted)
            && let (1.., names) = summarize(self.stopped_topics(&image).await?)
        {
            let message = format!(
                "ACLs that the source no longer has are kept until the stopped topics are resynced \
                 or deleted: {names}"
            );
            report.add(FindingKind::Warning, None, message);
            wanted.extend(mirror.acls.iter().cloned());
        }
        let existing: BTreeSet<Acl> = broker.metadata.image().acls.iter().collect_tree();
        if existing.union(&wanted).count() > ACLS_MAX {
            return Err(problems::conflict(
                format!("the source's ACLs exceed the limit of {ACLS_MAX}"),
                "delete unused ACLs",
            ));
        }
        if wanted == mirror.acls && wanted.is_subset(&existing) {
            return Ok(());
        }
        self.link
            .change(MirrorChange::SetAcls(wanted))
            .await
            .map_err(problems::local)
    }

    /// Returns the topics that have stopped or are about to, unless a topic id proves that the
    /// source has its data. They are the only sign that the source has restarted empty with the
    /// same cluster id, so they must be read after its ACLs.
    async fn stopped_topics(&self, image: &Image) -> Result<Vec<String>, Problem> {
        let layout = self.layout().await?;
        let mut stopped = Vec::new();
        for (name, topic) in image.mirrors.topics_of(&self.link.name) {
            let follows = topic.phase.follows_source() && image.topics.contains_key(name);
            let exists = layout.original(name, topic.source_id).is_some();
            if follows && exists && !topic.source_id.is_nil() {
                return Ok(Vec::new());
            }
            stopped.extend((follows && (topic.is_stopped() || !exists)).then(|| name.clone()));
        }
        Ok(stopped)
    }

    /// Without `--acls`, names the topics that have ACLs only in the source. That blocks their
    /// promotion if this cluster enforces ACLs and grants nothing on them.
    async fn check_uncopied_acls(&self, image: &Image, report: &mut Report) -> Result<(), Problem> {
        let theirs = match self.read_acls().await? {
            // Some authorizers cannot list ACLs at all.
            Err(problem) => {
                let message = format!("the source's ACLs are not checked: {problem}");
                report.add(FindingKind::Warning, None, message);
                return Ok(());
            }
            Ok(theirs) => theirs.unwrap_or_default(),
        };
        let topics = image.mirrors.topics_of(&self.link.name);
        let (theirs, ours) = (TopicAcls::new(theirs), TopicAcls::new(image.acls.iter()));
        let uncopied = (topics.map(|it| it.0.as_str())).filter(|it| ours.lacks(&theirs, it));
        let is_enforced = self.link.broker.authorizer.mode() == AuthorizerMode::On;
        // The clusters can use different principals, so any local grant lifts the block.
        let (blocked, others): (Vec<_>, Vec<_>) = uncopied.partition(|it| {
            is_enforced && image.mirrors.topics[*it].phase.follows_source() && !ours.grants(it)
        });
        for topic in blocked {
            let message = format!(
                "topic {topic} has ACLs only in the source: copy them with `drave mirror update \
                 --acls`, or create its ACLs here"
            );
            report.add(FindingKind::Blocked, Some(topic), message);
        }
        if let (1.., names) = summarize(others.into_iter().map(str::to_owned)) {
            let message = format!("topics have ACLs only in the source: {names}");
            report.add(FindingKind::Warning, None, message);
        }
        Ok(())
    }

    /// Returns `None` if the source has no authorizer. The inner error is the source's error code,
    /// and the outer one means that the source has not responded.
    async fn read_acls(&self) -> Result<Result<Option<Vec<Acl>>, Problem>, Problem> {
        let broker = self.source.any().await.map_err(problems::of)?;
        if broker.version::<DescribeAclsRequest>().is_err() {
            return Ok(Ok(None));
        }
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY_VALUE)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY_VALUE)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY_VALUE)
            .with_permission_type(ANY_VALUE);
        let response = self.source.call(&request).await.map_err(problems::of)?;
        if response.error_code == ResponseError::SecurityDisabled.code() {
            return Ok(Ok(None));
        }
        let checked = problems::check(response.error_code, || "ACLs of the source".to_owned());
        let all = (response.resources.iter())
            .flat_map(|on| on.acls.iter().filter_map(move |it| acl(on, it)));
        Ok(checked.map(|()| Some(all.collect())))
    }

    /// Whether to copy an ACL. Every DENY ACL is copied, because a copied prefix or wildcard ACL
    /// would otherwise grant more access here than in the source.
    fn is_copied(&self, acl: &Acl, topics: &BTreeSet<&str>) -> bool {
        let (name, is_prefix) = (&*acl.name, acl.pattern == PatternType::Prefixed);
        let is_general = acl.permission == Permission::Deny || name == ANY;
        match acl.resource_type {
            ResourceType::Topic => is_general || acl.matches_any(topics),
            ResourceType::Group => is_general || is_prefix || self.groups.matches(name),
            ResourceType::TransactionalId => true,
            _ => false,
        }
    }
}

/// The permissions and principals of the ACLs on topics, by pattern type and name.
struct TopicAcls(BTreeMap<(PatternType, String), BTreeSet<(Permission, String)>>);

impl TopicAcls {
    fn new(acls: impl IntoIterator<Item = Acl>) -> TopicAcls {
        let mut patterns = BTreeMap::<_, BTreeSet<_>>::new();
        for acl in acls {
            if acl.resource_type == ResourceType::Topic {
                let entries = patterns.entry((acl.pattern, acl.name)).or_default();
                entries.insert((acl.permission, acl.principal));
            }
        }
        TopicAcls(patterns)
    }

    fn on(&self, topic: &str) -> BTreeSet<&(Permission, String)> {
        if self.0.is_empty() {
            return BTreeSet::new();
        }
        let prefixes = (1..=topic.len()).filter_map(|end| topic.get(..end));
        let literals = [ANY, topic].map(|it| (PatternType::Literal, it));
        (prefixes
            .map(|it| (PatternType::Prefixed, it))
            .chain(literals))
        .filter_map(|(pattern, name)| self.0.get(&(pattern, name.to_owned())))
        .flatten()
        .collect_tree()
    }

    /// Whether only `theirs` allows, or only `theirs` denies, a principal access to the topic.
    fn lacks(&self, theirs: &TopicAcls, topic: &str) -> bool {
        !theirs.on(topic).is_subset(&self.on(topic))
    }

    fn grants(&self, topic: &str) -> bool {
        self.on(topic).iter().any(|it| it.0 == Permission::Allow)
    }
}

/// Returns `None` for a resource type or an operation that this cluster does not have.
fn acl(resource: &DescribeAclsResource, entry: &AclDescription) -> Option<Acl> {
    Some(Acl {
        resource_type: ResourceType::by_number(resource.resource_type)?,
        pattern: PatternType::by_number(resource.pattern_type)?,
        name: resource.resource_name.to_string(),
        principal: entry.principal.to_string(),
        host: entry.host.to_string(),
        operation: Operation::by_number(entry.operation)?,
        permission: Permission::by_number(entry.permission_type)?,
    })
}

#[cfg(test)]
mod tests {
    use super::PatternType::{Literal, Prefixed};
    use super::Permission::{Allow, Deny};
    use super::*;

    #[test]
    fn only_an_acl_with_the_same_principal_and_permission_replaces_one_of_the_source() {
        let acls = |permission, principal: &str, pattern, name: &str| {
            TopicAcls::new([Acl {
                resource_type: ResourceType::Topic,
                pattern,
                name: name.to_owned(),
                principal: principal.to_owned(),
                host: ANY.to_owned(),
                operation: Operation::Read,
                permission,
            }])
        };
        let theirs = acls(Allow, "User:bob", Literal, "orders");
        for (ours, lacks, grants) in [
            (acls(Allow, "User:bob", Prefixed, "ord"), false, true),
            (acls(Allow, "User:bob", Literal, ANY), false, true),
            (acls(Allow, "User:bob", Literal, "ord"), true, false),
            (acls(Allow, "User:eve", Literal, ANY), true, true),
            (acls(Deny, "User:bob", Literal, ANY), true, false),
        ] {
            let found = (ours.lacks(&theirs, "orders"), ours.grants("orders"));
            assert_eq!(found, (lacks, grants));
        }
    }
}
