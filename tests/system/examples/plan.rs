//! Lists the examples to run, and their expected results.

use serde_json::Value;

use super::extract::{self, Example};
use super::shell::Shell;
use crate::cluster::kafka::{code, eventually};
use crate::cluster::transactions::{Producer, Protocol};

#[derive(Clone, Copy)]
enum Expect {
    /// The example succeeds and prints this text.
    Prints(&'static str),
    /// The example succeeds, and then this shell condition becomes true.
    Then(&'static str),
    /// The example exits with status 1 and this message, because of the state of the cluster.
    Refuses(&'static str),
    /// The example does not run.
    Skip,
}
use Expect::{Prints, Refuses, Skip, Then};

/// Expected results by command prefix; the longest match applies. The examples of `--help` run in
/// this order.
#[rustfmt::skip]
const PLAN: &[(&str, Expect)] = &[
    // Builds, benchmarks, and commands that need stopped or additional brokers.
    ("make", Skip), ("export PATH", Skip), ("cargo", Skip), ("benches/compare/run", Skip), ("drave bench", Skip),
    ("drave server", Skip), ("drave config", Skip), ("drave up", Skip), ("drave down", Skip),
    ("drave recover", Skip), ("drave cluster add-voter", Skip), ("drave cluster remove", Skip),
    ("drave cluster drain", Skip), ("drave cluster unregister", Skip), ("drave remote restore", Skip),
    // These commands are alternatives to the mirror's life cycle below.
    ("drave mirror create old --from kafka-1:9092 --acls", Skip), ("drave mirror resync", Skip),
    ("drave mirror promote old --arm", Skip), ("drave mirror promote old --topics", Skip),
    ("drave mirror promote primary", Skip), ("drave mirror delete trial", Skip),
    // These examples need a second registry, or a referenced schema.
    ("drave schema import", Skip), ("drave schema export", Skip), ("drave schema register carts", Skip),

    ("drave version", Prints("drave")),
    ("drave completion", Prints("")),
    ("drave completion bash", Then("grep -q reset-offsets drave")),
    ("drave completion zsh", Then("grep -q reset-offsets .zfunc/_drave")),
    ("drave doctor", Prints("brokers 1,2,3")),
    ("drave doctor --bundle", Then("tar tzf cluster.tar.gz | grep README.txt")),
    ("drave topic create", Prints("created topic")),
    ("drave topic create orders", Prints("orders with 6 partitions")),
    ("drave topic list", Prints("orders")),
    ("drave topic describe", Prints("orders")),
    ("drave topic config", Prints("retention.ms")),
    ("drave produce", Prints("written to")),
    ("drave produce account-7 --header", Refuses("log end offset is 2")),
    ("drave consume", Prints("")),
    ("drave consume orders --from-beginning", Prints("hello")),
    ("drave consume orders --from -10 -f", Prints(" customer-7=paid\n")),
    ("drave consume orders --from -10 -e", Prints("a\n")),
    ("drave consume orders clicks", Prints("hello")),
    ("drave consume orders --group", Then("drave group list | grep billing")),
    ("drave schema register", Prints("with id")),
    ("drave schema check", Prints("is compatible")),
    ("drave schema list", Prints("invoices-value")),
    ("drave schema get", Prints("Invoice")),
    ("drave schema config", Prints("compatibilityLevel")),
    ("drave produce invoices", Prints("1 record written")),
    ("drave consume invoices", Prints("{\"id\":7}")),
    ("drave schema delete", Prints("of invoices-value")),
    ("kcat", Prints("")),
    ("kcat -b 127.0.0.1:9092 -t orders -C", Prints("hello\nhello")),
    ("drave topic sizes", Prints("")),
    ("drave topic sizes --by topic", Prints("orders")),
    ("drave topic holds", Prints("")),
    ("drave topic holds shipments", Prints("group dispatch")),
    ("drave topic end-hold", Prints("no restore holds")),
    ("drave producers", Prints("PRODUCER")),
    ("drave txn list", Prints("TRANSACTIONAL ID")),
    ("drave txn describe", Prints("Ongoing")),
    ("drave txn abort", Then("drave txn describe payments | grep -v Ongoing | grep -E 'Abort|Empty'")),
    ("drave topic elect", Prints("preferred leader")),
    ("drave group config", Prints("share.ordering")),
    ("drave group config workers --config", Then("drave group config workers | grep '1000 .*set for the group'")),
    ("drave group list", Prints("billing")),
    ("drave group describe", Prints("group billing: Empty")),
    ("drave group pause", Refuses("no such group")),
    ("drave group resume", Refuses("no such group")),
    ("drave group reset-offsets workers", Refuses("does not exist")),
    ("drave group reset-offsets", Prints("orders")),
    ("drave group delete-offsets", Prints("offsets of group billing")),
    ("drave group delete", Then("! drave group list | grep billing")),
    ("drave topic alter", Prints("changed topic orders")),
    ("drave topic alter orders --config retention.ms", Then("drave topic describe orders | grep 86400000")),
    ("drave topic reassign", Prints("reassigned")),
    ("drave topic reassign orders --cancel", Refuses("is being reassigned")),
    ("drave cluster status", Prints("127.0.0.1:")),
    ("drave cluster health", Prints("healthy")),
    ("drave cluster erasure", Prints("DEADLINE")),
    ("drave cluster features", Prints("drave.version")),
    ("drave cluster config", Prints("")),
    ("drave cluster config --config", Then("drave cluster config | grep 86400000")),
    ("drave cluster verify", Prints(" 0 different")),
    ("drave cluster balance", Prints("")),
    ("drave cluster upgrade", Prints("feature level")),
    ("drave topic trim", Prints("")),
    ("drave topic trim orders --all", Then("all=$(drave consume orders --from beginning --timeout-ms 3000); test -z \"$all\"")),
    ("drave topic trim patients", Then("drave cluster erasure --output json | grep patients-0")),
    ("drave topic delete", Prints("")),
    ("drave topic delete 'orders*' --dry-run", Then("drave topic describe orders")),
    ("drave topic delete 'test-*' --dry-run", Then("drave topic describe test-1")),
    ("drave topic delete 'test-*' --yes", Then("! drave topic list | grep test-1")),
    ("drave topic delete clicks", Then("! drave topic list | grep -E 'clicks|views'")),
    ("drave user add", Then("drave user list | grep alice")),
    ("drave user list", Prints("alice")),
    ("drave user delete", Then("! drave user list | grep alice")),
    ("drave cert ca", Then("test -s certs/ca.pem")),
    ("drave cert broker", Then("test -s certs/broker-1.pem")),
    ("drave cert client", Prints("User:CN=")),
    ("drave cert renew", Prints("certs/broker-1.pem")),
    ("drave cert revoke", Then("test -s certs/revoked.pem")),
    ("drave quota set", Then("drave quota list | grep 1048576")),
    ("drave quota list", Prints("user:alice")),
    ("drave quota delete", Then("! drave quota list | grep user:alice")),

    ("drave remote status", Prints("/bucket")),
    ("drave remote check", Prints("0 missing, 0 corrupt")),
    ("drave remote list", Prints("Backup of cluster")),
    ("drave mirror create", Then("drave mirror describe old | grep orders")),
    ("drave mirror update", Prints("orders.*|payments")),
    ("drave mirror list", Prints("old")),
    ("drave mirror pause", Prints("Paused mirror old")),
    ("drave mirror resume", Prints("Resumed mirror old")),
    ("drave mirror describe", Prints("orders")),
    ("drave mirror verify", Prints("1 record in 6 partitions: no differences")),
    ("drave mirror promote", Prints("1 topic (orders)")),
    ("drave mirror delete", Then("! drave mirror list | grep -w old")),
    ("drave acl allow", Then("drave acl list | grep alice")),
    ("drave acl deny", Then("drave acl list | grep -i deny")),
    ("drave acl list", Prints("billing")),
    ("drave acl check", Refuses("denied: no ACL allows it")),
    ("drave acl remove", Then("! drave acl list | grep alice")),
    ("drave tenant add", Then("drave tenant list | grep acme | grep alice")),
    ("drave tenant list", Prints("acme")),
    ("drave tenant add-member", Then("drave tenant list | grep bob")),
    ("drave tenant remove-member", Then("! drave tenant list | grep bob")),
    ("drave tenant remove", Then("! drave tenant list | grep acme")),
];

/// The row of the plan for the last command of an example's pipeline.
pub(super) fn position(example: &Example) -> usize {
    let command = example.line.rsplit(" | ").next().unwrap();
    let rows = (0..PLAN.len()).filter(|&row| command.starts_with(PLAN[row].0));
    rows.max_by_key(|&row| PLAN[row].0.len())
        .unwrap_or_else(|| {
            panic!("{example}: add its expected result to PLAN in tests/system/examples/plan.rs")
        })
}

/// Runs an example and checks its result.
pub(super) fn run(shell: &Shell, example: &Example) {
    let expect = PLAN[position(example)].1;
    if matches!(expect, Skip) {
        return;
    }
    let mut line = shell.localize(example);
    if line.contains("kcat ") && !shell.run("command -v kcat").status.success() {
        crate::cluster::skipped(&example.to_string(), "kcat is not installed");
        return;
    }
    let words = extract::commands(&line).concat().join(" ");
    let is_copy_source =
        words.starts_with("drave consume orders") && words.contains("--output json");
    if is_copy_source {
        write_transactions(shell);
    } else if words.starts_with("drave consume") && !words.contains("--timeout-ms") {
        // A timeout ends the command in place of Ctrl-C.
        line = line.replacen("drave consume", "drave consume --timeout-ms 3000", 1);
    } else if words == "drave mirror promote old" {
        line += " --quiet-period 1";
    } else if words.starts_with("drave txn describe") {
        let kafka = shell.kafka();
        let mut open = Producer::start(&kafka, Protocol::One, "payments", 600_000);
        assert_eq!(open.produce("orders", 0, "open"), code::NONE);
    } else if words.starts_with("drave user add") && !words.contains("--password-file") {
        line += " < alice.txt";
    }

    let output = shell.run(&line);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let printed = [printed.as_str(), &*String::from_utf8_lossy(&output.stderr)].concat();
    let succeeded = output.status.success();
    let is_expected = match expect {
        Prints(text) => succeeded && printed.contains(text) && !printed.contains("is unhealthy"),
        Refuses(text) => output.status.code() == Some(1) && printed.contains(text),
        Then(_) | Skip => succeeded,
    };
    assert!(
        is_expected,
        "{example}: unexpected result, {}:\n{printed}",
        output.status
    );
    if let Then(condition) = expect {
        let holds = || shell.run(condition).status.success().then_some(());
        eventually(&format!("`{condition}` after {example}"), holds);
    }
    if words.contains("drave produce copy") {
        check_copy(shell, example);
    }
}

/// Adds an aborted record, a committed record and a record with a header to `orders`.
fn write_transactions(shell: &Shell) {
    let kafka = shell.kafka();
    for (value, commit) in [("aborted", false), ("committed", true)] {
        let mut producer = Producer::start(&kafka, Protocol::One, value, 60_000);
        assert_eq!(producer.produce("orders", 0, value), code::NONE);
        assert_eq!(producer.end(commit), code::NONE);
    }
    shell.output("echo traced | drave produce orders --header trace=7");
}

/// The copy must have exactly the committed records of `orders`.
fn check_copy(shell: &Shell, example: &Example) {
    let fields = ["partition", "key", "value", "timestamp", "headers"];
    let fields = &fields[usize::from(example.line.contains("--repartition"))..];
    let [source, copy] = ["orders", "copy"].map(|topic| {
        let row = |record: &Value| -> Vec<String> {
            fields
                .iter()
                .map(|field| record[*field].to_string())
                .collect()
        };
        let mut rows: Vec<_> = records(shell, topic).iter().map(row).collect();
        rows.sort();
        rows
    });
    assert_eq!(copy, source, "{example}");
    let has = |value: &str| copy.iter().flatten().any(|it| it.contains(value));
    assert!(has("committed") && !has("aborted"), "{example}: {copy:?}");
}

fn records(shell: &Shell, topic: &str) -> Vec<Value> {
    let options = "--from beginning --committed-only --timeout-ms 3000 --output json";
    let printed = shell.output(&format!("drave consume {topic} {options}"));
    printed
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The sorted values of a topic's committed records.
pub(super) fn values(shell: &Shell, topic: &str) -> Vec<String> {
    let value = |record: &Value| record["value"].as_str().unwrap().to_owned();
    let mut values: Vec<String> = records(shell, topic).iter().map(value).collect();
    values.sort();
    values
}
