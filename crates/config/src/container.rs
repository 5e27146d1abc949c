//! `drave server --in-container`: the files and volumes that Kafka's images use, and defaults for a
//! process with its own network. Outside a container none of this applies, and neither do `KAFKA_*`
//! variables, which may be set for another program.

use std::path::{Path, PathBuf};

use drave_primitives::text;

use super::draft::Draft;
use super::listeners;
use super::sources::{Entry, Source};
use crate::protocol::SecurityProtocol;

const DEFAULT_DATA: &str = "/var/lib/drave";
const SECRETS: &str = "/etc/kafka/secrets";

/// Paths at which the Apache and Bitnami images expect a mounted configuration.
const MOUNTED_PROPERTIES: [&str; 3] = [
    "mnt/shared/config/server.properties",
    "bitnami/kafka/config/server.properties",
    "opt/bitnami/kafka/config/server.properties",
];

/// The data directories of Kafka's images, each with the mount points that contain it.
const KAFKA_DATA: [(&str, &[&str]); 4] = [
    ("/var/lib/kafka/data", &["/var/lib/kafka"]),
    ("/tmp/kafka-logs", &[]),
    ("/tmp/kraft-combined-logs", &[]),
    ("/bitnami/kafka/data", &["/bitnami/kafka", "/bitnami"]),
];

/// The file system of a container.
#[derive(Clone)]
pub(crate) struct Container {
    /// `/`, except in tests.
    pub root: PathBuf,
    pub mount_points: Vec<String>,
}

impl Container {
    pub(crate) fn current() -> Container {
        let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        let mounts = String::from_utf8_lossy(&mounts);
        let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
        Container {
            root: "/".into(),
            mount_points: points.map(str::to_owned).collect(),
        }
    }

    /// The mounted `server.properties`. An inaccessible file is returned too, so that its error is
    /// reported.
    pub(crate) fn properties(&self) -> Option<PathBuf> {
        let mut paths = MOUNTED_PROPERTIES.iter().map(|path| self.root.join(path));
        paths.find(|path| path.try_exists().unwrap_or(true))
    }

    /// Applies the container defaults: addresses that are reachable from outside the container, the
    /// data directory and the TLS stores.
    pub(crate) fn complete(&self, draft: &mut Draft) {
        if !draft.has("listen") && !draft.has("listeners") && !draft.has("advertised.listeners") {
            draft.derive("listen", "0.0.0.0:9092");
            if draft.config.advertise.is_none() {
                draft.derive("advertise", "localhost:9092");
            }
        }
        if !draft.has("http_listen") {
            draft.derive("http_listen", "0.0.0.0:9644");
        }
        self.complete_data(draft);
        if listeners::protocols(&draft.config).any(SecurityProtocol::has_tls) {
            complete_stores(draft);
        }
    }

    /// Places the data directory on the volume that was mounted for Kafka. Keeps the default
    /// directory instead if the broker's data is already there.
    fn complete_data(&self, draft: &mut Draft) {
        let is_mounted = |path: &str| self.mount_points.iter().any(|point| point == path);
        let volumes: Vec<&str> = (KAFKA_DATA.into_iter())
            .filter(|(data, above)| is_mounted(data) || above.iter().any(|it| is_mounted(it)))
            .map(|(data, _)| data)
            .collect();
        let default_has_data = draft.has_data(Path::new(DEFAULT_DATA));
        match draft.applied.get("data").cloned() {
            // Earlier versions ignored these two sources, so the data is in the default directory.
            Some(entry)
                if matches!(entry.source, Source::Properties | Source::BitnamiVariable)
                    && draft.config.data != Path::new(DEFAULT_DATA)
                    && default_has_data
                    && !draft.has_data(&draft.config.data) =>
            {
                let text = format!("is ignored, because {DEFAULT_DATA} already has data");
                draft.warn(&entry, &text);
                draft.derive("data", DEFAULT_DATA);
            }
            Some(_) => {}
            None if default_has_data || volumes.is_empty() => draft.derive("data", DEFAULT_DATA),
            None => {
                if volumes.len() > 1 {
                    draft.report.errors.push(format!(
                        "configuration: there are volumes for {}: set KAFKA_LOG_DIRS to one of them",
                        volumes.join(" and ")
                    ));
                    return;
                }
                draft.derive("data", volumes[0]);
            }
        }
        let data = &draft.config.data;
        let is_used = |volume: &&str| data.starts_with(volume.trim_end_matches("/data"));
        if let Some(volume) = volumes.first().filter(|_| !volumes.iter().any(is_used)) {
            let data = data.display();
            let warning = format!("the volume for {volume} is not used: the data is in {data}");
            draft.report.warnings.push(warning);
        }
    }
}

/// Derives the keystore and truststore settings from the file names that the Apache and Confluent
/// images use. If a store's location is set explicitly, its password files are ignored too.
fn complete_stores(draft: &mut Draft) {
    type Passwords = &'static [(&'static str, &'static str)];
    const STORES: [(&str, &str, Passwords); 2] = [
        (
            "ssl.keystore.filename",
            "ssl.keystore.location",
            &[
                ("ssl.keystore.credentials", "ssl.keystore.password"),
                ("ssl.key.credentials", "ssl.key.password"),
            ],
        ),
        (
            "ssl.truststore.filename",
            "ssl.truststore.location",
            &[("ssl.truststore.credentials", "ssl.truststore.password")],
        ),
    ];
    for (filename, location, passwords) in STORES {
        let Some(filename) = draft.checked(filename).filter(|_| !draft.has(location)) else {
            continue;
        };
        draft.derive(location, format!("{SECRETS}/{}", filename.value));
        for (credentials, password) in passwords {
            let Some(entry) = draft.checked(credentials).filter(|_| !draft.has(password)) else {
                continue;
            };
            // The message omits the file's name: a common mistake is to give the password itself.
            match text::read_file(&draft.resolve(&Path::new(SECRETS).join(&entry.value))) {
                Ok(text) => {
                    let value = text.trim().to_owned();
                    draft.apply(password, Entry { value, ..entry });
                }
                Err(error) => {
                    let text = format!("must name a readable file in {SECRETS}: {error}");
                    draft.refuse(&entry, &text);
                }
            }
        }
    }
}
