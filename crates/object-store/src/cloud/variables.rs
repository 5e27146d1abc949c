//! Reads credentials from a file or the environment into the providers' variable names.
//!
//! A file can have `NAME=VALUE` lines, also in AWS profiles, JSON, the CSV of the AWS console, or
//! an Azure connection string. No error repeats the file's content.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use drave_base::limits::REMOTE_TEXT_BYTES_MAX;
use drave_primitives::text;
use serde_json::Value;

use crate::StoreError;

const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
/// The variable that holds the JSON of a service account key.
pub(super) const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";

/// Aliases of each variable, normalized by [`simplified`].
#[rustfmt::skip]
const ALIASES: [(&str, &str); 13] = [
    ("AWS_ACCESS_KEY_ID", "accesskeyid accesskey awsaccesskey"),
    ("AWS_SECRET_ACCESS_KEY", "secretaccesskey secretkey awssecretkey"),
    ("AWS_SESSION_TOKEN", "sessiontoken"),
    ("AWS_REGION", "region"),
    ("AWS_ENDPOINT_URL", "endpointurl"),
    ("AWS_ROLE_ARN", "rolearn"),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "webidentitytokenfile"),
    ("AZURE_STORAGE_ACCOUNT", "accountname azurestorageaccountname"),
    ("AZURE_STORAGE_KEY", "accountkey azurestorageaccountkey azurestorageaccesskey"),
    ("AZURE_STORAGE_SAS_TOKEN", "sharedaccesssignature"),
    ("AZURE_STORAGE_ENDPOINT", "blobendpoint"),
    ("AZURE_STORAGE_ENDPOINT_SUFFIX", "endpointsuffix"),
    (CONNECTION_STRING, "connectionstring"),
];

/// Variables that are inherited from the environment unless the file sets them. Credentials from
/// the two sources are never mixed.
const INHERITED: [&str; 5] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_STORAGE_ACCOUNT",
];

type Pairs = Vec<(String, String)>;

/// The values are secret, so there is no `Debug`.
pub(super) struct Variables {
    /// The values by simplified name.
    values: BTreeMap<String, String>,
    origin: String,
}

