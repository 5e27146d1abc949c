//! The schema registry's state in the cluster metadata: whether schemas may have been lost, and
//! whether a mirror writes them.

use crate::state::image::Image;

/// Returns the schema history id, which is initially 0. The id changes whenever acknowledged
/// records of `__schemas` may have been lost: when a cluster restore completes, and before a broker
/// registers after `drave recover`. The id also changes when a mirror stops copying schemas,
/// and before a lost `__schemas` is deleted or restored.
pub fn history(image: &Image) -> u128 {
    image.schema_history.as_u128()
}

/// Whether a mirror copies another registry into the local registry, which is then read-only.
pub fn is_mirrored(image: &Image) -> bool {
    image.mirrors.copying_schemas().is_some()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use drave_raft::{Applied, StateMachine};
    use tokio::sync::watch;
    use uuid::Uuid;

    use super::*;
    use crate::state::command::{Command, Reply};
    use crate::state::feature_level::FeatureLevel;
    use crate::state::machine::MetadataMachine;
    use crate::state::remote::{RemoteChange, Step};
    use crate::state::restore_account_tests::restore;

    /// Begins restore `id`, after restore `id - 1`.
    fn begin(id: u128, topic: Option<&str>) -> Command {
        let restore = restore(Uuid::from_u128(id), topic);
        let previous = (id > 1).then(|| Uuid::from_u128(id - 1));
        remote(RemoteChange::BeginRestore(previous, Arc::new(restore)))
    }

    fn remote(change: RemoteChange) -> Command {
        Command::Remote(Box::new(change))
    }

    fn finish(id: u128) -> Command {
        remote(RemoteChange::AdvanceRestore(
            Uuid::from_u128(id),
            Step::Done,
        ))
    }

    #[test]
    fn only_a_recovery_or_a_completed_cluster_restore_changes_the_schema_history() {
        let (sender, image) = watch::channel(Arc::default());
        let mut machine = MetadataMachine::new(sender);
        let steps = [
            (Command::RaiseFeatureLevel(FeatureLevel(11)), 0),
            (begin(1, None), 0),
            (finish(1), 0),
            (Command::RaiseFeatureLevel(FeatureLevel(12)), 0),
            (begin(2, None), 0),
            (
                remote(RemoteChange::CancelRestore(Uuid::from_u128(2), None)),
                0,
            ),
            (begin(3, None), 0),
            (finish(3), 3),
            (Command::SetSchemaHistory(Uuid::from_u128(9)), 9),
            (finish(3), 9),
            (begin(4, Some("orders")), 9),
            (finish(4), 9),
        ];
        for (index, (command, expected)) in (1..).zip(steps) {
            let entry = Applied {
                index,
                term: 1,
                stamp: 0,
            };
            assert_eq!(machine.apply(entry, command), Reply::Done);
            machine.restore(index, &machine.checkpoint()).unwrap();
            assert_eq!(history(&image.borrow()), expected, "step {index}");
        }
    }
}
