//! Computes and validates the result of an operation on one config or log level.

use std::collections::BTreeSet;

use drave_base::log_levels;
use drave_config::Config;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::group_configs::{self, Bounds};
use drave_metadata::state::topic_configs::{self, Kind};
use drave_primitives::CollectTree;
use tracing_subscriber::filter::LevelFilter;

use super::resources::{invalid_config, invalid_request};

/// Kafka's operations of IncrementalAlterConfigs.
pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// An operation on one config.
pub(super) struct Operation<'a> {
    pub(super) name: &'a str,
    /// [`SET`], [`DELETE`], [`APPEND`] or [`SUBTRACT`].
    pub(super) number: i8,
    pub(super) value: Option<&'a str>,
}

/// Alters this broker's log levels until the process exits.
pub(super) fn alter_levels(
    operations: &[Operation<'_>],
    validate_only: bool,
) -> Result<(), Refusal> {
    let known = log_levels::all();
    let change = |operation: &Operation<'_>| {
        let name = operation.name;
        let level = match (operation.number, operation.value) {
            (DELETE, _) if name == log_levels::ROOT => {
                let message = "Removing the log level of the root logger is not allowed";
                return Err(invalid_request(message));
            }
            (DELETE, _) => None,
            (SET, Some("FATAL")) => Some(LevelFilter::ERROR),
            (SET, value) => {
                let level = value.and_then(|value| value.parse().ok());
                Some(level.ok_or_else(|| {
                    let value = value.unwrap_or_default();
                    invalid_config(format!(
                        "Cannot set the log level of {name} to {value} as it is not a supported log \
                         level. Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN"
                    ))
                })?)
            }
            _ => {
                return Err(invalid_request(format!(
                    "Cannot append to or subtract from {name}, because it is not a list"
                )));
            }
        };
        if known.contains_key(name) {
            Ok((name.to_owned(), level))
        } else {
            Err(invalid_config(format!("Logger {name} does not exist!")))
        }
    };
    let changes = operations.iter().map(change).collect::<Result<_, _>>()?;
    if !validate_only {
        log_levels::alter(changes);
    }
    Ok(())
}

/// Like [`change`], but for a config of a group.
pub(super) fn group_change(
    operation: &Operation<'_>,
    config: &Config,
) -> Result<Option<String>, Refusal> {
    let (name, value) = (operation.name, plain_change(operation)?);
    if let Some(value) = &value {
        group_configs::check(name, value)?;
        Bounds::of(config).check(name, value)?;
        if name == group_configs::DEAD_LETTER_TOPIC
            && !value.is_empty()
            && let Some(fault) = group_configs::dead_letter_name_fault(value, config)
        {
            let message = format!("Invalid value {value} for {name}: the topic {fault}.");
            return Err(invalid_config(message));
        }
    }
    Ok(value)
}

/// Like [`change`], but for a non-list config. Does not validate the value.
fn plain_change(operation: &Operation<'_>) -> Result<Option<String>, Refusal> {
    let name = operation.name;
    match (operation.number, operation.value) {
        (DELETE, _) => Ok(None),
        (SET, Some(value)) => Ok(Some(value.trim().to_owned())),
        _ => Err(invalid_config(format!(
            "Cannot append to or subtract from {name}, because it is not a list"
        ))),
    }
}

/// Returns the new value of a config, or `None` to reset it to its default.
pub(super) fn change(
    topic_config: bool,
    operation: &Operation<'_>,
    current: Option<&String>,
) -> Result<Option<String>, Refusal> {
    let name = operation.name;
    let row = if topic_config {
        topic_configs::topic_config(name)
    } else {
        topic_configs::by_broker_name(name)
    };
    let value = match (operation.number, operation.value) {
        // Deleting an unknown config succeeds too.
        (DELETE, _) => return Ok(None),
        // As in Kafka, spaces around a value are dropped.
        (SET, Some(value)) => value.trim().to_owned(),
        (APPEND | SUBTRACT, Some(value)) => {
            let Some(row) =
                row.filter(|row| matches!(row.kind, Kind::List | Kind::Words(_) | Kind::Replicas))
            else {
                return Err(invalid_config(format!(
                    "Config value append is not allowed for config key: {name}"
                )));
            };
            let current = current.map_or(row.default, String::as_str);
            merge_list(current, value, operation.number == APPEND)
        }
        (other, _) => return Err(invalid_request(format!("unknown config operation {other}"))),
    };
    if topic_config {
        topic_configs::check_topic_config(name, &value)?
    } else {
        topic_configs::check_broker_config(name, &value)?
    }
    topic_configs::log_caveat(name, &value);
    Ok(Some(value))
}

/// Appends items to a list, or subtracts them.
fn merge_list(current: &str, words: &str, add: bool) -> String {
    let split = |list| {
        str::split(list, ',')
            .map(str::trim)
            .filter(|it| !it.is_empty())
    };
    let mut list: Vec<&str> = split(current).collect();
    if add {
        let mut known: BTreeSet<&str> = split(current).collect_tree();
        list.extend(split(words).filter(|word| known.insert(word)));
    } else {
        let removed: BTreeSet<&str> = split(words).collect_tree();
        list.retain(|word| !removed.contains(word));
    }
    list.join(",")
}

#[cfg(test)]
mod tests {
    use kafka_protocol::ResponseError;

    use super::*;

    #[test]
    fn config_operations_produce_the_same_values_as_kafka() {
        let invalid = Err(ResponseError::InvalidConfig.code());
        let unknown = Err(ResponseError::InvalidRequest.code());
        let (retention, policy) = ("retention.ms", "cleanup.policy");
        for (name, number, value, expected) in [
            (retention, SET, Some("5"), Ok(Some("5"))),
            (retention, DELETE, None, Ok(None)),
            (retention, APPEND, Some("5"), invalid),
            ("bogus", DELETE, None, Ok(None)),
            ("bogus", SET, Some("5"), invalid),
            (policy, APPEND, Some("delete"), Ok(Some("delete"))),
            (policy, APPEND, Some("compact"), Ok(Some("delete,compact"))),
            (policy, APPEND, Some("burn"), invalid),
            (policy, SUBTRACT, Some("delete"), invalid),
            (retention, 9, Some("5"), unknown),
        ] {
            let operation = Operation {
                name,
                number,
                value,
            };
            let changed = change(true, &operation, None).map_err(|refusal| refusal.code);
            let expected = expected.map(|it| it.map(str::to_owned));
            assert_eq!(changed, expected, "{name} {number} {value:?}");
        }
    }

    #[test]
    fn append_and_subtract_modify_a_list_config() {
        assert_eq!(merge_list("a,b", "c,a", true), "a,b,c");
        assert_eq!(merge_list("a, b", "b", false), "a");
        assert_eq!(merge_list("", "x", true), "x");
    }

    #[test]
    fn the_cost_of_changing_a_list_is_linear() {
        drave_corpus::growth::assert_linear(500, |count| {
            let list = Vec::from_iter((0..count).map(|index| format!("{index}:1"))).join(",");
            move || {
                assert_eq!(merge_list(&list, &list, true), list);
                assert_eq!(merge_list(&list, &list, false), "");
            }
        });
    }
}
