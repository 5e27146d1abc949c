//! `DRAVE_*` environment variables that are no settings, and misspelt ones.

use super::{OfListeners, SETTINGS, TopicDefaults, nearest};

/// Set when the broker restarts itself because of damage: describes it to the new process.
pub(crate) const DAMAGE_FOUND: &str = "DRAVE_DAMAGE_FOUND";
/// Variables that drave reads besides the settings.
const OTHERS: &[&str] = &[
    "DRAVE_CONFIG",
    "DRAVE_CONFIG_ERROR_STATUS",
    "DRAVE_BOOTSTRAP",
    "DRAVE_COMMAND_CONFIG",
    "DRAVE_PROFILE",
    DAMAGE_FOUND,
];
/// Prefixes of variables that drave ignores. Kubernetes sets the first two in every container when
/// a service is called `drave`; tests set the others.
const FOREIGN: &[&str] = &["DRAVE_PORT", "DRAVE_SERVICE_", "DRAVE_TEST_"];

/// Returns unknown `names` that begin with `DRAVE_`, each with the variable that may be meant.
pub(crate) fn unknown_variables(
    names: impl IntoIterator<Item = String>,
) -> Vec<(String, Option<String>)> {
    let is_known = |name: &str| {
        OTHERS.contains(&name)
            || FOREIGN.iter().any(|foreign| name.starts_with(foreign))
            || SETTINGS.iter().any(|setting| setting.variable() == name)
            || (name.strip_prefix("DRAVE_"))
                .is_some_and(|key| TopicDefaults::has(&key.to_lowercase()) || OfListeners::has(key))
    };
    let unknown = names.into_iter().filter_map(|name| {
        let key = name.strip_prefix("DRAVE_")?.to_lowercase();
        let near = nearest(&key.replace('_', "."));
        let near = near.map(|key| format!("DRAVE_{}", super::canonical(key).to_uppercase()));
        (!is_known(&name)).then_some((name, near))
    });
    unknown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_variable_is_reported_with_the_nearest_one() {
        let names = [
            "PATH",
            "DRAVE_NUM_PARTITIONS",
            "DRAVE_NUM_PARTITION",
            "DRAVE_CONFIG",
            "DRAVE_PORT_9092_TCP",
            "DRAVE_XYZ",
        ];
        let unknown = unknown_variables(names.map(str::to_owned));
        let near = Some("DRAVE_NUM_PARTITIONS".to_owned());
        assert_eq!(
            unknown,
            [
                ("DRAVE_NUM_PARTITION".to_owned(), near),
                ("DRAVE_XYZ".to_owned(), None)
            ]
        );
    }
}
