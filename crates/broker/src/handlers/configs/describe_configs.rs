//! DescribeConfigs: the configs of topics, brokers and groups, under Kafka's names and types.

use std::collections::BTreeSet;
use std::sync::Arc;

use drave_base::log_levels;
use drave_config::dynamic::split;
use drave_config::limits::FETCH_BYTES_MAX;
use drave_config::{SETTINGS, ValueType, listeners};
use drave_kafka_server::CloseConnection;
use drave_metadata::controller::placement;
use drave_metadata::state::command::Refusal;
use drave_metadata::state::group_configs::{self, GROUP_CONFIGS, GroupConfig, GroupDefault};
use drave_metadata::state::image::Image;
use drave_metadata::state::topic_configs::{
    self, BROKER_CONFIGS, Kind, Source, Support, TOPIC_CONFIGS, TopicConfig,
};
use drave_primitives::CollectTree;
use drave_protocol::api_versions::KAFKA_VERSION;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;
use tracing_subscriber::filter::LevelFilter;

use super::resources::{
    BROKER, BROKER_LOGGER, GROUP, TOPIC, check_this_broker, invalid_request, without_configs,
};
use crate::broker::Broker;
use crate::handlers::bulk;
use crate::handlers::context::Context;
use crate::handlers::duplicates::distinct_by;
use crate::handlers::lookup::{missing_topic, not_hosted};
use crate::handlers::outcome::nullable_text;

/// Kafka describes these configs only if they are set. Tools assume that a described throttle is in
/// effect.
const OMITTED_BY_DEFAULT: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