/// Reads a small text file.
pub(super) fn read(path: &str) -> Result<String, StoreError> {
    let invalid = |reason: &str| StoreError::Invalid(format!("credentials file {path}: {reason}"));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| {
            file.take(REMOTE_TEXT_BYTES_MAX as u64 + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|error| invalid(&error.to_string()))?;
    if bytes.len() > REMOTE_TEXT_BYTES_MAX {
        return Err(invalid("the file is too large"));
    }
    let text = text::decode(&bytes).map_err(|error| invalid(&error.to_string()))?;
    Ok(text.into_owned())
}

impl Variables {
    pub(super) fn of_environment() -> Variables {
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let prefixes = ["AWS_", "AZURE_", "GOOGLE_", "IDENTITY_"];
        let mut variables = Variables {
            values: BTreeMap::new(),
            origin: "environment".to_owned(),
        };
        for (name, value) in all.filter(|it| prefixes.iter().any(|prefix| it.0.starts_with(prefix)))
        {
            variables.set(&name, &value);
        }
        variables
    }

    pub(super) fn of_file(path: &str, text: &str) -> Result<Variables, StoreError> {
        let environment = Variables::of_environment();
        let mut variables = Variables {
            values: BTreeMap::new(),
            origin: format!("credentials file {path}"),
        };
        for name in INHERITED {
            variables.set(name, environment.get(name).unwrap_or_default());
        }
        let pairs = if text.trim_start().starts_with('{') {
            variables.json(text)?
        } else if let Some(pairs) = csv(text) {
            pairs
        } else {
            variables.profile(text, environment.get("AWS_PROFILE"))?
        };
        for (name, value) in pairs {
            variables.set(&name, &value);
        }
        Ok(variables)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(&simplified(name)).map(String::as_str)
    }

    /// Returns a value for a header or URL. Accepts only visible ASCII, or the library would panic.
    pub(super) fn word(&self, name: &str) -> Result<Option<&str>, StoreError> {
        match self.get(name) {
            Some(value) if !value.bytes().all(|it| it.is_ascii_graphic()) => Err(self.invalid(
                &format!("{name} contains a space or a character that is not ASCII"),
            )),
            value => Ok(value),
        }
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, StoreError> {
        self.word(name)?
            .ok_or_else(|| self.invalid(&format!("{name} is missing")))
    }

    pub(super) fn invalid(&self, reason: &str) -> StoreError {
        StoreError::Invalid(format!("{}: {reason}", self.origin))
    }

    fn set(&mut self, name: &str, value: &str) {
        let (name, value) = (simplified(name), value.trim());
        let alias = ALIASES
            .iter()
            .find(|it| it.1.split(' ').any(|it| it == name));
        let name = alias.map_or(name, |it| simplified(it.0));
        if name == simplified(CONNECTION_STRING) && value.contains(';') {
            for (name, value) in value.split(';').filter_map(|it| it.split_once('=')) {
                self.set(name, value);
            }
        } else if !value.is_empty() {
            self.values.insert(name, value.to_owned());
        }
    }

    fn json(&self, text: &str) -> Result<Pairs, StoreError> {
        let json: Value = serde_json::from_str(text)
            .map_err(|error| self.invalid(&format!("line {} is not valid JSON", error.line())))?;
        // The AWS CLI nests the keys in its output.
        let nested = json.get("AccessKey").or(json.get("Credentials"));
        let fields = nested.and_then(Value::as_object).or(json.as_object());
        let mut pairs: Pairs = (fields.into_iter().flatten())
            .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
            .collect();
        if json.get("type").or(json.get("private_key")).is_some() {
            pairs.push((GOOGLE_KEY.to_owned(), text.to_owned()));
        }
        Ok(pairs)
    }

    /// Returns the assignments of the requested profile, or else of the default profile or the only
    /// profile.
    fn profile(&self, text: &str, wanted: Option<&str>) -> Result<Pairs, StoreError> {
        let (mut profiles, mut current) = (BTreeMap::<&str, Pairs>::new(), "");
        for (number, line) in (1_u64..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if let Some((name, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
                current = name.trim().trim_start_matches("profile ").trim();
                continue;
            }
            let pair = assignment(line).ok_or_else(|| {
                self.invalid(&format!(
                    "line {number} is not NAME=VALUE, and the file is neither a JSON object nor \
                     CSV with commas"
                ))
            })?;
            profiles.entry(current).or_default().push(pair);
        }
        let mut pairs = profiles.remove("").unwrap_or_default();
        if let Some(&first) = profiles.keys().next() {
            let name = wanted.unwrap_or(if profiles.len() == 1 {
                first
            } else {
                "default"
            });
            pairs.extend(profiles.remove(name).ok_or_else(|| {
                self.invalid(&format!(
                    "there is no profile [{name}]: select one with AWS_PROFILE"
                ))
            })?);
        }
        Ok(pairs)
    }
}

fn simplified(name: &str) -> String {
    name.replace(|it: char| !it.is_ascii_alphanumeric(), "")
        .to_lowercase()
}

/// Parses `NAME=VALUE`, also after a shell's `export`, or a connection string.
fn assignment(line: &str) -> Option<(String, String)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, value) = line.split_once('=')?;
    let first_fields = ["defaultendpointsprotocol", "accountname", "blobendpoint"];
    if first_fields.contains(&&*simplified(name)) && value.contains(';') {
        return Some((CONNECTION_STRING.to_owned(), unquoted(line).to_owned()));
    }
    let name = name.trim();
    let is_name = !name.contains([':', ' ', '\t']);
    is_name.then(|| (name.to_owned(), unquoted(value).to_owned()))
}

/// Removes quotes, or a comment after the value.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let quoted = ['"', '\'']
        .into_iter()
        .find_map(|it| value.strip_prefix(it)?.split_once(it));
    let commented = || {
        [" #", "\t#", " ;"]
            .into_iter()
            .find_map(|it| value.split_once(it))
    };
    quoted.or_else(commented).map_or(value, |it| it.0)
}

/// Parses a CSV file whose header includes the secret key's column, and reads the first data row.
fn csv(text: &str) -> Option<Pairs> {
    let mut rows = text.lines().filter(|row| !simplified(row).is_empty());
    let header = rows.find(|row| {
        !row.contains('=') && row.split(',').any(|it| simplified(it) == "secretaccesskey")
    })?;
    let cells = header.split(',').zip(rows.next()?.split(','));
    let pairs = cells.map(|(name, value)| (name.to_owned(), unquoted(value).to_owned()));
    Some(pairs.collect())
}
