//! Driver programs, which are called as `DRIVER VERB ID HOST` (`docs/ACCEPTANCE.md`). The shipped
//! drivers are shell scripts with the same interface as a user's program.

use std::collections::BTreeMap;
use std::path::{Path, absolute};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::future::try_join_all;

use super::calls::Call;
use crate::durability::verb::Verb;

const SHIPPED: [(&str, &str); 3] = [
    ("ssh", include_str!("../../../drivers/ssh.sh")),
    ("docker", include_str!("../../../drivers/docker.sh")),
    ("kubectl", include_str!("../../../drivers/kubectl.sh")),
];
/// Time limit for a call. A repair that exceeds it is repeated.
const TIMEOUT: Duration = Duration::from_secs(300);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// A driver should end a fault by itself after this time. No scenario holds a fault as long.
const FAULT_SECONDS_MAX: u32 = 120;

/// A driver program that has access to all brokers.
pub struct Program {
    words: Vec<String>,
    brokers: BTreeMap<u32, Broker>,
}

struct Broker {
    advertised_host: String,
    port: String,
    host: String,
    /// The unit, container or pod; empty for the driver's default.
    name: String,
    /// The output of `check`.
    checked: String,
}

impl Broker {
    /// The rest of the line with this prefix in the output of `check`.
    fn reported(&self, prefix: &str) -> Option<&str> {
        self.checked.lines().find_map(|it| it.strip_prefix(prefix))
    }

    fn name(&self) -> &str {
        self.reported("name=").unwrap_or(&self.name)
    }
}

impl Program {
    /// The command of a shipped driver or of the user's program. A shipped driver is written to
    /// `folder`, so that the user can read it and repeat a repair.
    pub fn command(driver: &str, folder: &Path) -> anyhow::Result<Vec<String>> {
        let text = |path: &Path| anyhow::Ok(absolute(path)?.display().to_string());
        if let Some((name, script)) = SHIPPED.iter().find(|(name, _)| *name == driver) {
            let path = text(&folder.join(format!("{name}-driver.sh")))?;
            std::fs::write(&path, script).with_context(|| path.clone())?;
            return Ok(vec!["sh".to_owned(), path]);
        }
        ensure!(
            Path::new(driver).is_file(),
            "unknown driver `{driver}`: expected up, ssh, docker, kubectl, or the path of a program"
        );
        Ok(vec![text(Path::new(driver))?])
    }

    /// Calls `check` for each broker, which is given by id and address. `words` are the driver's
    /// command. `hosts` and `names` have the form `[ID=]TEMPLATE`.
    pub async fn check(
        words: Vec<String>,
        addresses: &[(u32, String)],
        [hosts, names]: [&[String]; 2],
    ) -> anyhow::Result<Program> {
        let mut brokers = BTreeMap::new();
        for (id, address) in addresses {
            let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
            let host = host.trim_matches(['[', ']']);
            let broker = Broker {
                advertised_host: host.to_owned(),
                port: port.to_owned(),
                host: expand(hosts, *id, host).unwrap_or_else(|| host.to_owned()),
                name: expand(names, *id, host).unwrap_or_default(),
                checked: String::new(),
            };
            // A user's driver could pass such a host to a command as an option.
            ensure!(
                !broker.host.starts_with('-'),
                "the host of broker {id} begins with `-`"
            );
            brokers.insert(*id, broker);
        }
        for (id, _) in hosts.iter().chain(names).filter_map(|it| split_id(it)) {
            ensure!(brokers.contains_key(&id), "the cluster has no broker {id}");
        }
        let mut program = Program { words, brokers };
        let checks = program.brokers.keys().map(async |id| {
            let checked = program.call("check", *id, None).run().await;
            checked.with_context(|| format!("the driver has no access to broker {id}"))
        });
        let outputs = try_join_all(checks).await?;
        for (broker, output) in program.brokers.values_mut().zip(outputs) {
            broker.checked = output;
        }
        let mut targets = BTreeMap::new();
        for (id, broker) in &program.brokers {
            if let Some(name) = broker.reported("name=")
                && let Some(other) = targets.insert((&broker.host, name), id)
            {
                bail!(
                    "brokers {other} and {id} cannot both be {}",
                    program.target(*id)
                );
            }
        }
        Ok(program)
    }

