//! Reads the [record names](drave_schema::Schema::record_names) of a stored schema from its text.
//!
//! This needs neither the references nor a tree, so the validation of produced records does not
//! depend on the parser's memory. The text is not checked.

use drave_schema::SchemaType;
use serde::Deserialize;

/// Limits the names of a Protobuf file, each of which repeats the package.
const NAMES_BYTES_MAX: usize = 4 << 20;

/// Returns `None` if only the parser can tell, as for a Protobuf descriptor.
pub(crate) fn scan(kind: SchemaType, text: &str) -> Option<Vec<String>> {
    match kind {
        SchemaType::Avro => avro(text).map(|name| vec![name]),
        SchemaType::Json => title(text),
        SchemaType::Protobuf => protobuf(text),
    }
}

/// serde would also read a struct from an array.
fn object<'a, T: Deserialize<'a>>(text: &'a str) -> Option<T> {
    let is_object = text.trim_start().starts_with('{');
    is_object.then(|| serde_json::from_str(text).ok())?
}

fn avro(text: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Root {
        r#type: String,
        name: String,
        #[serde(default)]
        namespace: String,
    }
    let root = object::<Root>(text).filter(|it| matches!(&*it.r#type, "record" | "error"))?;
    let (namespace, name) = (root.name.rsplit_once('.')).unwrap_or((&root.namespace, &root.name));
    Some(qualified(namespace, name))
}

fn title(text: &str) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct Root {
        title: Option<String>,
    }
    object::<Root>(text).map(|root| Vec::from_iter(root.title))
}

fn qualified(scope: &str, name: &str) -> String {
    let dot = if scope.is_empty() { "" } else { "." };
    [scope, dot, name].concat()
}

fn protobuf(text: &str) -> Option<Vec<String>> {
    let (mut names, mut package, mut bytes) = (Vec::<String>::new(), "", 0);
    // For each open brace, the index of the innermost message.
    let mut scopes: Vec<Option<usize>> = Vec::new();
    let mut previous = ["", ""];
    for token in tokens(text) {
        let outer = scopes.last().copied().flatten();
        match (previous, token) {
            // Groups and explicit map entries have their own rules.
            (["group", _], "=") | (_, "map_entry") => return None,
            (["package", name], ";") if scopes.is_empty() => package = name,
            (["message", name], "{") => {
                let name = qualified(outer.map_or("", |index| &names[index]), name);
                bytes += name.len();
                scopes.push(Some(names.len()));
                names.push(name);
            }
            (_, "{") => scopes.push(outer),
            (_, "}") => drop(scopes.pop()),
            _ => {}
        }
        if bytes + package.len() * names.len() > NAMES_BYTES_MAX {
            return None;
        }
        previous = [previous[1], token];
    }
    let names: Vec<String> = names.iter().map(|it| qualified(package, it)).collect();
    Some(names).filter(|names| !names.is_empty())
}

/// The words, strings and punctuation marks of a `.proto` file.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_in_word = |it: char| it.is_ascii_alphanumeric() || "_.".contains(it);
    let next = move || {
        let first = rest.chars().next()?;
        let length = if let Some(comment) = rest.strip_prefix("/*") {
            comment.find("*/").map(|at| at + 4)
        } else if rest.starts_with("//") || first == '#' {
            rest.find('\n')
        } else if first == '"' || first == '\'' {
            let mut is_escaped = false;
            let is_end = |it: char| {
                let was_escaped = std::mem::take(&mut is_escaped);
                is_escaped = it == '\\' && !was_escaped;
                it == first && !was_escaped
            };
            rest[1..].find(is_end).map(|at| at + 2)
        } else if is_in_word(first) {
            rest.find(|it| !is_in_word(it))
        } else {
            Some(first.len_utf8())
        };
        let token;
        (token, rest) = rest.split_at(length.unwrap_or(rest.len()));
        Some(token)
    };
    let is_ignored = |it: &str| it.starts_with(['/', '#']) || it.trim().is_empty();
    std::iter::from_fn(next).filter(move |it| !is_ignored(it))
}

#[cfg(test)]
mod tests {
    use drave_schema::SchemaType::{Avro, Json, Protobuf};
    use drave_schema::{Schema, Strictness};

    use super::scan;

    #[test]
    fn the_scan_finds_the_names_of_the_parser_or_leaves_the_schema_to_it() {
        let file = r#"// message Comment {
            message A { /* } */ message /**/ B { oneof o { string message = 1; } message C {} }
              optional string group = 1 [default = "\\\" message S { }", (o) = { a { } }];
              map<string, B> package = 2; enum E { X = 0; } message D {} }
            package p.q; message message {}"#;
        let entry = "message A { message E { option map_entry = true; } }";
        for (kind, text, is_scanned) in [
            (Protobuf, file, true),
            (Protobuf, "message A { optional group G = 1 {} }", false),
            (Protobuf, entry, false),
            (Protobuf, "IgMKAU0=", false),
            (
                Avro,
                r#"{"type":"record","name":"R","namespace":"n","fields":[]}"#,
                true,
            ),
            (
                Avro,
                r#"{"type":"error","name":"m.R","namespace":"n","fields":[]}"#,
                true,
            ),
            (
                Avro,
                r#"{"type":"record","name":".R","namespace":"n","fields":[]}"#,
                true,
            ),
            (Avro, r#"{"type":"fixed","name":"F","size":1}"#, false),
            (Avro, r#"["int","long"]"#, false),
            (Json, r#"{"items":{"title":"Inner"},"title":"Outer"}"#, true),
            (Json, "{}", true),
            (Json, "true", false),
        ] {
            let schema = Schema::parse(kind, text, &[], Strictness::Stored).unwrap();
            let expected = is_scanned.then(|| schema.record_names());
            assert_eq!(scan(kind, text), expected, "{text}");
        }
    }
}
