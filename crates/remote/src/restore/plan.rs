//! Validates a request, and records the restore in the metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use drave_api::restore::{Backup, BackupTopic, Choice, Options};
use drave_config::authorization::mode_of;
use drave_config::{AuthorizerMode, Config};
use drave_metadata::audit_topic::AUDIT_TOPIC;
use drave_metadata::protected_topics::{Protected, check_creation};
use drave_metadata::schemas_topic::SCHEMAS_TOPIC;
use drave_metadata::state::account::{Account, Cause, Row};
use drave_metadata::state::image::Image;
use drave_metadata::state::names::{
    COORDINATOR_TOPICS, METADATA_TOPIC, kafka_uuid, summarize, topic_name_fault,
};
use drave_metadata::state::remote::{RemoteChange, Request, Restore, RestoredTopic, Source, Step};
use drave_partition::tiers::manifest::ChainKind;
use tokio::time::sleep;
use uuid::Uuid;

use super::source::{SILENCE_MS_MIN, locate, source_url, unknown_catalog};
use super::{
    adoption, current_image, history, lost_registry, preview, refused, schemas, select_state,
    unavailable, warnings,
};
use crate::Remote;
use crate::bucket::read_catalog;
use crate::catalog::{Catalog, PartitionBackup, Transactions};
use crate::error::RemoteError;
use crate::format::origin_of;

/// A plan is outdated if a catalog is published before it is committed.
const ATTEMPTS_MAX: usize = 16;
/// Maximum number of topics that the refusal of an ambiguous name lists.
const CANDIDATES_MAX: usize = 20;
/// A consistent point is old if it is more backup intervals older than the backup.
const POINT_AGE_INTERVALS_MAX: u64 = 3;

pub(super) async fn begin(
    remote: &Remote,
    mut request: Request,
    options: Options,
    choice: Choice,
) -> Result<(), RemoteError> {
    let url = source_url(remote, request.from.as_deref())?;
    request.from = Some(url.clone());
    if request.topic.is_none()
        && (request.topic_id.is_some() || request.new_name.is_some() || request.until_ms.is_some())
    {
        return Err(refused("--topic-id, --as and --until need --topic"));
    }
    if request.adopt && (request.topic.is_some() || url != source_url(remote, None)?) {
        return Err(refused(
            "--adopt needs a restore of the whole cluster from its own remote.log.storage.url",
        ));
    }
    let is_for_cluster = choice.consistent || choice.before_adoption || choice.catalog.is_some();
    if (is_for_cluster && request.topic.is_some())
        || (choice.consistent && options.latest)
        || (choice.before_adoption && request.adopt)
    {
        return Err(refused(
            "--consistent excludes --latest, --before-adoption excludes --adopt, and both exclude --topic",
        ));
    }
    let version = |it: &Image| (it.remote.catalog_id(), it.remote.restore_id());
    for _ in 0..ATTEMPTS_MAX {
        let image = current_image(remote).await?;
        let outcome = attempt(remote, &image, &request, options, choice, &url).await;
        if outcome.is_ok() || version(&*current_image(remote).await?) == version(&image) {
            return outcome;
        }
    }
    Err(unavailable(
        "the backup changes faster than it can be read: raise remote.backup.interval.ms",
    ))
}

