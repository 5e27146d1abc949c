//! Scans the TLS listener with external tools. sslyze checks it against Mozilla's "intermediate"
//! profile, and testssl.sh looks for known vulnerabilities.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::skipped;
use crate::fixture::Site;
use crate::{lock_machine, print_line};

/// The severities of testssl.sh that indicate no problem.
const HARMLESS: [&str; 3] = ["OK", "INFO", "DEBUG"];
/// Ignored findings: a test CA has no public records; clients choose among strong ciphers, as
/// Mozilla recommends; and the rest concerns the scanner itself.
const NO_FAULTS: [&str; 8] = [
    "cert_chain_of_trust",
    "cert_revocation",
    "cert_crlDistributionPoints",
    "cert_ocspURL",
    "DNS_CAArecord",
    "cert_trust",
    "cipher_order",
    "engine_problem",
];

/// Installs a scanner; `None` if that is not possible here.
fn install(name: &str) -> Option<String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/security/install");
    let output = Command::new(script).arg(name).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let program = printed.trim().strip_prefix("ready ").map(str::to_owned);
    if program.is_none() {
        skipped(name, printed.trim());
    }
    program
}

#[test]
fn sslyze_confirms_mozillas_intermediate_profile() {
    let _alone = lock_machine();
    let Some(sslyze) = install("sslyze") else {
        return;
    };
    let site = Site::start(1, &[]);
    let scan = Command::new(sslyze)
        .args(["--mozilla_config=intermediate", "--certinfo_ca_file"])
        .args([&site.file("ca.pem"), &site.tls[0]])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let found = String::from_utf8_lossy(&scan.stdout);
    let verdict = found.split("COMPLIANCE").nth(1).unwrap_or(&found);
    print_line(&format!("sslyze:{verdict}"));
    assert!(scan.status.success(), "{found}");
}

#[test]
fn testssl_finds_no_weakness() {
    let _alone = lock_machine();
    let Some(testssl) = install("testssl") else {
        return;
    };
    let site = Site::start(1, &[]);
    let report = site.file("testssl.json");
    let scan = Command::new("timeout")
        .args(["600", &testssl, "--quiet", "--color=0", "--warnings=batch"])
        .args(["--nodns=none", "--add-ca", &site.file("ca.pem")])
        .args(["--jsonfile", &report, &site.tls[0]])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = fs::read_to_string(&report).unwrap_or_default();
    let findings: Vec<Value> = serde_json::from_str(&text)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&scan.stdout)));
    let text =
        |finding: &Value, field: &str| finding[field].as_str().unwrap_or_default().to_owned();
    let faults = findings.iter().filter(|finding| {
        let id = text(finding, "id");
        !HARMLESS.contains(&&*text(finding, "severity"))
            && !NO_FAULTS.iter().any(|known| id.starts_with(known))
    });
    let faults: Vec<String> = faults
        .map(|it| {
            format!(
                "{} {}: {}",
                text(it, "severity"),
                text(it, "id"),
                text(it, "finding")
            )
        })
        .collect();
    print_line(&format!(
        "testssl: {} findings, {} of them faults",
        findings.len(),
        faults.len()
    ));
    assert!(faults.is_empty(), "{faults:#?}");
}
