//! Describes the changes of mirrors, remote storage and roles for the audit log, without secrets.

use drave_api::mirror::{self, AlterMirror};
use drave_api::remote;
use drave_api::restore::{Choice, Options};
use drave_api::role::AlterRole;
use drave_auth::audit::event::text;
use drave_metadata::state::image::Image;
use drave_metadata::state::mirror_schemas::is_valid_url;
use drave_remote::format::split_region;
use serde_json::{Value, json};

use super::Described;
use super::descriptions::{ON_CLUSTER, change, named};
use super::queries::MutatingQuery;

/// The `api` under which the audit log records these changes. Its fields are a stable interface.
const API: &str = "IncrementalAlterConfigs";

impl MutatingQuery for AlterMirror {
    fn api(&self) -> &'static str {
        API
    }

    fn changes(&self, _: &Image) -> Vec<Described> {
        vec![change("MIRROR", &self.name, ON_CLUSTER).to(of_mirror(&self.action))]
    }
}

fn of_mirror(action: &mirror::Action) -> Value {
    use mirror::Action;

    match action {
        Action::Create { settings, url, .. } => {
            let mut after = json!({ "create": settings.clone().redacted() });
            if let Some(url) = url {
                after["schema_registry"] = registry_url(url).into();
            }
            after
        }
        Action::Update {
            settings,
            credentials,
        } => json!({
            "update": settings.clone().redacted(),
            "new_credentials": credentials.is_some(),
        }),
        Action::UpdateWithSchemas {
            settings,
            credentials,
            url,
        } => json!({
            "update": settings.clone().redacted(),
            "new_credentials": credentials.is_some(),
            "schema_registry": url.as_deref().map(registry_url),
        }),
        Action::Pause
        | Action::Resume
        | Action::Delete
        | Action::Arm { .. }
        | Action::AcceptUnknown { .. }
        | Action::Rebind { .. }
        | Action::Resync { .. }
        | Action::DeleteWithTopics { .. }
        | Action::Promote { .. }
        | Action::PromoteNow { .. } => json!(action),
    }
}

/// Hides a malformed URL, which can contain a password.
fn registry_url(url: &str) -> &str {
    if is_valid_url(url) { url } else { "[invalid]" }
}

impl MutatingQuery for remote::Action {
    fn api(&self) -> &'static str {
        API
    }

    fn changes(&self, _: &Image) -> Vec<Described> {
        let mut after = of_remote(self);
        redact_urls(&mut after);
        vec![change("REMOTE_STORAGE", "", ON_CLUSTER).to(after)]
    }
}

/// A restore has one of three forms, which omit the trailing parts that have their defaults.
fn of_remote(action: &remote::Action) -> Value {
    let remote::Action::Restore {
        request,
        options,
        choice,
    } = action
    else {
        return json!(action);
    };
    if *choice != Choice::default() {
        json!({ "restore_chosen": [request, options, choice] })
    } else if *options != Options::default() {
        json!({ "restore_with": [request, options] })
    } else {
        json!({ "restore": request })
    }
}

/// An invalid URL can contain a password or a signature.
fn redact_urls(value: &mut Value) {
    match value {
        Value::String(text) if split_region(text).0.contains(['@', '?']) => {
            *value = json!("(redacted)");
        }
        Value::Object(fields) => fields.values_mut().for_each(redact_urls),
        Value::Array(items) => items.iter_mut().for_each(redact_urls),
        _ => {}
    }
}

impl MutatingQuery for AlterRole {
    fn api(&self) -> &'static str {
        API
    }

    fn changes(&self, _: &Image) -> Vec<Described> {
        // The configs of a role contain only user names, a prefix and a number.
        let configs = self.configs.iter();
        let after = configs.map(|(name, value)| (name.clone(), value.as_deref().map(text)));
        vec![change("ROLE", &self.name, ON_CLUSTER).to(named(after))]
    }
}

#[cfg(test)]
mod tests {
    use drave_api::restore::Request;
    use drave_metadata::state::mirrors::{Credentials, Settings};

    use super::*;

    const SECRET: &str = "wonderland";

    fn after(query: &dyn MutatingQuery) -> Value {
        query.changes(&Image::default()).remove(0).after
    }

    #[test]
    fn the_event_of_a_new_mirror_omits_its_secrets() {
        let action = mirror::Action::Create {
            settings: Settings::default(),
            credentials: Credentials([("sasl.password".to_owned(), SECRET.to_owned())].into()),
            url: Some(format!("https://alice:{SECRET}@registry")),
        };
        let name = "old".to_owned();
        let after = after(&AlterMirror { name, action });
        assert_eq!(after["schema_registry"], "[invalid]");
        assert!(after["create"].is_object() && !after.to_string().contains(SECRET));
    }

    #[test]
    fn each_form_of_a_restore_event_omits_a_password_in_the_url() {
        let request = Request {
            from: Some(format!("s3://alice:{SECRET}@bucket")),
            ..Request::default()
        };
        for (latest, consistent, path) in [
            (false, false, "/restore/from"),
            (true, false, "/restore_with/0/from"),
            (false, true, "/restore_chosen/0/from"),
        ] {
            let after = after(&remote::Action::Restore {
                request: request.clone(),
                options: Options {
                    latest,
                    ..Options::default()
                },
                choice: Choice {
                    consistent,
                    ..Choice::default()
                },
            });
            assert_eq!(after.pointer(path), Some(&json!("(redacted)")), "{after}");
        }
    }

    #[test]
    fn the_event_of_a_role_has_null_for_a_removed_config() {
        let configs = [
            ("prefix".to_owned(), Some("acme.".to_owned())),
            ("member.User:bob".to_owned(), None),
        ];
        let query = AlterRole {
            name: "acme".to_owned(),
            configs: configs.into(),
        };
        let expected = json!({ "prefix": "acme.", "member.User:bob": null });
        assert_eq!(after(&query), expected);
    }
}
