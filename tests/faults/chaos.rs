//! `drave bench chaos`: brokers and applications are killed by turns while the applications copy records in transactions.

use std::process::Command;

use crate::cluster;

/// `DRAVE_CHAOS_SECONDS` gives it more time.
const SECONDS: &str = "30";

#[test]
fn each_record_is_processed_exactly_once_while_everybody_is_killed() {
    let _alone = crate::alone();
    let seconds = std::env::var("DRAVE_CHAOS_SECONDS").unwrap_or_else(|_| SECONDS.to_owned());
    let output = Command::new(cluster::drave())
        .args(["bench", "chaos", "--seed=7", "--seconds", &seconds])
        .output()
        .expect("the built binary");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}{errors}");
    assert!(
        printed.contains("output: 0 missing, 0 duplicated, 0 unknown"),
        "{printed}"
    );
}
