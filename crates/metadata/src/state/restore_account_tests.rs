//! Tests the account of a restore in the state machine.

use std::sync::Arc;

use drave_raft::{Applied, StateMachine};
use tokio::sync::watch;
use uuid::Uuid;

use crate::state::account::{Account, Cause, Row};
use crate::state::command::{Command, Reply};
use crate::state::machine::MetadataMachine;
use crate::state::remote::{CatalogId, CatalogRef, RemoteChange, Request, Restore, Source, Step};

/// A restore of `topic`, or of the cluster, at its first step.
pub(crate) fn restore(id: Uuid, topic: Option<&str>) -> Restore {
    let catalog = CatalogRef {
        id: CatalogId {
            sequence: 1,
            nonce: Uuid::nil(),
        },
        complete_at_ms: None,
    };
    Restore {
        id,
        step: Step::Topics,
        request: Request {
            topic: topic.map(str::to_owned),
            ..Request::default()
        },
        source: Source {
            url: String::new(),
            is_own: false,
            owner: None,
            catalog,
            origins: [1].into(),
            silent_at_ms: 0,
        },
        new_sources: Default::default(),
        may_attach: false,
        topics: Default::default(),
        warnings: Vec::new(),
        objection: None,
    }
}

#[test]
fn the_account_survives_checkpoints_and_repeated_changes() {
    let restore = restore(Uuid::max(), None);
    let lost = |it| Account::from_iter([Row::new(None, None, Cause::MissingRecords).lost(it)]);
    let begin =
        RemoteChange::BeginCountedRestore(None, restore.into(), Default::default(), lost(1));
    let advance = RemoteChange::AdvanceCountedRestore(Uuid::max(), Step::Adoption, lost(2));
    let (sender, image) = watch::channel(Arc::default());
    let mut machine = MetadataMachine::new(sender);
    let steps = [(&begin, 1), (&advance, 3), (&advance, 3), (&begin, 3)];
    for (index, (change, expected)) in (1..).zip(steps) {
        let entry = Applied {
            index,
            term: 1,
            stamp: 0,
        };
        let command = Command::Remote(Box::new(change.clone()));
        assert_eq!(machine.apply(entry, command), Reply::Done);
        machine.restore(index, &machine.checkpoint()).unwrap();
        assert_eq!(
            image.borrow().remote.account.as_deref(),
            Some(&lost(expected))
        );
    }
}
