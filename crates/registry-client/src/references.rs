//! Fetches the schemas that a schema refers to, and parses it with them.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use drave_schema::limits::{IMPORTS_MAX, TOTAL_BYTES_MAX, within};
use drave_schema::{Import, Schema, Strictness};

use crate::client::{Client, Deleted};
use crate::model::{Definition, Reference};

enum Step {
    Fetch(Reference),
    /// Follows the steps for the schema's own references.
    Add(Import),
}

impl Client {
    /// Parses a schema, with its references from this registry. Accepts whatever a registry may
    /// have stored.
    pub async fn parse(&self, definition: &Definition) -> anyhow::Result<Schema> {
        let parsed = self.parse_within(definition, IMPORTS_MAX, usize::MAX);
        parsed.await
    }

    /// As [`Client::parse`], with limits.
    pub(crate) async fn parse_within(
        &self,
        definition: &Definition,
        references_max: usize,
        memory_bytes_max: usize,
    ) -> anyhow::Result<Schema> {
        // Parsing is charged several times the size of the texts.
        let bytes_max = TOTAL_BYTES_MAX.min(memory_bytes_max / 4);
        let imports = self.imports(&definition.references, references_max, bytes_max);
        let imports = imports.await?;
        let (kind, text) = (definition.schema_type, definition.schema.clone());
        let parse = move || Schema::parse(kind, &text, &imports, Strictness::Stored);
        let parsed = tokio::task::spawn_blocking(move || within(memory_bytes_max, parse)).await?;
        let parsed = parsed.with_context(|| {
            format!("parsing the schema needs more than {memory_bytes_max} bytes of memory")
        })?;
        parsed.context("cannot parse the schema")
    }

    /// Returns the direct and indirect references, each after those that it refers to.
    pub async fn imports(
        &self,
        references: &[Reference],
        references_max: usize,
        bytes_max: usize,
    ) -> anyhow::Result<Vec<Import>> {
        let mut steps: Vec<Step> = references.iter().rev().cloned().map(Step::Fetch).collect();
        let mut names: BTreeSet<String> = BTreeSet::new();
        let mut imports = Vec::new();
        let mut bytes = 0;
        while let Some(step) = steps.pop() {
            let reference = match step {
                Step::Add(import) => {
                    imports.push(import);
                    continue;
                }
                Step::Fetch(reference) if names.contains(&reference.name) => continue,
                Step::Fetch(reference) => reference,
            };
            let name = reference.name;
            names.insert(name.clone());
            ensure!(
                names.len() <= references_max,
                "the schema has too many references"
            );
            // Existing records can still use a soft-deleted schema.
            let version = Some(reference.version);
            let fetched = self.version(&reference.subject, version, Deleted::Shown);
            let fetched = fetched.await;
            let fetched = fetched.with_context(|| format!("cannot fetch reference {name}"))?;
            let (text, nested) = (fetched.definition.schema, fetched.definition.references);
            bytes += text.len();
            ensure!(
                bytes <= bytes_max,
                "the schema's references exceed {bytes_max} bytes"
            );
            steps.push(Step::Add(Import { name, text }));
            steps.extend(nested.into_iter().rev().map(Step::Fetch));
        }
        Ok(imports)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::{mock, reference, response};

    #[tokio::test]
    async fn each_reference_is_imported_once_and_after_its_own_references() {
        let client = mock(|request| {
            let subject = request.uri().path().split('/').nth(2).unwrap();
            let references = match subject {
                "a" => vec![reference("b", "b"), reference("c", "c")],
                "b" => vec![reference("c", "c")],
                // A cycle.
                _ => vec![reference("a", "a")],
            };
            let version = json!({
                "subject": subject, "version": 1, "id": 1, "schema": "", "references": references,
            });
            response(200, version)
        });
        let direct = [reference("a", "a"), reference("c", "c")];
        let imports = client.imports(&direct, 3, 0).await.unwrap();
        let names: Vec<String> = imports.into_iter().map(|it| it.name).collect();
        assert_eq!(names, ["c", "b", "a"]);
        assert!(client.imports(&direct, 2, 0).await.is_err());
    }
}