async fn attempt(
    remote: &Remote,
    image: &Image,
    request: &Request,
    options: Options,
    choice: Choice,
    url: &str,
) -> Result<(), RemoteError> {
    let state = &image.remote;
    let is_repeated = |it: &Restore| {
        it.request == *request
            && state.losses.options.latest == options.latest
            && (!choice.before_adoption || adoption::is_from_earlier_owner(&it.source))
    };
    if let Some(active) = state.active_restore() {
        if !is_repeated(active) {
            return Err(refused(
                "another restore is in progress: wait for it, or run `drave remote restore --cancel`",
            ));
        } else if options.skip_missing {
            remote.change(RemoteChange::SkipMissing(active.id)).await?;
        }
        return Ok(());
    }
    if request.adopt
        && let Some(source) = &state.restored_from
        && image.topics.keys().any(|it| it != AUDIT_TOPIC)
    {
        let last = state
            .restore
            .as_ref()
            .filter(|it| it.request.topic.is_none());
        // A later restore of a topic replaces the recorded options.
        if last.is_some() || !state.owns(source) {
            check_same_choice(last.map(|_| state.losses.options), options, choice)?;
        }
        return adopt_later(remote, image, source).await;
    }
    if let Some(last) = &state.restore
        && is_repeated(last)
        && !image.restored_topics(last).is_empty()
        && !lost_registry::is_offline_again(remote, image, last)
    {
        return Ok(());
    }
    let (source, mut catalog) = locate(remote, image, url, choice).await?;
    if request.adopt && state.is_claimed && !source.is_own {
        return Err(refused(format!(
            "cannot adopt {url}: this cluster has already claimed a bucket"
        )));
    }
    if request.topic.is_none() {
        check_authorizer(&remote.bucket.settings(), &catalog)?;
        if !options.latest {
            check_point(&catalog, choice)?;
        }
    }
    if request.adopt && !source.is_own {
        history::check(remote, image, &catalog)?;
    }
    // The owner of a bucket deletes and repacks its objects, so records stay only in a bucket that
    // this cluster owns or adopts.
    let keeps_bucket = source.is_own || request.adopt;
    let mut restore = Restore {
        id: Uuid::new_v4(),
        step: match request.topic {
            Some(_) => Step::Topics,
            None if request.adopt && !source.is_own => Step::Waiting,
            None => Step::Security,
        },
        request: request.clone(),
        source,
        new_sources: BTreeMap::new(),
        may_attach: keeps_bucket && !request.download && request.until_ms.is_none(),
        topics: BTreeMap::new(),
        warnings: Vec::new(),
        objection: None,
    };
    catalog.sources.retain(|_, url| {
        let is_allowed = source_url(remote, Some(url)).is_ok();
        let warning = "records that were attached from another kind of store are unreadable";
        restore
            .warnings
            .extend((!is_allowed).then(|| warning.to_owned()));
        is_allowed
    });
    let account = count(remote, &restore, &catalog, options, choice).await?;
    if request.topic.as_ref().is_some_and(|it| it != SCHEMAS_TOPIC) {
        let lacking = schemas::check_topic(&catalog, state.owns(&restore.source));
        restore.warnings.extend(lacking);
    }
    if request.topic.is_none() && !restore.source.is_own {
        restore
            .warnings
            .extend(history::warning(remote, image, &catalog));
    }
    select_state(&mut catalog, request, options);
    add_sources(&mut restore, image, &catalog)?;
    let selected = match &request.topic {
        Some(name) => vec![select_topic(remote, &restore, &catalog, name)?],
        None => select_all(remote, &mut restore, image, &catalog),
    };
    add_topics(&mut restore, image, &catalog, selected);
    warnings::add(remote, &mut restore, &catalog);
    if restore.source.is_own && unknown_catalog(remote, url).await?.is_some() {
        let warning = "the bucket has a newer backup, which only another cluster can restore";
        restore.warnings.push(warning.to_owned());
    }
    lost_registry::prepare(remote, image, &restore).await?;
    let change =
        RemoteChange::BeginCountedRestore(state.restore_id(), restore.into(), options, account);
    remote.change(change).await
}

