//! Examples in the `--help` of every command. Tests check that each command has examples and that
//! they can be parsed.

use clap::Command;

/// Example command lines by command.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &[&str])] = &[
    ("server", &[
        "drave server --data /var/lib/drave",
        "drave server --config /etc/drave.toml --log debug",
        "drave server --config config/server.properties",
    ]),
    ("config check", &["drave config check /etc/drave.toml"]),
    ("config convert", &["drave config convert server.properties > drave.toml"]),
    ("up", &[
        "drave up --nodes 3", "drave up --nodes 3 --secure", "drave up --remote file:///tmp/bucket",
        "drave up --nodes 3 --data /tmp/try --base-port 19092 --detach", "drave up --temporary",
    ]),
    ("down", &["drave down --data /tmp/try"]),
    ("recover", &[
        "drave recover --config /etc/drave.toml broker-1.json broker-2.json broker-3.json",
        "drave recover --config /etc/drave.toml --lost 2,3",
    ]),
    ("recover report", &["drave recover report --config /etc/drave.toml > broker-1.json"]),
    ("recover restore", &[
        "drave recover restore --config /etc/drave.toml broker-1.json broker-2.json broker-3.json",
    ]),
    ("recover quarantine", &["drave recover quarantine --config /etc/drave.toml"]),
    ("recover new-cluster", &["drave recover new-cluster --config copy1.toml"]),
    ("topic create", &[
        "drave topic create orders --partitions 6 --if-not-exists",
        "drave topic create clicks views --config retention.ms=3600000",
        "drave topic create ledger --partitions 1 --config conditional.append.enable=true",
    ]),
    ("topic list", &["drave topic list", "drave topic list 'orders*' --output json"]),
    ("topic describe", &["drave topic describe orders"]),
    ("topic config", &["drave topic config orders"]),
    ("topic holds", &["drave topic holds", "drave topic holds orders --output json"]),
    ("topic end-hold", &["drave topic end-hold orders", "drave topic end-hold '*' --yes"]),
    ("topic sizes", &[
        "drave topic sizes orders",
        "drave topic sizes --by topic --broker 1",
        "drave topic sizes --by broker --output json",
    ]),
    ("topic alter", &[
        "drave topic alter orders --partitions 12",
        "drave topic alter 'orders*' --config retention.ms=86400000 --delete-config retention.bytes",
    ]),
    ("topic reassign", &[
        "drave topic reassign orders --brokers 1,2,3",
        "drave topic reassign orders --brokers 1,2,3 --replication-factor 3",
        "drave topic reassign orders --partitions 0-3 --replicas 3,1,2",
        "drave topic reassign orders --status",
        "drave topic reassign orders --cancel",
    ]),
    ("topic elect", &["drave topic elect orders"]),
    ("topic trim", &[
        "drave topic trim orders --before-time 7d --dry-run",
        "drave topic trim orders --partitions 0-2 --before-time 15m",
        "drave topic trim orders --all",
    ]),
    ("topic delete", &["drave topic delete 'orders*' --dry-run", "drave topic delete clicks views"]),
    ("produce", &[
        "echo hello | drave produce orders",
        "echo customer-7:paid | drave produce orders --key-separator : --header source=import",
        "echo customer-7 | drave produce customers --tombstones",
        "echo '{\"id\":7}' | drave produce invoices --value-subject invoices-value",
        "echo opened | drave produce ledger --expect-offset 0",
        "drave consume orders --until end --output json | drave produce copy --input json --repartition",
    ]),
    ("consume", &[
        "drave consume orders --from beginning",
        "drave consume orders clicks --from 15m --max-messages 100",
        "drave consume orders --from -10 -f '%p@%o %k=%s\\n'",
        "drave consume orders --from 2h --until 1h",
        "drave consume orders --group billing",
        "drave consume invoices --from beginning --decode",
    ]),
    ("schema list", &["drave schema list", "drave schema list 'invoices*' --versions"]),
    ("schema get", &[
        "drave schema get invoices-value",
        "drave schema get invoices-value --subject-version 1 --output json",
        "drave schema get --id 1",
    ]),
    ("schema register", &[
        "drave schema register invoices-value invoice.avsc",
        "drave schema register carts-value cart.proto --reference item.proto=item:1",
    ]),
    ("schema check", &["drave schema check invoices-value invoice.avsc"]),
    ("schema delete", &[
        "drave schema delete invoices-value --subject-version 1",
        "drave schema delete invoices-value --permanent --dry-run",
    ]),
    ("schema config", &[
        "drave schema config",
        "drave schema config invoices-value --compatibility FULL",
    ]),
    ("schema import", &[
        "drave schema import --from http://registry:8081 --dry-run",
        "drave schema import --from https://registry:8081 --from-config registry.properties",
    ]),
    ("schema export", &["drave schema export --to http://registry:8081"]),
    ("doctor", &[
        "drave doctor --bootstrap 127.0.0.1:9092",
        "drave doctor --bundle cluster.tar.gz --anonymize",
    ]),
    ("cluster status", &["drave cluster status --bootstrap 127.0.0.1:9092"]),
    ("cluster health", &["drave cluster health || echo 'cluster is unhealthy'"]),
    ("cluster erasure", &["drave cluster erasure"]),
    ("cluster features", &["drave cluster features"]),
    ("cluster config", &[
        "drave cluster config",
        "drave cluster config --config log.retention.ms=86400000",
        "drave cluster config --broker 2 --delete-config log.cleaner.threads",
    ]),
    ("cluster verify", &["drave cluster verify", "drave cluster verify orders --repair"]),
    ("cluster add-voter", &["drave cluster add-voter 4"]),
    ("cluster remove-voter", &["drave cluster remove-voter 2"]),
    ("cluster drain", &["drave cluster drain 2", "drave cluster drain 2 --cancel"]),
    ("cluster balance", &["drave cluster balance --dry-run", "drave cluster balance"]),
    ("cluster remove", &["drave cluster remove 4"]),
    ("cluster unregister", &["drave cluster unregister 2"]),
    ("cluster upgrade status", &["drave cluster upgrade status"]),
    ("cluster upgrade finalize", &["drave cluster upgrade finalize"]),
    ("mirror create", &[
        "drave mirror create old --from kafka-1:9092 --topics 'orders.*'",
        "drave mirror create old --from kafka-1:9092 --acls --rate 104857600",
    ]),
    ("mirror update", &["drave mirror update old --topics 'orders.*|payments' --no-rate"]),
    ("mirror list", &["drave mirror list"]),
    ("mirror describe", &["drave mirror describe old --partitions", "drave mirror describe old --wait"]),
    ("mirror verify", &["drave mirror verify old"]),
    ("mirror promote", &[
        "drave mirror promote old",
        "drave mirror promote old --arm",
        "drave mirror promote old --topics 'orders.*' --quiet-period 120",
        "drave mirror promote primary --now",
    ]),
    ("mirror resync", &["drave mirror resync old", "drave mirror resync old --topics orders --partitions 0,3"]),
    ("mirror pause", &["drave mirror pause old"]),
    ("mirror resume", &["drave mirror resume old"]),
    ("mirror delete", &["drave mirror delete old", "drave mirror delete trial --delete-topics"]),
    ("remote status", &["drave remote status", "drave remote status --partitions"]),
    ("remote check", &["drave remote check", "drave remote check --quick"]),
    ("remote list", &["drave remote list", "drave remote list --from s3://backups/prod"]),
    ("remote restore", &[
        "drave remote restore --adopt",
        "drave remote restore --from s3://backups/prod",
        "drave remote restore --topic orders --as orders-before --until 2026-12-17T18:00:00Z",
    ]),
    ("group config", &["drave group config workers", "drave group config workers --config share.retry.backoff.ms=1s"]),
    ("group list", &["drave group list"]),
    ("group describe", &["drave group describe billing"]),
    ("group pause", &["drave group pause workers"]),
    ("group resume", &["drave group resume workers"]),
    ("group reset-offsets", &[
        "drave group reset-offsets billing --topic orders --to-earliest --dry-run",
        "drave group reset-offsets billing --topic orders --to-datetime 2026-12-17T18:00:00Z",
        "drave group reset-offsets billing --shift-by -100",
        "drave group reset-offsets billing --topic orders:0,2 --shift-by 1",
        "drave group reset-offsets invoicing --to-group billing",
        "drave group reset-offsets billing --export",
        "drave group reset-offsets workers --to-earliest --live",
        "drave group reset-offsets billing --from-file offsets.csv",
    ]),
    ("group delete", &["drave group delete billing"]),
    ("group delete-offsets", &["drave group delete-offsets billing --topic orders"]),
    ("acl allow", &["drave acl allow alice write topic:orders", "drave acl allow bob read,describe 'group:billing*'"]),
    ("acl deny", &["drave acl deny '*' delete topic:orders"]),
    ("acl remove", &["drave acl remove alice write topic:orders"]),
    ("acl list", &["drave acl list"]),
    ("acl check", &["drave acl check alice read topic:orders"]),
    ("quota set", &["drave quota set user:alice producer_byte_rate=1048576 consumer_byte_rate=2097152", "drave quota set 'client:*' request_percentage=50"]),
    ("quota list", &["drave quota list"]),
    ("quota delete", &["drave quota delete user:alice"]),
    ("tenant add", &[
        "drave tenant add acme --member alice --partitions-max 100 --quota producer_byte_rate=10485760",
        "drave tenant add acme --partitions-max 200",
    ]),
    ("tenant list", &["drave tenant list"]),
    ("tenant add-member", &["drave tenant add-member acme bob carol"]),
    ("tenant remove-member", &["drave tenant remove-member acme bob"]),
    ("tenant remove", &["drave tenant remove acme"]),
    ("user add", &["drave user add alice", "drave user add alice --password-file alice.txt"]),
    ("user list", &["drave user list"]),
    ("user delete", &["drave user delete alice"]),
    ("cert ca", &["drave cert ca --out certs"]),
    ("cert broker", &["drave cert broker --ca certs --id 1 --name kafka-1.example.com"]),
    ("cert client", &["drave cert client --ca certs --name alice"]),
    ("cert renew", &["drave cert renew --ca certs certs/broker-*.pem"]),
    ("cert revoke", &["drave cert revoke --ca certs certs/alice.pem"]),
    ("txn list", &["drave txn list", "drave txn list --open-for 60"]),
    ("txn describe", &["drave txn describe payments"]),
    ("txn abort", &["drave txn abort payments"]),
    ("producers", &["drave producers orders", "drave producers orders --open"]),
    ("bench produce", &[
        "drave bench produce load",
        "drave bench produce load --records 1000000 --record-bytes 100",
        "drave bench produce load --rate 2000 --linger-ms 0 --output json",
    ]),
    ("bench consume", &["drave bench consume load"]),
    ("bench share", &["drave bench share load --members 6"]),
    ("bench latency", &["drave bench latency probe --records 5000"]),
    ("bench durability", &["drave bench durability", "drave bench durability --driver up --scenario kill-leader", "drave bench durability --duration 1h", "drave bench durability --bootstrap kafka-1:9092 --driver ssh --dry-run"]),
    ("bench check", &["drave bench check histories/drave.jsonl"]),
    ("bench chaos", &["drave bench chaos", "drave bench chaos --seconds 30 --seed 7"]),
    ("version", &["drave version"]),
    ("completion", &[
        "drave completion bash > /etc/bash_completion.d/drave",
        "drave completion zsh > ~/.zfunc/_drave",
    ]),
];

