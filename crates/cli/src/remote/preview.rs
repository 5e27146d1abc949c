//! Shows what a restore of the whole cluster discards, before the restore begins.

use drave_admin::inspect::times;
use drave_metadata::remote_api::Query;
use drave_metadata::restore_api::{Count, Discarded, Preview};
use kafka_protocol::ResponseError;

use super::session::Session;
use crate::explained::client_error;
use crate::output::{count, print_message};

/// Prints one note for each choice of point. Returns `None` if there is nothing to choose.
pub(super) async fn show(session: &Session, query: Query) -> anyhow::Result<Option<Discarded>> {
    let mut note = Some("reading the records after the consistent point");
    let discarded = loop {
        match session.query(None, query.clone()).await {
            Ok(Preview::Ready(discarded)) => break discarded,
            Ok(Preview::NoChoice) => return Ok(None),
            Ok(Preview::Reading) => note
                .take()
                .into_iter()
                .for_each(|it| print_message("note", it)),
            // The catalog is corrupt, or the brokers are of a release without this query.
            Err(error) if code_of(&error) == Some(ResponseError::InvalidRequest.code()) => {
                let note = format!("cannot count what the restore discards: {error}");
                print_message("note", &note);
                return Ok(None);
            }
            // The restore is refused for the same reason, with the exit status of a refusal.
            Err(error) if code_of(&error) == Some(ResponseError::PolicyViolation.code()) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        }
    };
    if let Some(at_ms) = discarded.point_at_ms {
        let (mut time, losses) = (times::utc(at_ms), describe(&discarded, false));
        if discarded.has_earlier_point {
            time += ", or in some topics up to a point before the adoption";
        }
        let note = format!("--consistent restores the transactions up to {time}, and {losses}");
        print_message("note", &note);
    }
    let (time, losses) = (
        times::utc(discarded.backup_at_ms),
        describe(&discarded, true),
    );
    let note = format!("--latest restores the transactions up to {time}, and {losses}");
    print_message("note", &note);
    Ok(Some(discarded))
}

fn code_of(error: &anyhow::Error) -> Option<i16> {
    client_error(error)?.code()
}

/// Returns the warning for a completed restore that has discarded committed records or input.
pub(super) fn warning(discarded: &Discarded, latest: bool) -> Option<String> {
    let has_lost_more = discarded.committed.records > 0
        || discarded.new_group_input > 0
        || discarded.is_partial
        || discarded.deleted_input_at_point > discarded.deleted_input_at_end;
    (has_lost_more && !latest).then(|| format!("this restore {}", describe(discarded, false)))
}

fn describe(discarded: &Discarded, latest: bool) -> String {
    let records = |Count {
                       records,
                       transactions,
                   },
                   state: &str| {
        let transactions = count(transactions as usize, &format!("{state} transaction"));
        let bound = if records > 0 { "at least " } else { "" };
        format!(
            "{} of {bound}{transactions}",
            count(records as usize, "record")
        )
    };
    let (committed, deleted) = if latest {
        (Count::default(), discarded.deleted_input_at_end)
    } else {
        (discarded.committed, discarded.deleted_input_at_point)
    };
    let mut text = format!(
        "discards {} and {}",
        records(committed, "committed"),
        records(discarded.open, "open")
    );
    if latest {
        text += "; other transactions can be restored in part";
    }
    if deleted > 0 {
        let deleted = count(deleted as usize, "deleted record");
        text += &format!("; groups skip up to {deleted}");
    }
    if discarded.new_group_input > 0 && !latest {
        let repeated = count(discarded.new_group_input as usize, "record");
        text += &format!("; new groups read up to {repeated} again");
    }
    if discarded.is_partial {
        text += "; the records of missing or corrupt objects are not counted";
    }
    text
}