/// Returns the account with which a restore begins. Refuses unknown counts that no flag accepts.
async fn count(
    remote: &Remote,
    restore: &Restore,
    catalog: &Catalog,
    options: Options,
    choice: Choice,
) -> Result<Account, RemoteError> {
    let mut account = Account::default();
    let not_uploaded = |topic| Row::new(Some(topic), None, Cause::NotUploaded);
    if let Some(topic) = restore.request.topic.as_deref() {
        let topic = restore.request.new_name.as_deref().unwrap_or(topic);
        account.add(not_uploaded(topic).unknown(catalog.cluster.is_none()));
    } else if schemas::may_be_missing(catalog) && !options.skip_missing {
        return Err(refused(
            "the newest records may lack their schemas, because the upload of __schemas was \
             behind, or a mirror was still copying schemas: accept this with --skip-missing",
        ));
    } else {
        let source = (restore.source.url.clone(), choice.before_adoption);
        account = preview::account_of(remote, source, catalog, options.latest).await?;
        account.add(not_uploaded(SCHEMAS_TOPIC).unknown(schemas::may_be_missing(catalog)));
    }
    let unknown = account.rows().iter().filter(|it| it.unknown);
    let unknown = unknown.filter(|it| !choice.consistent || it.cause != Cause::NotUploaded);
    if let (1.., rows) = summarize(unknown.map(Row::to_string))
        && !(choice.accept_unknown || options.latest || options.skip_missing)
    {
        return Err(refused(format!(
            "cannot count the records that the restore would lose: {rows}; see \"Lost and repeated \
             records\" in docs/BACKUP.md, and accept this with --accept-unknown"
        )));
    }
    Ok(account)
}

fn check_point(catalog: &Catalog, choice: Choice) -> Result<(), RemoteError> {
    let has_earlier_point = catalog
        .restorable_topics()
        .flat_map(|it| &it.partitions)
        .any(|it| it.point.is_some());
    let needs_point = choice.consistent || catalog.lacks_point;
    if needs_point && catalog.transactions == Transactions::Unknown && !has_earlier_point {
        return Err(refused(
            "the backup has no consistent point: choose --latest to restore its newest \
             transactions, possibly in part",
        ));
    }
    let age_ms = catalog.taken_at_ms.abs_diff(catalog.point_at_ms());
    if !choice.consistent && age_ms > catalog.interval_ms.saturating_mul(POINT_AGE_INTERVALS_MAX) {
        return Err(refused(format!(
            "the consistent point is {} s older than the backup: choose --consistent to abort all \
             later transactions and rewind the groups, or --latest to restore them, possibly in part",
            age_ms.div_ceil(1_000)
        )));
    }
    Ok(())
}

/// An adoption cannot change the point of a completed restore, whose options are `used`.
fn check_same_choice(
    used: Option<Options>,
    options: Options,
    choice: Choice,
) -> Result<(), RemoteError> {
    let is_explicit = options.latest || choice.consistent;
    if !is_explicit || used.is_some_and(|it| it.latest == options.latest) {
        return Ok(());
    }
    let point = used.map_or("", |it| {
        if it.latest {
            " with --latest"
        } else {
            " without --latest"
        }
    });
    Err(refused(format!(
        "the cluster is already restored{point}: omit --consistent and --latest to adopt the bucket \
         with this data, or restore into an empty cluster"
    )))
}

/// Without authentication, restored ACLs would lock out every client, including the operator.
fn check_authorizer(config: &Config, catalog: &Catalog) -> Result<(), RemoteError> {
    let has_acls = catalog
        .cluster
        .as_ref()
        .is_some_and(|it| !it.acls.is_empty());
    if has_acls && mode_of(config) == AuthorizerMode::Auto {
        return Err(refused(
            "the backup has ACLs, but this cluster does not authenticate clients: configure \
             authentication, or set authorizer=off to restore the records without protection",
        ));
    }
    Ok(())
}

