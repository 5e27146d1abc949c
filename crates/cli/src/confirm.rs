//! Asks the operator before an irreversible change. Scripts without a terminal are not asked.

use std::io::{IsTerminal, Write};

use anyhow::ensure;

use super::output::printable;

/// On a terminal, fails unless the operator agrees.
pub(crate) fn confirm(question: &str) -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    write!(std::io::stderr(), "{} [y/N] ", printable(question))?;
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply)?;
    ensure!(
        matches!(&*reply.trim().to_lowercase(), "y" | "yes"),
        "cancelled: nothing was changed"
    );
    Ok(())
}
