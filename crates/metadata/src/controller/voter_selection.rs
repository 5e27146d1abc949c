//! Records whether an operator has chosen the number of metadata voters.

use std::time::Duration;

use drave_raft::Group;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::Metadata;
use crate::controller::propose::propose;
use crate::controller::request::Response;
use crate::state::command::{Command, ConfigResource};
use crate::state::machine::MetadataMachine;
use crate::state::topic_configs::QUORUM_AUTO_JOIN;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The desired number of metadata voters. The number is odd, because 4 voters tolerate no more
/// failures than 3.
pub(crate) fn voters_wanted(brokers: usize) -> usize {
    match brokers {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Records whether the controller selects the voters automatically. Automatic selection is disabled
/// if an operator `chooses` voters that the controller would change, and is enabled again once it
/// would keep them.
pub(crate) async fn note_choice(
    metadata: &Metadata,
    group: &Group<MetadataMachine>,
    voters: &[u32],
    chooses: bool,
) {
    let applied = group.status().applied.unwrap_or(0);
    metadata
        .wait_applied(applied, Instant::now() + CHANGE_TIMEOUT)
        .await;
    let image = metadata.image();
    let open = image.open_brokers().count();
    let is_expected =
        voters.len() == voters_wanted(open) && (!chooses || image.would_keep_voters(voters));
    let follows = is_expected || (image.voters_follow() && !chooses);
    if follows == image.voters_follow() {
        return;
    }
    let value = (!follows).then(|| false.to_string());
    let note = Command::AlterConfigs {
        resource: ConfigResource::Broker(String::new()),
        changes: vec![(QUORUM_AUTO_JOIN.to_owned(), value)],
        replace_all: false,
    };
    info!(
        follows,
        "switching automatic selection of metadata voters on or off"
    );
    if !matches!(
        propose(group, note, CHANGE_TIMEOUT).await,
        Response::Reply { .. }
    ) {
        warn!("cannot record whether metadata voters are selected automatically");
    }
}
