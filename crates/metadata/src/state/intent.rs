//! The operator's and the balancer's intent for a broker, recorded in its dynamic configs so that
//! every controller knows it.
//!
//! | config | set by | meaning |
//! | --- | --- | --- |
//! | `cordoned.log.dirs=*` | drain | the broker gets no new replicas at all |
//! | `balancer.fill=true` | the balancer | the broker is new, or lost its replicas while down |
//! | `balancer.fill=false` | a reassignment that empties the broker | the balancer keeps it empty |

use crate::state::command::{Command, ConfigResource};
use crate::state::image::Image;
use crate::state::topic_configs::{CORDONED, FILL};

impl Image {
    /// Whether a broker gets no new replicas.
    pub fn is_cordoned(&self, broker: u32) -> bool {
        let of = |name: &str| self.broker_config(name, CORDONED);
        let value = of(&broker.to_string()).or_else(|| of(""));
        value.is_some_and(|value| !value.is_empty())
    }

    /// The registered brokers that may get new replicas.
    pub(crate) fn open_brokers(&self) -> impl Iterator<Item = u32> {
        let brokers = self.brokers.keys().copied();
        brokers.filter(|it| !self.is_cordoned(*it))
    }

    /// The broker's own `balancer.fill`, if it is set.
    pub fn fill(&self, broker: u32) -> Option<bool> {
        let value = self.broker_config(&broker.to_string(), FILL)?;
        Some(value.eq_ignore_ascii_case("true"))
    }

    /// Whether an operator has emptied the broker, and no partition was assigned to it since.
    pub fn is_emptied(&self, broker: u32) -> bool {
        self.fill(broker) == Some(false) && !self.is_assigned_partitions(broker)
    }

    /// Whether any partition is assigned to the broker. Replicas that are leaving don't count.
    pub fn is_assigned_partitions(&self, broker: u32) -> bool {
        let mut partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        partitions.any(|placed| placed.replicas.iter().any(|it| it.broker == broker))
    }
}

impl Command {
    /// Sets or deletes a broker's `balancer.fill`.
    pub fn set_fill(broker: u32, fill: Option<bool>) -> Command {
        Command::AlterConfigs {
            resource: ConfigResource::Broker(broker.to_string()),
            changes: vec![(FILL.to_owned(), fill.map(|fill| fill.to_string()))],
            replace_all: false,
        }
    }

    /// Builds the command that cordons or uncordons a broker. It also resets `balancer.fill`.
    pub(crate) fn set_cordon(broker: u32, is_cordoned: bool) -> Command {
        let cordon = is_cordoned.then(|| "*".to_owned());
        Command::AlterConfigs {
            resource: ConfigResource::Broker(broker.to_string()),
            changes: vec![(CORDONED.to_owned(), cordon), (FILL.to_owned(), None)],
            replace_all: false,
        }
    }
}
