//! Counts the records that the promotions of a mirror's topics lose or repeat. Does no I/O.

use drave_api::mirror::Description;
use drave_metadata::state::account::{Account, Cause, Row};
use drave_metadata::state::image::Image;
use drave_metadata::state::mirror_account::ComparedTopic;
use drave_metadata::state::mirrors::{Mirror, Phase};

/// Subtracts the ends of the copies from the source's offsets in the mirror's comparison.
pub(crate) fn count(description: &Description, image: &Image, mirror: &Mirror) -> Account {
    let comparison = &mirror.comparison;
    let mut account = Account::default();
    let unread = ComparedTopic::default();
    for topic in &description.topics {
        let copied_end = |index: i32| {
            let status = topic.partitions.get(index as usize)?.as_ref()?;
            // A partition that was added after the promotion has no copied records.
            let is_added = topic.phase == Phase::Promoted && !status.import_ended;
            Some(if is_added { 0 } else { status.end_offset })
        };
        let known = image.mirrors.topics.get(&topic.name);
        let compared = known.and_then(|it| comparison.topics.get(&it.id));
        compared
            .unwrap_or(&unread)
            .count(&topic.name, copied_end, &mut account);
        let has_aborted = topic
            .partitions
            .iter()
            .flatten()
            .any(|it| it.import_ended && !it.transactions.is_empty());
        let name = Some(topic.name.as_str());
        account.extend([
            Row::new(name, None, Cause::OpenTransaction).unknown(has_aborted),
            Row::new(name, None, Cause::RecordsNotCopied).unknown(description.paused),
            Row::new(None, None, Cause::OffsetsNotCopied).unknown(!comparison.has_all_groups),
        ]);
    }
    add_positions(description, image, mirror, &mut account);
    account
}

/// Partitions are copied independently, so after a failover any compacted topic can have a
/// connector's positions for records that another topic lacks.
fn add_positions(description: &Description, image: &Image, mirror: &Mirror, account: &mut Account) {
    let promoted = description
        .topics
        .iter()
        .filter(|it| !it.phase.follows_source())
        .filter_map(|it| image.topics.get(&it.name));
    let forced = promoted
        .clone()
        .filter(|it| mirror.accepts_unknown.contains(&it.id));
    let lacks_records = |name: &str| {
        account.rows().iter().any(|it| {
            matches!(it.cause, Cause::RecordsNotCopied | Cause::OpenTransaction)
                && it.topic.as_deref().is_none_or(|it| it == name)
        })
    };
    let incomplete = Vec::from_iter(forced.filter(|it| lacks_records(&it.name)));
    for topic in promoted {
        let policy = topic.configs.get("cleanup.policy");
        let is_ahead = policy.is_some_and(|it| it.contains("compact"))
            && incomplete.iter().any(|it| it.id != topic.id);
        let row = Row::new(Some(topic.name.as_str()), None, Cause::PositionsAhead);
        account.add(row.unknown(is_ahead));
    }
}
