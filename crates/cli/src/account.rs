//! The table of the records that a restore or a cutover loses or repeats.

use drave_metadata::state::account::Account;

use crate::output::table;

/// Formats the account as a table, or as a sentence if it is empty.
pub(crate) fn format(account: &Account) -> String {
    if account.is_empty() {
        return "No records are lost or repeated.".to_owned();
    }
    let rows = account.rows().iter().map(|it| {
        vec![
            it.topic.as_deref().unwrap_or("*").to_owned(),
            it.group.as_deref().unwrap_or("-").to_owned(),
            it.lost.to_string(),
            it.repeated.to_string(),
            if it.unknown { "yes" } else { "no" }.to_owned(),
            it.cause.to_string(),
        ]
    });
    let header = ["TOPIC", "GROUP", "LOST", "REPEATED", "UNKNOWN", "CAUSE"];
    table(&header, rows).trim_fmt()
}
