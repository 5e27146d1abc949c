//! The requests for configs and modes. `None` as the subject is the whole registry.

use std::sync::Arc;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::context::{Context, not_permitted};
use super::request::{check_contract_size, invalid_body};
use super::response::Plan;
use super::route::subject_name;
use crate::config::{Config, Level, Mode, name_of};
use crate::error::{
    ApiError, CONFIG_NOT_FOUND, INVALID_LEVEL, INVALID_MODE, INVALID_SUBJECT, MODE_NOT_FOUND,
    Result, UNSUPPORTED_CONFIG,
};
use crate::record::Entry;
use crate::state::Filter;

/// The JSON field names of the compatibility level in config reads and in config writes.
const LEVEL_READ: &str = "compatibilityLevel";
const LEVEL_WRITTEN: &str = "compatibility";

/// The fields of [`Config`].
const FIELDS: [&str; 10] = [
    LEVEL_READ,
    "compatibilityGroup",
    "alias",
    "normalize",
    "validateFields",
    "validateNewSchemas",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

/// The fields that a request sets, by their names in [`Config`]. `null` unsets a field.
pub(super) struct ConfigUpdate(Map<String, Value>);

/// Reads the name of a level or a mode, in any case.
fn from_name<T: DeserializeOwned>(name: &Value) -> Option<T> {
    serde_json::from_value(name.as_str()?.to_ascii_uppercase().into()).ok()
}

fn fields(config: &Config) -> Map<String, Value> {
    match serde_json::to_value(config) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}

impl ConfigUpdate {
    pub(super) fn check(mut fields: Map<String, Value>) -> Result<ConfigUpdate> {
        check_contract_size("the config", &fields)?;
        if let Some(level) = fields.remove(LEVEL_WRITTEN) {
            fields.insert(LEVEL_READ.to_owned(), level);
        }
        if let Some(name) = fields.get_mut(LEVEL_READ).filter(|it| !it.is_null()) {
            let message = "Invalid compatibility level. Use NONE, BACKWARD, BACKWARD_TRANSITIVE, \
                           FORWARD, FORWARD_TRANSITIVE, FULL or FULL_TRANSITIVE.";
            let level = from_name::<Level>(name);
            *name = json!(level.ok_or_else(|| ApiError::new(INVALID_LEVEL, message))?);
        }
        for value in fields.values_mut().filter(|value| **value == "") {
            *value = Value::Null;
        }
        if let Some(Value::String(alias)) = fields.get_mut("alias") {
            *alias = subject_name(alias)?.to_owned();
        }
        (fields.iter()).try_for_each(|(name, value)| check_supported(name, value))?;
        Ok(ConfigUpdate(fields))
    }
}

/// Refuses a field that would have no effect. STRICT is the only compatibility policy.
fn check_supported(name: &str, value: &Value) -> Result<()> {
    let is_strict = value
        .as_str()
        .is_some_and(|it| it.eq_ignore_ascii_case("STRICT"));
    if FIELDS.contains(&name) || value.is_null() || (name == "compatibilityPolicy" && is_strict) {
        return Ok(());
    }
    let message = format!(
        "The config field '{name:.100}' is not supported. Remove it from the request. The supported \
         fields are {LEVEL_WRITTEN}, {}, and compatibilityPolicy with the value STRICT.",
        FIELDS[1..].join(", ")
    );
    Err(ApiError::new(UNSUPPORTED_CONFIG, message))
}

#[derive(Deserialize)]
pub(super) struct ModeBody {
    #[serde(default)]
    mode: Value,
}

impl ModeBody {
    pub(super) fn check(self) -> Result<Mode> {
        let message = "Invalid mode. Use READWRITE, READONLY, READONLY_OVERRIDE or IMPORT.";
        from_name(&self.mode).ok_or_else(|| ApiError::new(INVALID_MODE, message))
    }
}

/// The subject of a request that asks only for the subject's own setting.
fn own_setting_of<'s>(cx: &Context<'_>, subject: Option<&'s str>) -> Option<&'s str> {
    subject.filter(|_| !cx.query.flag("defaultToGlobal"))
}

pub(super) fn get_config(cx: Context<'_>, subject: Option<&str>) -> Result<Plan> {
    let Some(name) = own_setting_of(&cx, subject) else {
        return Plan::json(&cx.state.effective_config(subject));
    };
    Plan::json(cx.state.config(subject).ok_or_else(|| {
        let message =
            format!("Subject '{name}' does not have subject-level compatibility configured");
        ApiError::new(CONFIG_NOT_FOUND, message)
    })?)
}

pub(super) fn put_config(
    cx: Context<'_>,
    subject: Option<&str>,
    update: &ConfigUpdate,
) -> Result<Plan> {
    cx.writable_mode(subject)?;
    let old = cx.state.config(subject);
    let mut merged = old.map(fields).unwrap_or_default();
    merged.extend(update.0.clone());
    let new: Config = serde_json::from_value(merged.into()).map_err(invalid_body)?;
    check_contract_size("the config", &new)?;
    if subject.is_none() && new.alias.is_some() {
        let message = "The global config cannot have an alias";
        return Err(ApiError::new(INVALID_SUBJECT, message));
    }
    for rule_set in new.default_rule_set.iter().chain(&new.override_rule_set) {
        rule_set.validate()?;
    }
    let mut response = fields(&new);
    let details = describe(&response);
    let level = response.remove(LEVEL_READ);
    let level = level.or_else(|| subject.is_none().then(|| json!(Level::default())));
    response.extend(level.map(|level| (LEVEL_WRITTEN.to_owned(), level)));
    let new = Some(new).filter(|new| *new != Config::default());
    let is_changed = old != new.as_ref();
    let entry = is_changed.then(|| Entry::Config(subject.map(Arc::from), new.map(Arc::new)));
    Ok(Plan::json(&response)?.changing(Vec::from_iter(entry), details))
}

/// Describes a config for the audit log. Metadata and rules can be large or sensitive, so they are
/// only named.
fn describe(config: &Map<String, Value>) -> Vec<(&'static str, String)> {
    let text = |name| Some(config.get(name)?.as_str()?.to_owned());
    let level = text(LEVEL_READ).map(|level| (LEVEL_WRITTEN, level));
    let alias = text("alias").map(|alias| ("alias", alias));
    let names = config.keys().map(String::as_str).collect::<Vec<_>>();
    let names = ("fields", names.join(","));
    level.into_iter().chain(alias).chain([names]).collect()
}

pub(super) fn delete_config(cx: Context<'_>, subject: Option<&str>) -> Result<Plan> {
    cx.writable_mode(subject)?;
    let old = cx.state.config(subject);
    let plan = match (subject, old) {
        (None, _) => Plan::json(&cx.state.effective_config(None)),
        (Some(_), Some(old)) => Plan::json(old),
        (Some(name), None) => Err(ApiError::subject_not_found(name)),
    };
    let entry = old.map(|_| Entry::Config(subject.map(Arc::from), None));
    Ok(plan?.changing(Vec::from_iter(entry), Vec::new()))
}

pub(super) fn get_mode(cx: Context<'_>, subject: Option<&str>) -> Result<Plan> {
    let mode = match own_setting_of(&cx, subject) {
        None if cx.is_mirrored() => Mode::ReadOnly,
        None => cx.state.effective_mode(subject),
        Some(name) => cx.state.mode(subject).ok_or_else(|| {
            let message = format!("Subject '{name}' does not have subject-level mode configured");
            ApiError::new(MODE_NOT_FOUND, message)
        })?,
    };
    Plan::json(&json!({"mode": mode}))
}

pub(super) fn put_mode(cx: Context<'_>, subject: Option<&str>, mode: Mode) -> Result<Plan> {
    cx.check_not_mirrored()?;
    let has_versions = match subject {
        Some(name) => cx.subject(name, Filter::Live).is_ok(),
        None => cx.state.live_subjects > 0,
    };
    let begins_import = mode == Mode::Import && cx.state.effective_mode(subject) != Mode::Import;
    if begins_import && has_versions && !cx.query.flag("force") {
        return Err(not_permitted(
            "Cannot import since found existing subjects. Set force=true to import beside them.",
        ));
    }
    let old = cx.state.mode(subject);
    let is_changed = old.or(subject.is_none().then(Mode::default)) != Some(mode);
    let entry = is_changed.then(|| Entry::Mode(subject.map(Arc::from), Some(mode)));
    let details = vec![("mode", name_of(mode))];
    Ok(Plan::json(&json!({"mode": mode}))?.changing(Vec::from_iter(entry), details))
}

pub(super) fn delete_mode(cx: Context<'_>, subject: Option<&str>) -> Result<Plan> {
    cx.check_not_mirrored()?;
    let old = cx.state.mode(subject);
    if let (Some(name), None) = (subject, old) {
        return Err(ApiError::subject_not_found(name));
    }
    let entry = old.map(|_| Entry::Mode(subject.map(Arc::from), None));
    let plan = Plan::json(&json!({"mode": old.unwrap_or_default()}))?;
    Ok(plan.changing(Vec::from_iter(entry), Vec::new()))
}
