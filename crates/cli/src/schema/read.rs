//! `drave schema list` and `drave schema get`.

use std::io::{IsTerminal, Write};

use clap::{Args, value_parser};
use drave_registry_client::{Client, Definition, Deleted, optional};
use drave_schema::json::Json;
use drave_schema::{SchemaId, SchemaType};
use futures_util::future::try_join_all;
use serde::Serialize;

use super::{Common, with_hint};
use crate::output::{Output, print_json, print_line, print_list, print_message};

const CONCURRENT_READS: usize = 8;

/// Arguments of `drave schema list`.
#[derive(Args)]
pub struct ListArgs {
    /// Only subjects that match this name or pattern, such as 'orders*'
    pattern: Option<glob::Pattern>,
    /// List all versions instead of the latest
    #[arg(long)]
    versions: bool,
    /// List all versions, including soft-deleted ones
    #[arg(long)]
    deleted: bool,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `drave schema get`.
#[derive(Args)]
pub struct GetArgs {
    /// The subject, such as orders-value
    #[arg(required_unless_present = "id", conflicts_with = "id")]
    subject: Option<String>,
    /// The version [default: the latest]
    #[arg(long, value_name = "N", conflicts_with = "id")]
    #[arg(value_parser = value_parser!(i32).range(1..))]
    subject_version: Option<i32>,
    /// Also find a soft-deleted version
    #[arg(long, conflicts_with = "id")]
    deleted: bool,
    /// Find the schema by its id or GUID
    #[arg(long, value_name = "ID", value_parser = schema_id)]
    id: Option<SchemaId>,
    #[command(flatten)]
    common: Common,
}

fn schema_id(text: &str) -> Result<SchemaId, String> {
    let id = text.parse().map(SchemaId::Id);
    let id = id.or_else(|_| text.parse().map(SchemaId::Guid));
    id.map_err(|_| "expected a number or a GUID".to_owned())
}

pub(super) fn visibility(shows_deleted: bool) -> Deleted {
    if shows_deleted {
        Deleted::Shown
    } else {
        Deleted::Hidden
    }
}

#[derive(Serialize)]
struct Row {
    subject: String,
    version: i32,
    id: u32,
    #[serde(rename = "type")]
    kind: SchemaType,
    deleted: bool,
}

pub(super) async fn list(args: ListArgs) -> anyhow::Result<()> {
    let client = args.common.client().await?;
    let mut subjects = client.subjects("", visibility(args.deleted)).await?;
    if let Some(pattern) = &args.pattern {
        subjects.retain(|it| it == pattern.as_str() || pattern.matches(it));
    }
    let mut rows: Vec<Row> = Vec::new();
    for chunk in subjects.chunks(CONCURRENT_READS) {
        let reads = chunk.iter().map(|subject| rows_of(&client, subject, &args));
        rows.extend(try_join_all(reads).await?.into_iter().flatten());
    }
    let header = ["SUBJECT", "VERSION", "ID", "TYPE", "DELETED"];
    let columns = header.len() - usize::from(!args.deleted);
    print_list(args.common.output, &rows, &header[..columns], |row| {
        let cells = [
            row.subject.clone(),
            row.version.to_string(),
            row.id.to_string(),
            row.kind.name().to_owned(),
            if row.deleted { "yes" } else { "no" }.to_owned(),
        ];
        cells[..columns].to_vec()
    })
}

/// Omits the versions that are deleted during the call.
async fn rows_of(client: &Client, subject: &str, args: &ListArgs) -> anyhow::Result<Vec<Row>> {
    let deleted = visibility(args.deleted);
    let (mut numbers, mut live) = (vec![None], Vec::new());
    if args.versions || args.deleted {
        let all = optional(client.versions(subject, deleted).await)?;
        numbers = all.into_iter().flatten().map(Some).collect();
    }
    if args.deleted {
        live = optional(client.versions(subject, Deleted::Hidden).await)?.unwrap_or_default();
    }
    let mut rows = Vec::new();
    for number in numbers {
        let found = optional(client.version(subject, number, deleted).await)?;
        rows.extend(found.map(|it| Row {
            deleted: args.deleted && !live.contains(&it.version),
            subject: it.subject,
            version: it.version,
            id: it.id,
            kind: it.definition.schema_type,
        }));
    }
    Ok(rows)
}

pub(super) async fn get(args: GetArgs) -> anyhow::Result<()> {
    let client = args.common.client().await?;
    let is_json = args.common.output.output == Output::Json;
    if let Some(id) = args.id {
        let definition = client.schema(id).await?;
        if is_json {
            return print_json(&definition);
        }
        return print_schema(&definition);
    }
    let subject = args.subject.as_deref().unwrap_or_default();
    let found = client.version(subject, args.subject_version, visibility(args.deleted));
    let found = with_hint(&client, subject, found.await).await?;
    if is_json {
        return print_json(&found);
    }
    let (version, id) = (found.version, found.id);
    let kind = found.definition.schema_type.name();
    let about = format!("version {version} of {subject}, id {id}, {kind}");
    print_message("schema", &about);
    print_schema(&found.definition)
}

/// Prints the schema text to standard output, and its references to standard error. The text is
/// reformatted only for a terminal.
fn print_schema(definition: &Definition) -> anyhow::Result<()> {
    for it in &definition.references {
        let reference = format!("{}={}:{}", it.name, it.subject, it.version);
        print_message("reference", &reference);
    }
    let text = &definition.schema;
    if std::io::stdout().is_terminal() {
        let shown = Json::parse(text).map_or_else(|_| text.clone(), |json| format!("{json:#}"));
        return print_line(shown.replace("\r\n", "\n").replace('\t', "    ").trim_end());
    }
    let end = if text.ends_with('\n') { "" } else { "\n" };
    Ok(write!(std::io::stdout(), "{text}{end}")?)
}
