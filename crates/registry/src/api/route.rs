//! Maps a request's method and path to a resource of the REST API.

use std::borrow::Cow;
use std::fmt;

use drave_schema::SchemaId;
use http::Method;
use percent_encoding::percent_decode_str;

use crate::error::{
    ApiError, BAD_REQUEST, INVALID_SUBJECT, INVALID_VERSION, METHOD_NOT_ALLOWED, PATH_NOT_FOUND,
    Result, SCHEMA_NOT_FOUND,
};
use crate::limits::NAME_BYTES_MAX;

/// A version in a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selector {
    Latest,
    Number(i32),
}

impl fmt::Display for Selector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Selector::Latest => formatter.write_str("latest"),
            Selector::Number(number) => number.fmt(formatter),
        }
    }
}

/// How a schema is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A JSON object with the text and its attributes.
    Object,
    /// Only the text.
    Text,
}

/// What a request for an id or a guid returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchemaRoute {
    Get(Form),
    Subjects,
    Versions,
    Ids,
}

/// What a request does with a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubjectRoute {
    ListVersions,
    GetVersion(Selector, Form),
    GetByMetadata,
    ReferencedBy(Selector),
    Lookup,
    /// Against one version, or as a registration would.
    Check(Option<Selector>),
    Register,
    Delete,
    DeleteVersion(Selector),
}

/// What a request does with a config or a mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    Put,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route<'a> {
    /// A response that does not depend on the state.
    Constant(&'static str),
    ListSubjects,
    ListSchemas,
    Schema(SchemaId, SchemaRoute),
    Subject(&'a str, SubjectRoute),
    /// Without a subject, the global one.
    Config(Option<&'a str>, Verb),
    Mode(Option<&'a str>, Verb),
    // Confluent's API lacks the following resources, which a copy between registries needs.
    ListConfiguredSubjects,
    ListTakenIds,
    CheckImport(u32),
}

const SCHEMA_TYPES: &str = r#"["JSON","PROTOBUF","AVRO"]"#;
const SERVER_ID: &str =
    r#"{"scope":{"path":[],"clusters":{"schema-registry-cluster":"schema-registry"}},"id":""}"#;
const SERVER_VERSION: &str = concat!(r#"{"version":""#, env!("CARGO_PKG_VERSION"), r#""}"#);

/// Splits and decodes a path. One trailing slash is ignored.
pub(super) fn segments(path: &str) -> Result<Vec<Cow<'_, str>>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    let segments = path.split_terminator('/');
    let decoded = segments.map(|segment| percent_decode_str(segment).decode_utf8());
    let invalid = |_| ApiError::new(BAD_REQUEST, "The path is not valid UTF-8");
    decoded.collect::<Result<_, _>>().map_err(invalid)
}

/// The methods of a path, for the `Allow` header.
pub(super) fn allowed_methods(path: &[&str]) -> String {
    let methods = [
        Method::GET,
        Method::HEAD,
        Method::POST,
        Method::PUT,
        Method::DELETE,
    ];
    let allowed = methods.iter().filter(|method| has_route(method, path));
    allowed.map(Method::as_str).collect::<Vec<_>>().join(", ")
}

fn has_route(method: &Method, path: &[&str]) -> bool {
    !matches!(find(method, path), Ok(None))
}

impl<'a> Route<'a> {
    pub(super) fn parse(method: &Method, path: &[&'a str]) -> Result<Route<'a>> {
        find(method, path)?.ok_or_else(|| {
            if allowed_methods(path).is_empty() {
                ApiError::new(PATH_NOT_FOUND, "HTTP 404 Not Found")
            } else {
                ApiError::new(METHOD_NOT_ALLOWED, "HTTP 405 Method Not Allowed")
            }
        })
    }
}

fn find<'a>(method: &Method, path: &[&'a str]) -> Result<Option<Route<'a>>> {
    use SubjectRoute::*;
    let path = match path {
        ["contexts", "." | ":.:", rest @ ..] if !rest.is_empty() => rest,
        ["contexts", context, _, ..] => return Err(unsupported_context(context)),
        path => path,
    };
    let subject = |name, route| Ok::<_, ApiError>(Route::Subject(subject_name(name)?, route));
    // The HTTP server omits the body of a response to HEAD.
    let method = if method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    let route = match (method, path) {
        ("GET" | "POST", []) => Route::Constant("{}"),
        ("GET", ["contexts"]) => Route::Constant(r#"["."]"#),
        ("GET", ["schemas", "types"]) => Route::Constant(SCHEMA_TYPES),
        ("GET", ["v1", "metadata", "id"]) => Route::Constant(SERVER_ID),
        ("GET", ["v1", "metadata", "version"]) => Route::Constant(SERVER_VERSION),
        ("GET", ["subjects"]) => Route::ListSubjects,
        ("GET", ["schemas"]) => Route::ListSchemas,
        ("GET", ["drave", "configured-subjects"]) => Route::ListConfiguredSubjects,
        ("GET", ["drave", "ids"]) => Route::ListTakenIds,
        ("POST", ["drave", "ids", id]) => {
            Route::CheckImport(id.parse::<u32>().map_err(|_| schema_not_found(id))?)
        }
        ("GET", ["schemas", kind @ ("ids" | "guids"), id, rest @ ..]) => {
            let (route, id) = match (*kind, rest) {
                ("ids", []) => (SchemaRoute::Get(Form::Object), schema_id(id)?),
                ("ids", ["schema"]) => (SchemaRoute::Get(Form::Text), schema_id(id)?),
                ("ids", ["subjects"]) => (SchemaRoute::Subjects, schema_id(id)?),
                ("ids", ["versions"]) => (SchemaRoute::Versions, schema_id(id)?),
                ("guids", []) => (SchemaRoute::Get(Form::Object), schema_guid(id)?),
                ("guids", ["ids"]) => (SchemaRoute::Ids, schema_guid(id)?),
                _ => return Ok(None),
            };
            Route::Schema(id, route)
        }
        ("POST", ["subjects", name]) => subject(name, Lookup)?,
        ("DELETE", ["subjects", name]) => subject(name, Delete)?,
        ("GET", ["subjects", name, "metadata"]) => subject(name, GetByMetadata)?,
        ("GET", ["subjects", name, "versions"]) => subject(name, ListVersions)?,
        ("POST", ["subjects", name, "versions"]) => subject(name, Register)?,
        (method, ["subjects", name, "versions", version, rest @ ..]) => {
            let route = match (method, rest) {
                ("GET", []) => GetVersion(selector(version)?, Form::Object),
                ("GET", ["schema"]) => GetVersion(selector(version)?, Form::Text),
                ("GET", ["referencedby"]) => ReferencedBy(selector(version)?),
                ("DELETE", []) => DeleteVersion(selector(version)?),
                _ => return Ok(None),
            };
            subject(name, route)?
        }
        ("POST", ["compatibility", "subjects", name, "versions"]) => subject(name, Check(None))?,
        ("POST", ["compatibility", "subjects", name, "versions", version]) => {
            subject(name, Check(Some(selector(version)?)))?
        }
        (method, [setting @ ("config" | "mode"), rest @ ..]) if rest.len() <= 1 => {
            let verb = match method {
                "GET" => Verb::Get,
                "PUT" => Verb::Put,
                "DELETE" => Verb::Delete,
                _ => return Ok(None),
            };
            // The default context as a whole is the registry.
            let name = rest.first().filter(|name| **name != ":.:");
            let name = name.map(|name| subject_name(name)).transpose()?;
            match *setting {
                "config" => Route::Config(name, verb),
                _ => Route::Mode(name, verb),
            }
        }
        _ => return Ok(None),
    };
    Ok(Some(route))
}

fn selector(text: &str) -> Result<Selector> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Selector::Number(number)),
        Ok(-1) => Ok(Selector::Latest),
        _ if text.eq_ignore_ascii_case("latest") => Ok(Selector::Latest),
        _ => Err(invalid_version(text)),
    }
}