async fn adopt_later(remote: &Remote, image: &Image, source: &Source) -> Result<(), RemoteError> {
    if image.remote.owns(source) {
        return Ok(());
    }
    if image.remote.is_claimed {
        return Err(refused(
            "cannot adopt a bucket: this cluster has already claimed another one",
        ));
    }
    let wait = adoption::remaining_wait(remote, source);
    if wait > Duration::from_millis(2 * SILENCE_MS_MIN) {
        return Err(refused(format!(
            "the original cluster may still be running: repeat the command in {} s",
            wait.as_secs()
        )));
    }
    sleep(wait).await;
    if let Some(reason) = adoption::refusal_reason(remote, source).await? {
        return Err(refused(reason));
    }
    let store = remote.bucket.open(&source.url).await?;
    history::check(
        remote,
        image,
        &read_catalog(&store, source.catalog.id).await?,
    )?;
    adoption::adopt(remote, source)
        .await?
        .map_or(Ok(()), |it| Err(refused(it)))
}

/// Records the bucket URL of each origin. A URL that existing topics may use is never changed.
fn add_sources(restore: &mut Restore, image: &Image, catalog: &Catalog) -> Result<(), RemoteError> {
    if restore.source.is_own {
        return Ok(());
    }
    let (state, url) = (&image.remote, &restore.source.url);
    let is_own =
        |origin: &u64| *origin == origin_of(image.cluster_id) || state.adopted.contains(origin);
    let is_whole = restore.request.topic.is_none();
    let mut sources = catalog.sources.clone();
    for origin in &catalog.origins {
        if is_own(origin) || (!is_whole && state.sources.get(origin).is_some_and(|it| it != url)) {
            let known = state
                .sources
                .get(origin)
                .map_or("its own bucket", String::as_str);
            return Err(refused(format!(
                "{url} has objects that this cluster reads from {known}: restore from there, or into another cluster"
            )));
        }
        sources.insert(*origin, url.clone());
    }
    // Another cluster's catalog can refer to objects that this cluster's collector has doomed.
    restore.may_attach &= !sources.keys().any(is_own);
    sources.retain(|origin, url| {
        !is_own(origin)
            && state
                .sources
                .get(origin)
                .is_none_or(|it| is_whole && it != url)
    });
    restore.new_sources = sources;
    Ok(())
}

/// Returns the new name and the id in the catalog.
fn select_topic(
    remote: &Remote,
    restore: &Restore,
    catalog: &Catalog,
    name: &str,
) -> Result<(String, Uuid), RemoteError> {
    let Request {
        topic_id, new_name, ..
    } = &restore.request;
    let named = (catalog.topics.iter()).filter(|(id, it)| {
        it.name == name && topic_id.as_ref().is_none_or(|it| *it == kafka_uuid(**id))
    });
    let newest = named
        .clone()
        .max_by_key(|(_, it)| it.deleted_at_ms.unwrap_or(i64::MAX));
    let Some((&id, _)) = newest else {
        let with = topic_id
            .as_ref()
            .map_or_else(String::new, |id| format!(" with id {id}"));
        return Err(refused(format!(
            "the backup has no topic {name}{with}: see `drave remote list`"
        )));
    };
    let id = match restore.request.until_ms {
        _ if named.clone().count() == 1 => id,
        Some(ms) => super::until::entry_at(catalog, name, ms).unwrap_or(catalog.restorable(id)),
        None => {
            let candidates = named.take(CANDIDATES_MAX).map(|(id, it)| {
                let ends = it.partitions.iter().map(|it| &it.manifest);
                let lengths = ends.map(|it| it.end(ChainKind::Unstable) - it.start_offset);
                let (id, offsets) = (kafka_uuid(*id), lengths.fold(0, i64::saturating_add));
                let deleted = it.deleted_at_ms.map_or("no".into(), drave_base::utc::text);
                format!("--topic-id={id} ({offsets} offsets, deleted: {deleted})")
            });
            return Err(refused(format!(
                "the backup has several topics named {name}: see `drave remote list`, and add {}",
                Vec::from_iter(candidates).join(" or ")
            )));
        }
    };
    let name = new_name.as_deref().unwrap_or(name);
    topic_name_fault(name).map_or(Ok(()), |it| Err(refused(it)))?;
    if name == METADATA_TOPIC || COORDINATOR_TOPICS.contains(&name) {
        return Err(refused(format!("{name} is the name of an internal topic")));
    }
    if !lost_registry::is_selected(restore, &catalog.topics[&id], name) {
        check_creation(&remote.bucket.settings(), name)?;
    }
    Ok((name.to_owned(), id))
}