pub(crate) async fn describe_configs(
    broker: Arc<Broker>,
    _context: Context,
    request: DescribeConfigsRequest,
) -> Result<DescribeConfigsResponse, CloseConnection> {
    let resources = distinct_by(request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    let partitions = broker.partitions.clone();
    bulk::run(&partitions, resources.len(), move || {
        let describer = Describer {
            broker: &broker,
            image: &broker.metadata.image(),
            synonyms: request.include_synonyms,
            documentation: request.include_documentation,
        };
        let results = resources.into_iter().map(|resource| {
            let result = match describer.describe(&resource) {
                Ok(configs) => DescribeConfigsResult::default()
                    .with_error_message(None)
                    .with_configs(configs),
                Err(refusal) => DescribeConfigsResult::default()
                    .with_error_code(refusal.code)
                    .with_error_message(nullable_text(refusal.message)),
            };
            result
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name)
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    })
    .await
}

/// A broker config that only a restart can change.
struct StaticConfig {
    name: &'static str,
    value_type: ValueType,
    /// `None` if the config is not set; sent as null.
    value: Option<String>,
    is_default: bool,
    /// The default value, if it is known.
    default: Option<String>,
    doc: &'static str,
}

/// Describes resources with the options of one request.
struct Describer<'a> {
    broker: &'a Broker,
    image: &'a Image,
    synonyms: bool,
    documentation: bool,
}

impl Describer<'_> {
    fn describe(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
        let name = resource.resource_name.as_str();
        let mut configs = match resource.resource_type {
            TOPIC => self.topic(name)?,
            BROKER if name.is_empty() => self.cluster(),
            BROKER if name == self.broker.config.node_id.to_string() => self.this_broker(),
            BROKER => {
                return Err(invalid_request(format!(
                    "Unexpected broker id, expected {} or empty string, but received {name}",
                    self.broker.config.node_id
                )));
            }
            BROKER_LOGGER => {
                check_this_broker(self.broker, name)?;
                log_levels::all().into_iter().map(level).collect()
            }
            GROUP if name.is_empty() => {
                return Err(invalid_request("Group name must not be empty"));
            }
            GROUP => self.group(name),
            other => return Err(without_configs(other)),
        };
        configs.retain(|config| {
            let mut omitted = (OMITTED_BY_DEFAULT.iter()).chain(&group_configs::OMITTED_BY_DEFAULT);
            config.config_source != Source::Default as i8 || omitted.all(|it| **it != *config.name)
        });
        if let Some(keys) = resource
            .configuration_keys
            .as_ref()
            .filter(|keys| !keys.is_empty())
        {
            let keys: BTreeSet<&str> = keys.iter().map(|key| key.as_str()).collect_tree();
            configs.retain(|config| keys.contains(config.name.as_str()));
        }
        Ok(configs)
    }

    fn topic(&self, name: &str) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
        if let Some(fault) = drave_metadata::state::names::topic_name_fault(name) {
            return Err(Refusal::new(ResponseError::InvalidTopicException, fault));
        }
        let Some(topic) = self.image.topic(name) else {
            return Err(missing_topic(self.broker, not_hosted()));
        };
        let of = |row: &TopicConfig| {
            topic_configs::topic_values(row, Some(topic), self.image, &self.broker.config)
        };
        Ok(TOPIC_CONFIGS
            .iter()
            .map(|row| self.row(row.name, row, of(row)))
            .collect())
    }

    /// Dynamic defaults of all brokers.
    fn cluster(&self) -> Vec<DescribeConfigsResourceResult> {
        let Some(set) = self.image.broker_configs.get("") else {
            return Vec::new();
        };
        (set.iter())
            .filter_map(|(name, value)| {
                let row = topic_configs::by_broker_name(name)?;
                let values = vec![(row.broker_name, value.clone(), Source::Cluster)];
                Some(self.row(row.broker_name, row, values))
            })
            .collect()
    }

    fn group(&self, name: &str) -> Vec<DescribeConfigsResourceResult> {
        let describe = |row: &GroupConfig| {
            let (default, is_default, value_type) = match row.default {
                GroupDefault::Text(text) => (text.to_owned(), true, ValueType::String),
                GroupDefault::Int(number) => (number.to_string(), true, ValueType::Int),
                GroupDefault::Long(number) => (number.to_string(), true, ValueType::Long),
                GroupDefault::Switch(is_on) => (is_on.to_string(), true, ValueType::Boolean),
                GroupDefault::Setting(key) => {
                    let setting = SETTINGS.iter().find(|setting| setting.key == key);
                    let setting =
                        setting.expect("the default of a group config is a broker setting");
                    let default = setting.value(&self.broker.config);
                    let is_default = default == setting.value(&drave_config::Config::default());
                    (default, is_default, ValueType::Int)
                }
            };
            let mut config = self.static_config(StaticConfig {
                name: row.name,
                value_type,
                value: Some(default),
                is_default,
                default: None,
                doc: row.doc,
            });
            config.read_only = false;
            if let GroupDefault::Setting(key) = row.default {
                for synonym in &mut config.synonyms {
                    synonym.name = StrBytes::from_static_str(key);
                }
            }
            if let Some(value) = group_configs::text(self.image, name, row.name) {
                config.value = nullable_text(value.to_string());
                config.config_source = Source::Group as i8;
                if self.synonyms {
                    config
                        .synonyms
                        .insert(0, synonym(row.name, value.to_string(), Source::Group));
                }
            }
            config
        };
        GROUP_CONFIGS.iter().map(describe).collect()
    }

    fn this_broker(&self) -> Vec<DescribeConfigsResourceResult> {
        let config = &self.broker.config;
        let dynamic = TOPIC_CONFIGS.iter().chain(&*BROKER_CONFIGS).map(|row| {
            let values = topic_configs::broker_values(row, self.image, config);
            self.row(row.broker_name, row, values)
        });
        let defaults = drave_config::Config::default();
        let kafka_names = self.kafka_names();
        let settings = (SETTINGS.iter())
            .filter(|setting| topic_configs::by_broker_name(setting.key).is_none())
            .filter(|setting| kafka_names.iter().all(|config| config.name != setting.key))
            .map(|setting| {
                // A default replication factor of 0 means 3, or the broker count if that is lower.
                // Tools expect the effective value.
                let value = match (setting.key, setting.value(config)) {
                    ("default.replication.factor", rule) if rule == "0" => {
                        let brokers = self.image.brokers.len();
                        placement::replication_factor_default(brokers).to_string()
                    }
                    ("schema.registry.security.protocol", _) => {
                        listeners::registry_protocol(config).name().to_owned()
                    }
                    ("rest.security.protocol", _) => {
                        listeners::rest_protocol(config).name().to_owned()
                    }
                    (_, value) => value,
                };
                let is_set =
                    |value: &String| !value.is_empty() || setting.value_type == ValueType::List;
                let default = setting.value(&defaults);
                self.static_config(StaticConfig {
                    name: setting.key,
                    value_type: setting.value_type,
                    value: Some(value).filter(is_set),
                    is_default: setting.value(config) == default,
                    default: Some(default).filter(is_set),
                    doc: setting.help,
                })
            });
        let mut configs: Vec<_> = dynamic.chain(settings).collect();
        let kafka_names = kafka_names.into_iter();
        configs.extend(kafka_names.map(|config| self.static_config(config)));
        configs.sort_by(|a, b| a.name.as_str().cmp(b.name.as_str()));
        configs
    }

    /// Configs that Kafka's tools expect, and that drave names differently or treats as constants.
    fn kafka_names(&self) -> Vec<StaticConfig> {
        let config = &self.broker.config;
        let list = |urls: Vec<String>| urls.join(",");
        let advertised = self.broker.metadata.endpoints().iter();
        let advertised = advertised.map(|it| format!("{}://{}", it.listener, it.address));
        let listeners = listeners::of(config).unwrap_or_default().into_iter();
        let listeners = listeners.map(|it| format!("{}://{}", it.name, it.address));
        let of = |name, value_type, value: String, is_default, doc| StaticConfig {
            name,
            value_type,
            value: Some(value),
            is_default,
            default: None,
            doc,
        };
        let id = || config.node_id.to_string();
        let directory = config.data.display().to_string();
        use ValueType::{Int, List, String as Text};
        vec![
            of(
                "advertised.listeners",
                List,
                list(advertised.collect()),
                false,
                "Addresses that are advertised to clients.",
            ),
            of("broker.id", Int, id(), false, "Id of this broker."),
            StaticConfig {
                name: "broker.rack",
                value_type: Text,
                value: config.rack.clone(),
                is_default: config.rack.is_none(),
                default: None,
                doc: "Rack of this broker.",
            },
            of(
                "fetch.max.bytes",
                Int,
                FETCH_BYTES_MAX.to_string(),
                true,
                "Maximum size of the records in one Fetch response.",
            ),
            of(
                "inter.broker.protocol.version",
                Text,
                KAFKA_VERSION.to_owned(),
                true,
                "The Kafka version whose client protocol the broker implements.",
            ),
            of(
                "listeners",
                List,
                list(listeners.collect()),
                false,
                "Addresses on which the broker listens for clients.",
            ),
            of("log.dirs", List, directory, false, "The data directory."),
            of("node.id", Int, id(), false, "Id of this broker."),
            of(
                "process.roles",
                List,
                "broker,controller".to_owned(),
                false,
                "Every broker can be the controller.",
            ),
        ]
    }

    fn static_config(&self, mut config: StaticConfig) -> DescribeConfigsResourceResult {
        let is_sensitive = config.value_type == ValueType::Password;
        config.value = config.value.filter(|_| !is_sensitive);
        let source = if config.is_default {
            Source::Default
        } else {
            Source::Static
        };
        let documentation = || StrBytes::from_static_str(config.doc);
        let default = config.default.filter(|_| !config.is_default);
        let default = default.map(|value| (value, Source::Default));
        let values = (config
            .value
            .clone()
            .map(|value| (value, source))
            .into_iter())
        .chain(default);
        let synonyms = values.filter(|_| self.synonyms);
        let synonyms = synonyms.map(|(value, source)| synonym(config.name, value, source));
        let synonyms = synonyms.collect();
        DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str(config.name))
            .with_value(config.value.and_then(nullable_text))
            .with_read_only(true)
            .with_is_sensitive(is_sensitive)
            .with_config_source(source as i8)
            .with_config_type(config.value_type as i8)
            .with_synonyms(synonyms)
            .with_documentation(self.documentation.then(documentation))
    }

    /// Describes a config in [`TOPIC_CONFIGS`]. The first of `values` is in effect, and the rest
    /// are its synonyms.
    fn row(
        &self,
        name: &'static str,
        row: &TopicConfig,
        values: Vec<(&'static str, String, Source)>,
    ) -> DescribeConfigsResourceResult {
        let mut config = DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str(name))
            .with_config_type(row.kind.number())
            .with_documentation(self.documentation.then(|| StrBytes::from_string(doc(row))));
        if let Some((_, value, source)) = values.first() {
            config = config
                .with_value(nullable_text(parsed(row.kind, value)))
                .with_config_source(*source as i8);
        }
        if self.synonyms {
            config.synonyms = values
                .into_iter()
                .map(|(name, value, from)| synonym(name, value, from))
                .collect();
        }
        config
    }
}

