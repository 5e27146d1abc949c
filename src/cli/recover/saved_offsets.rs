//! Saves the backup's offsets of the groups whose coordinator restarts empty. The recovered
//! cluster's first backup replaces them in the bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use drave_metadata::state::image::{COORDINATOR_GROUP_MIN, PARTITION_GROUP_MIN};
use drave_metadata::state::internal_topic::coordinator_position;
use drave_remote::catalog::Catalog;

use super::plan::Plan;
use super::report::Report;

/// Maximum number of a group id's characters in a file name.
const NAME_CHARACTERS_MAX: usize = 100;

/// The offsets that only the backup has.
#[derive(Default)]
pub(super) struct SavedOffsets {
    /// The name of the folder in the data directory. A later backup gives another name.
    pub(super) folder: String,
    /// The input of `drave group reset-offsets --from-file`, by group id.
    pub(super) groups: BTreeMap<String, String>,
}

impl SavedOffsets {
    pub(super) fn select(catalog: &Catalog, plan: &Plan, reports: &[Report]) -> SavedOffsets {
        let coordinators = coordinators(reports);
        let lost = lost_coordinators(plan);
        let mut groups: BTreeMap<String, String> = BTreeMap::new();
        let topics = catalog.topics.values();
        for topic in topics.filter(|topic| topic.deleted_at_ms.is_none()) {
            for (index, partition) in topic.partitions.iter().enumerate() {
                for committed in &partition.offsets {
                    let position = coordinator_position(&committed.group, coordinators.len());
                    if position.is_none_or(|position| lost.contains(&coordinators[position])) {
                        let lines = groups.entry(committed.group.clone()).or_default();
                        lines.push_str(&format!("{},{index},{}\n", topic.name, committed.offset));
                    }
                }
            }
        }
        SavedOffsets {
            folder: format!("group-offsets-{}", catalog.id.sequence),
            groups,
        }
    }

    /// Writes and syncs one file for each group.
    pub(super) fn write(&self, data_directory: &Path) -> io::Result<()> {
        if self.groups.is_empty() {
            return Ok(());
        }
        let folder = data_directory.join(&self.folder);
        fs::create_dir_all(&folder)?;
        for (number, (group, lines)) in (1..).zip(&self.groups) {
            let mut file = File::create(folder.join(file_name(number, group)))?;
            file.write_all(format!("# group {group:?}\n{lines}").as_bytes())?;
            file.sync_all()?;
        }
        File::open(&folder)?.sync_all()?;
        File::open(data_directory)?.sync_all()
    }
}

/// The Raft groups of the coordinators, in the order of their positions.
fn coordinators(reports: &[Report]) -> Vec<u64> {
    let mut groups = BTreeSet::new();
    for report in reports {
        let known = report
            .groups
            .range(COORDINATOR_GROUP_MIN..PARTITION_GROUP_MIN);
        groups.extend(known.map(|(group, _)| *group));
    }
    Vec::from_iter(groups)
}

/// The Raft groups that restart empty, now or when their brokers return.
fn lost_coordinators(plan: &Plan) -> BTreeSet<u64> {
    let mut lost = BTreeSet::new();
    lost.extend(plan.deferred.keys());
    let empty = plan.groups.iter().filter(|it| it.kept.reach().is_none());
    lost.extend(empty.map(|it| it.group));
    lost
}

/// A group id is arbitrary text, so the number keeps the names distinct.
fn file_name(number: u64, group: &str) -> String {
    let is_safe = |it: &char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_' | '.');
    let characters = group.chars().filter(is_safe).take(NAME_CHARACTERS_MAX);
    format!("{number}-{}.csv", String::from_iter(characters))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_group_id_gives_a_file_inside_the_folder() {
        let directory = tempfile::tempdir().unwrap();
        let ids = ["../up", "two\nlines,0,1", "ä", "ö", &"x".repeat(30_000)];
        let saved = SavedOffsets {
            folder: "saved".to_owned(),
            groups: BTreeMap::from(ids.map(|id| (id.to_owned(), "orders,0,3\n".to_owned()))),
        };
        saved.write(directory.path()).unwrap();

        let files = Vec::from_iter(fs::read_dir(directory.path().join("saved")).unwrap());
        assert_eq!(files.len(), ids.len());
        for file in files {
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            assert_eq!(Vec::from_iter(text.lines().skip(1)), ["orders,0,3"]);
        }
    }
}