fn select_all(
    remote: &Remote,
    restore: &mut Restore,
    image: &Image,
    catalog: &Catalog,
) -> Vec<(String, Uuid)> {
    let mut selected = Vec::new();
    for (id, topic) in catalog
        .topics
        .iter()
        .filter(|(_, it)| it.deleted_at_ms.is_none())
    {
        let name = &topic.name;
        if Protected::reserving(&remote.bucket.settings(), name) == Some(Protected::Audit)
            || (name == AUDIT_TOPIC && image.topics.contains_key(name))
        {
            restore.warnings.push(format!(
                "this cluster has its own audit log: restore the original's with `--topic {name} --topic-id={} --as NAME`",
                kafka_uuid(*id)
            ));
        } else {
            selected.push((name.clone(), catalog.restorable(*id)));
        }
    }
    selected
}

fn add_topics(
    restore: &mut Restore,
    image: &Image,
    catalog: &Catalog,
    selected: Vec<(String, Uuid)>,
) {
    let brokers = image
        .brokers
        .keys()
        .filter(|it| !image.is_cordoned(**it))
        .count()
        .max(1) as u16;
    if selected
        .iter()
        .any(|(_, id)| catalog.topics[id].replication_factor > brokers)
    {
        restore.warnings.push(format!(
            "replication factors are reduced to the number of brokers, {brokers}"
        ));
    }
    for (name, source_id) in selected {
        let topic = &catalog.topics[&source_id];
        let ends = topic.partitions.iter().map(|it| {
            (
                it.manifest.end(ChainKind::Unstable),
                catalog.cluster.as_ref().map_or(0, |_| it.complete_at_ms),
            )
        });
        let topic = RestoredTopic {
            id: Uuid::new_v4(),
            source_id,
            replication_factor: topic.replication_factor.min(brokers),
            ends: ends.collect(),
        };
        restore.topics.insert(name, topic);
    }
}

pub(super) async fn list(remote: &Remote, from: Option<String>) -> Result<Backup, RemoteError> {
    let url = source_url(remote, from.as_deref())?;
    let (source, catalog) = locate(
        remote,
        &*current_image(remote).await?,
        &url,
        Choice::default(),
    )
    .await?;
    let bytes = |PartitionBackup { manifest, .. }: &PartitionBackup| {
        let of = |kind| manifest.chain(kind).bytes_from(manifest.start(kind));
        of(ChainKind::Stable) + of(ChainKind::Unstable)
    };
    let topics = catalog.topics.iter().map(|(id, it)| BackupTopic {
        name: it.name.clone(),
        id: kafka_uuid(*id),
        partitions: it.partitions.len(),
        bytes: it.partitions.iter().map(bytes).fold(0, u64::saturating_add),
        is_tiered: it.is_tiered,
        deleted_at_ms: it.deleted_at_ms,
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_by(|a, b| (&a.name, a.deleted_at_ms).cmp(&(&b.name, b.deleted_at_ms)));
    Ok(Backup {
        catalog: catalog.id,
        url,
        cluster_id: kafka_uuid(catalog.cluster_id),
        complete_at_ms: source.catalog.complete_at_ms,
        topics,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::samples::catalog;

    #[test]
    fn a_missing_point_needs_a_choice_unless_points_were_disabled() {
        let mut catalog = catalog(1, 0..20);
        catalog.transactions = Transactions::Unknown;
        assert!(check_point(&catalog, Choice::default()).is_ok());
        catalog.lacks_point = true;
        assert!(check_point(&catalog, Choice::default()).is_err());
    }
}
