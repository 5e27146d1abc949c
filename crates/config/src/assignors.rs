//! The setting `group.consumer.assignors`.

use super::dynamic::split;
use super::value::Value;

/// The assignors that consumer groups can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerAssignors {
    default: &'static str,
    alternative: Option<&'static str>,
}

impl ConsumerAssignors {
    /// The short names of the assignors. There is at least one, and the first is the default.
    pub fn names(self) -> impl DoubleEndedIterator<Item = &'static str> + Clone {
        std::iter::once(self.default).chain(self.alternative)
    }
}

impl Default for ConsumerAssignors {
    fn default() -> ConsumerAssignors {
        ConsumerAssignors {
            default: "uniform",
            alternative: Some("range"),
        }
    }
}

impl Value for ConsumerAssignors {
    fn parse(text: &str) -> Result<Self, String> {
        let names: Option<Vec<_>> = split(text).map(short_name).collect();
        let Some([default, others @ ..]) = names.as_deref() else {
            return Err(
                "a list of the built-in assignors uniform and range is expected".to_owned(),
            );
        };
        Ok(ConsumerAssignors {
            default,
            alternative: others.iter().copied().find(|name| name != default),
        })
    }
    fn show(&self) -> String {
        self.names().collect::<Vec<_>>().join(",")
    }
}

fn short_name(name: &str) -> Option<&'static str> {
    match name {
        "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => {
            Some("uniform")
        }
        "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Some("range"),
        _ => None,
    }
}