/// Adds the examples to the help of all subcommands.
pub(crate) fn add(command: Command) -> Command {
    below(command, "")
}

fn below(command: Command, path: &str) -> Command {
    let names: Vec<String> = command
        .get_subcommands()
        .map(|command| command.get_name().to_owned())
        .collect();
    names.iter().fold(command, |command, name| {
        let path = format!("{path} {name}").trim_start().to_owned();
        command.mut_subcommand(name, |command| {
            let examples = text(&path);
            below(command, &path).after_help(examples)
        })
    })
}

/// All examples of a command, and the first one of each of its subcommands.
fn text(path: &str) -> String {
    let own = EXAMPLES.iter().find(|(command, _)| *command == path);
    let mut lines: Vec<&str> = own.map_or_else(Vec::new, |(_, lines)| lines.to_vec());
    let within = |command: &str| command.starts_with(&format!("{path} "));
    let below = EXAMPLES.iter().filter(|(command, _)| within(command));
    lines.extend(below.filter_map(|(_, lines)| lines.first()));
    format!("Examples:\n  {}", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use crate::cli::{Cli, command_line};
    use clap::CommandFactory;

    use super::*;

    /// Collects the runnable commands: those that require no subcommand.
    fn leaves(command: &Command, path: &str, found: &mut Vec<String>) {
        for below in command.get_subcommands().filter(|it| !it.is_hide_set()) {
            let path = format!("{path} {}", below.get_name())
                .trim_start()
                .to_owned();
            leaves(below, &path, found);
            if !below.is_subcommand_required_set() {
                found.push(path);
            }
        }
    }

    /// The arguments of each `drave …` in a shell command line.
    fn commands(line: &str) -> Vec<Vec<String>> {
        let mut commands = vec![vec![String::new()]];
        let mut quoted = false;
        for letter in line.chars() {
            let command = commands.last_mut().unwrap();
            match letter {
                '\'' => quoted = !quoted,
                '|' | '>' if !quoted => commands.push(vec![String::new()]),
                ' ' if !quoted => command.push(String::new()),
                letter => command.last_mut().unwrap().push(letter),
            }
        }
        for command in &mut commands {
            command.retain(|word| !word.is_empty());
        }
        commands.retain(|command| command.first().is_some_and(|word| word == "drave"));
        commands
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        let mut known = Vec::new();
        leaves(&Cli::command(), "", &mut known);
        let shown: Vec<&str> = EXAMPLES.iter().map(|(path, _)| *path).collect();
        for path in &known {
            assert!(shown.contains(&path.as_str()), "no example of drave {path}");
        }
        for (path, lines) in EXAMPLES {
            assert!(
                known.iter().any(|known| known == path),
                "drave {path} does not exist"
            );
            for line in *lines {
                let commands = commands(line);
                let shows = |command: &Vec<String>| command[1..].join(" ").starts_with(path);
                assert!(commands.iter().any(shows), "{line}");
                for command in commands {
                    let read = command_line().try_get_matches_from(command);
                    assert!(read.is_ok(), "{line}: {}", read.unwrap_err());
                }
            }
        }
    }
}
