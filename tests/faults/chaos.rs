//! `drave bench chaos`: brokers and applications are killed in turn while the applications copy
//! records in transactions.

use std::process::Command;

use crate::cluster;

/// Duration of the run, unless `DRAVE_CHAOS_SECONDS` is set.
const SECONDS: &str = "30";

#[test]
fn processing_is_exactly_once_while_brokers_and_applications_are_killed() {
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
