//! Assembles a broker's configuration from a file, variables and flags, in this order of
//! precedence.

use std::path::Path;

use drave_base::http_client::Proxies;

use super::draft::Draft;
use super::report::{ConfigError, Report};
use super::sources::{self, Entry, Source};
use super::{
    Config, Overrides, canonical, cluster_id_file, kafka_defaults, listeners, membership,
    peer_security, placeholders,
};

impl Config {
    /// Reads and validates the configuration. The report has the warnings.
    pub fn load(
        file: Option<&Path>,
        overrides: &Overrides,
    ) -> Result<(Config, Report), ConfigError> {
        let container = overrides.container.as_ref();
        let mounted = container.and_then(|container| container.properties());
        let entries = match file.or(mounted.as_deref()) {
            Some(path)
                if path
                    .extension()
                    .is_some_and(|it| it.eq_ignore_ascii_case("properties")) =>
            {
                sources::properties_file(path)
            }
            Some(path) => sources::toml_file(path),
            None => Ok(Vec::new()),
        };
        let Draft {
            config, mut report, ..
        } = assemble(entries.map_err(ConfigError::new)?, overrides);
        if let (Some(file), Some(mounted)) = (file, &mounted)
            && file != mounted
        {
            let (file, mounted) = (file.display(), mounted.display());
            report.errors.push(format!(
                "configuration: {mounted} would not be read, because the config file is {file}: \
                 remove one of them"
            ));
        }
        if report.errors.is_empty() {
            Ok((config, report))
        } else {
            Err(ConfigError(report))
        }
    }
}

/// Applies the overrides and the defaults to the entries of a file, and runs all checks.
pub(crate) fn assemble(mut entries: Vec<Entry>, overrides: &Overrides) -> Draft {
    let container = overrides.container.as_ref();
    let has_properties = entries.iter().any(|it| it.source == Source::Properties);
    if container.is_some() {
        entries.extend(sources::kafka_variables(&overrides.variables));
    }
    entries.extend(sources::drave_variables(&overrides.variables));
    entries.extend(overrides.flags.iter().cloned());
    let variable = |name: &str| {
        let found = overrides.variables.iter().find(|it| it.0 == name);
        found.map(|(_, value)| value.clone())
    };
    let mut errors = placeholders::resolve(&mut entries, &variable);
    errors.extend(Proxies::of(&variable).err().map(|it| it.to_string()));
    let is_single_replica = (entries.iter())
        .filter(|it| canonical(&it.key) == "offsets_topic_replication_factor")
        .max_by_key(|it| it.source)
        .is_some_and(|it| it.value == "1");

    let root = container.map_or("/".into(), |container| container.root.clone());
    let mut draft = Draft::new(entries, root);
    draft.report.errors.append(&mut errors);
    kafka_defaults::complete_listeners(&mut draft, has_properties, container.is_some());
    if let Some(container) = container {
        container.complete(&mut draft);
    }
    membership::check_quorum(&mut draft, is_single_replica);
    membership::complete_sole_voter(&mut draft);
    if has_properties || container.is_some() {
        membership::complete_peer_listener(&mut draft);
    }
    peer_security::check(&mut draft);
    kafka_defaults::complete_authorizer(&mut draft);
    kafka_defaults::check_bitnami_client_auth(&mut draft);
    check_data(&mut draft);
    cluster_id_file::complete(&mut draft, overrides);

    let is_given = |key: &str| {
        let entry = draft.applied.get(key);
        entry.is_some_and(|it| it.source != Source::Derived || key == "listeners")
    };
    let contradiction = listeners::contradiction(is_given);
    draft
        .invalid
        .extend(contradiction.as_ref().map(|_| "listeners"));
    let problems = draft.config.problems(&draft.invalid);
    let problems = contradiction.into_iter().chain(problems);
    (draft.report.errors).extend(problems.map(|problem| format!("configuration: {problem}")));
    draft
}

/// Checks the data directory setting. A broker supports only one data directory.
fn check_data(draft: &mut Draft) {
    let data = draft.config.data.clone();
    if let Some(entry) = draft.applied.get("data").cloned()
        && entry.value.contains(',')
        && !draft.resolve(&data).is_dir()
    {
        let text = "lists several directories, but a broker has one data directory: combine the \
                    disks with RAID or LVM, or run one broker per disk";
        draft.refuse(&entry, text);
    }
    if let Some(entry) = draft.checked("metadata.log.dir")
        && Path::new(&entry.value) != data
    {
        let text = format!(
            "is ignored: the metadata is stored with the records, in {}",
            data.display()
        );
        draft.warn(&entry, &text);
    }
}
