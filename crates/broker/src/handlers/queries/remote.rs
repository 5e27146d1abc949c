//! Answers the queries about remote storage, backups and restores.

use std::sync::Arc;

use drave_api::remote::{Action, CheckReport, DescribeCheck, DescribeRemote, Status};
use drave_api::restore::{Backup, DescribeRestore, ListBackup, Preview, PreviewRestore, Progress};
use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use drave_metadata::state::command::Refusal;
use kafka_protocol::ResponseError;

use crate::broker::Broker;
use crate::handlers::context::Context;

pub(super) async fn describe(
    broker: &Arc<Broker>,
    _: &Context,
    query: DescribeRemote,
) -> Result<Status, Refusal> {
    Ok(broker.remote.status(query.topic, query.partitions).await)
}

pub(super) async fn operate(
    broker: &Arc<Broker>,
    _: &Context,
    action: Action,
) -> Result<(), Refusal> {
    let remote = &broker.remote;
    match action {
        Action::Check { id, quick } => remote.begin_check(id, quick),
        Action::Restore {
            request,
            options,
            choice,
        } => {
            check_size(&[
                &request.from,
                &request.topic,
                &request.topic_id,
                &request.new_name,
            ])?;
            Ok(remote.begin_restore(request, options, choice).await?)
        }
        Action::CancelRestore => Ok(remote.cancel_restore().await?),
    }
}

pub(super) async fn describe_check(
    broker: &Arc<Broker>,
    _: &Context,
    query: DescribeCheck,
) -> Result<CheckReport, Refusal> {
    broker.remote.check_report(query.id)
}

pub(super) async fn describe_restore(
    broker: &Arc<Broker>,
    _: &Context,
    _: DescribeRestore,
) -> Result<Option<Progress>, Refusal> {
    Ok(broker.remote.restore_progress().await?)
}

pub(super) async fn preview_restore(
    broker: &Arc<Broker>,
    _: &Context,
    query: PreviewRestore,
) -> Result<Preview, Refusal> {
    check_size(&[&query.from])?;
    let preview = broker
        .remote
        .preview_restore(query.from, query.before_adoption);
    Ok(preview.await?)
}

pub(super) async fn list_backup(
    broker: &Arc<Broker>,
    _: &Context,
    query: ListBackup,
) -> Result<Backup, Refusal> {
    check_size(&[&query.from])?;
    Ok(broker.remote.list_backup(query.from).await?)
}

/// Limits the URL and the names of a request, which the metadata and error messages can repeat.
fn check_size(texts: &[&Option<String>]) -> Result<(), Refusal> {
    let bytes: usize = texts.iter().copied().flatten().map(String::len).sum();
    if bytes > REMOTE_TEXT_BYTES_MAX {
        let message = format!("The URL and the names exceed {REMOTE_TEXT_BYTES_MAX} bytes.");
        return Err(Refusal::new(ResponseError::InvalidRequest, message));
    }
    Ok(())
}