    /// What the driver acts on for this broker.
    pub fn target(&self, id: u32) -> String {
        let broker = &self.brokers[&id];
        match broker.name() {
            "" => broker.host.clone(),
            name => format!("{name} on {}", broker.host),
        }
    }

    /// The reason why the driver cannot inject this fault into every broker, if any.
    pub(in crate::durability) fn refusal(&self, verb: Verb) -> Option<String> {
        let [verb, _] = verb.names();
        let lacks = |broker: &Broker| !broker.checked.lines().any(|it| it.trim() == verb);
        let (id, broker) = self.brokers.iter().find(|(_, broker)| lacks(broker))?;
        let reason = broker.reported(&format!("{verb}:"));
        let reason = reason
            .unwrap_or("its `check` does not list the verb")
            .trim();
        Some(format!("the driver cannot {verb} broker {id}: {reason}"))
    }

    /// Whether the driver's `isolate` also cuts a broker off from its clients.
    pub(super) fn isolates_clients(&self) -> bool {
        let mut brokers = self.brokers.values();
        brokers.any(|it| it.reported("isolates-clients").is_some())
    }

    /// The calls that inject and repair a fault.
    pub(super) fn calls(&self, verb: Verb, id: u32) -> anyhow::Result<[Call; 2]> {
        let only_peer = match verb {
            Verb::Cut { peer } => Some(peer),
            _ => None,
        };
        for id in only_peer.into_iter().chain([id]) {
            ensure!(
                self.brokers.contains_key(&id),
                "broker {id} has joined the cluster during the run"
            );
        }
        Ok(verb.names().map(|name| self.call(name, id, only_peer)))
    }

    fn call(&self, verb: &str, id: u32, only_peer: Option<u32>) -> Call {
        let broker = &self.brokers[&id];
        let mut peer_hosts = Vec::new();
        let mut peer_ids = Vec::new();
        for (&other, peer) in &self.brokers {
            if other != id && only_peer.is_none_or(|it| it == other) {
                peer_hosts.push(peer.advertised_host.as_str());
                peer_ids.push(other.to_string());
            }
        }
        let arguments = [verb.to_owned(), id.to_string(), broker.host.clone()];
        Call {
            variables: vec![
                ("DRIVER_NAME", broker.name().to_owned()),
                (
                    "DRIVER_STATE",
                    broker.reported("state=").unwrap_or("").to_owned(),
                ),
                ("DRIVER_PORT", broker.port.clone()),
                ("DRIVER_PEERS", peer_hosts.join(" ")),
                ("DRIVER_PEER_IDS", peer_ids.join(" ")),
                ("DRIVER_SECONDS", FAULT_SECONDS_MAX.to_string()),
            ],
            words: [&self.words[..], &arguments].concat(),
            has_terminal: false,
            timeout: if verb == "check" {
                CHECK_TIMEOUT
            } else {
                TIMEOUT
            },
        }
    }
}

fn split_id(value: &str) -> Option<(u32, &str)> {
    let (id, template) = value.split_once('=')?;
    Some((id.parse().ok()?, template))
}

/// Fills in the broker's own template, or else the one for all brokers.
fn expand(values: &[String], id: u32, host: &str) -> Option<String> {
    let own = values
        .iter()
        .filter_map(|it| split_id(it))
        .rfind(|it| it.0 == id);
    let common = values.iter().rfind(|it| split_id(it).is_none());
    let template = own.map(|it| it.1).or(common.map(String::as_str))?;
    Some(
        template
            .replace("{id}", &id.to_string())
            .replace("{host}", host),
    )
}
