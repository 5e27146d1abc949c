//! Prints the account of each choice of point, before a restore of the whole cluster begins.

use drave_admin::inspect::times;
use drave_api::restore::Discarded;
use drave_metadata::state::account::{Account, Cause, Row};

use crate::account;
use crate::output::{Output, OutputArgs, count, print_json, print_line, print_message};

/// Returns the description and the account of each choice.
fn choices(it: &Discarded) -> Vec<(String, &Account)> {
    let newest = times::utc(it.backup_at_ms);
    let Some(point) = it.point_at_ms.map(times::utc) else {
        return vec![(format!("the backup is from {newest}"), &it.latest)];
    };
    let title = |flag, time| format!("{flag} restores the transactions up to {time}");
    vec![
        (title("--consistent", point), &it.consistent),
        (title("--latest", newest), &it.latest),
    ]
}

/// Prints one note for each choice.
pub(super) fn print_totals(discarded: &Discarded) {
    for (title, account) in choices(discarded) {
        let total = |of: fn(&Row) -> u64| {
            let sum = account.rows().iter().map(of).fold(0, u64::saturating_add);
            count(sum as usize, "record")
        };
        // The offset of an abandoned group is before the log start, even if nothing is lost.
        let lost = total(|it| it.lost * u64::from(it.cause != Cause::InputDeleted));
        let skipped = total(|it| it.lost * u64::from(it.cause == Cause::InputDeleted));
        let repeated = total(|it| it.repeated);
        let mut rest = String::new();
        if account.has_unknown() {
            rest += ", others unknown";
        }
        if (account.rows().iter()).any(|it| it.cause == Cause::InputDeleted) {
            rest = format!("{rest}; groups skip {skipped} that the original had deleted");
        }
        print_message(
            "note",
            &format!("{title}: {lost} lost, {repeated} repeated{rest}"),
        );
    }
}

/// Prints the whole accounts, by which the operator decides after a refusal.
pub(super) fn print_accounts(output: OutputArgs, discarded: &Discarded) -> anyhow::Result<()> {
    if output.output == Output::Json {
        return print_json(discarded);
    }
    for (title, it) in choices(discarded) {
        if !it.is_empty() {
            print_line(&format!("{title}:\n{}\n", account::format(it)))?;
        }
    }
    Ok(())
}