pub(super) fn invalid_version(version: impl fmt::Display) -> ApiError {
    let message = format!(
        "The specified version '{version}' is not a valid version id. Use a number from 1 to {}, \
         or \"latest\".",
        i32::MAX
    );
    ApiError::new(INVALID_VERSION, message)
}

pub(super) fn schema_not_found(id: impl fmt::Display) -> ApiError {
    ApiError::new(SCHEMA_NOT_FOUND, format!("Schema {id} not found"))
}

fn schema_id(text: &str) -> Result<SchemaId> {
    (text.parse().map(SchemaId::Id)).map_err(|_| schema_not_found(text))
}

fn schema_guid(text: &str) -> Result<SchemaId> {
    (text.parse().map(SchemaId::Guid)).map_err(|_| schema_not_found(text))
}

fn unsupported_context(name: &str) -> ApiError {
    let message = format!("Schema contexts are not supported, so '{name}' cannot be used");
    ApiError::new(INVALID_SUBJECT, message)
}

/// Removes the qualifier of the default context, and of all contexts. Another context has its own
/// ids, so treating its subjects as ordinary ones would return wrong schemas.
pub(super) fn unqualified(name: &str) -> Result<&str> {
    let rest = (name.strip_prefix(":.:")).or_else(|| name.strip_prefix(":*:"));
    let rest = rest.unwrap_or(name);
    if rest.starts_with(":.") || rest.starts_with(":*:") {
        return Err(unsupported_context(name));
    }
    Ok(rest)
}

/// Validates the name of a subject, and returns it without a qualifier.
pub(super) fn subject_name(name: &str) -> Result<&str> {
    let name = unqualified(name)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let message = format!(
            "The specified subject is not valid. A name has 1 to {NAME_BYTES_MAX} bytes, and no \
             control characters."
        );
        return Err(ApiError::new(INVALID_SUBJECT, message));
    }
    Ok(name)
}
