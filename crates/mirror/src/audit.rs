//! Records the ACLs that a mirror creates and deletes in the audit log.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use drave_auth::audit::event::{Author, Change, Event, acl_text, text};
use drave_metadata::state::acls::Acl;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::mirror_changes::MirrorChange;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::Mirroring;

/// The audit queue is bounded, so the events of a large change are written in chunks of this size.
const EVENTS_PER_WRITE: usize = 200;

impl Mirroring {
    /// Submits a change that can affect ACLs.
    pub(crate) async fn change_audited(
        &self,
        name: &str,
        id: Uuid,
        change: MirrorChange,
    ) -> Result<(), Refusal> {
        let image = self.metadata.image();
        self.check_acls_remain(&image, name, &change)?;
        let after: BTreeSet<Acl> = image
            .preview_mirror_change(name, id, change.clone())?
            .acls
            .iter()
            .collect();
        let before: BTreeSet<Acl> = image.acls.iter().collect();
        let changes = Vec::from_iter(
            before
                .symmetric_difference(&after)
                .map(|acl| described(name, acl, after.contains(acl))),
        );
        if self.audit.is_strict() {
            for part in changes.chunks(EVENTS_PER_WRITE) {
                let events = Vec::from_iter(part.iter().cloned().map(Event::ChangeRequested));
                if !self.audit.write(&events).await {
                    let message = "the changes to ACLs cannot be written to the audit log";
                    return Err(Refusal::new(ResponseError::RequestTimedOut, message));
                }
            }
        }
        let (metadata, audit) = (self.metadata.clone(), self.audit.clone());
        let name = name.to_owned();
        // A pause or an update aborts the caller, so a separate task submits and audits.
        let task = tokio::spawn(async move {
            let outcome = crate::submit(&metadata, &name, id, change).await;
            let result = outcome.as_ref().map_or_else(
                |it| drave_client::error_name(it.code),
                |()| "NONE".to_owned(),
            );
            let mut is_writable = true;
            for part in changes.chunks(EVENTS_PER_WRITE) {
                let events = Vec::from_iter(part.iter().cloned().map(|change| Event::Change {
                    change,
                    result: result.clone(),
                }));
                if is_writable {
                    is_writable = audit.write(&events).await;
                } else {
                    events.iter().for_each(|it| audit.add(it));
                }
            }
            if !changes.is_empty() {
                tracing::info!(
                    mirror = name,
                    acls = changes.len(),
                    result,
                    "a mirror has changed ACLs"
                );
            }
            outcome
        });
        task.await
            .map_err(|error| Refusal::new(ResponseError::RequestTimedOut, error.to_string()))?
    }
}

fn described(mirror: &str, acl: &Acl, is_created: bool) -> Change {
    Change {
        by: Author {
            principal: format!("Mirror:{mirror}"),
            client: Ipv4Addr::UNSPECIFIED.into(),
            client_id: format!("drave-mirror-{mirror}"),
            listener: String::new(),
        },
        api: if is_created {
            "CreateAcls"
        } else {
            "DeleteAcls"
        }
        .to_owned(),
        resource_type: "ACL",
        resource: text(&acl.principal),
        allowed_by: "the mirror copies ACLs".to_owned(),
        before: (!is_created).then(|| vec![acl_text(acl)]).into(),
        after: is_created.then(|| acl_text(acl)).into(),
    }
}