/// Normalizes a config value, because Kafka returns the parsed value and not the original text.
pub(crate) fn parsed(kind: Kind, value: &str) -> String {
    let parsed = match kind {
        Kind::Boolean => Some(value.to_ascii_lowercase()),
        Kind::Int(..) | Kind::IntOr(..) | Kind::Long(..) => {
            value.parse::<i64>().ok().map(|it| it.to_string())
        }
        Kind::Double(..) => value
            .parse::<f64>()
            .ok()
            .map(|it| format!("{it:?}").replace('e', "E")),
        Kind::Words(_) | Kind::Replicas => {
            Some(distinct_by(split(value).collect(), |it: &&str| *it).join(","))
        }
        // Free text settings have the kind `List` too.
        Kind::Word(_) | Kind::List => None,
    };
    parsed.unwrap_or_else(|| value.to_owned())
}

fn level((module, level): (String, LevelFilter)) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult::default()
        .with_name(StrBytes::from_string(module))
        .with_value(nullable_text(level.to_string().to_uppercase()))
        .with_config_source(Source::BrokerLogger as i8)
}

fn synonym(name: &'static str, value: String, source: Source) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym::default()
        .with_name(StrBytes::from_static_str(name))
        .with_value(nullable_text(value))
        .with_source(source as i8)
}

fn doc(row: &TopicConfig) -> String {
    match row.support {
        Support::Acts => row.doc.to_owned(),
        Support::NoEffect(reason) => format!("{} Has no effect in drave: {reason}.", row.doc),
    }
}
