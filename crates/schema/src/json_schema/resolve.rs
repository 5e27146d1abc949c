//! Finds the target of a `$ref` in a schema and its references. URIs are only names: nothing is
//! downloaded or read from a file.

use std::collections::HashMap;
use std::ptr;

use percent_encoding::percent_decode_str;

use crate::Error;
use crate::budget::Budget;
use crate::json::Json;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    /// The draft whose meta-schema has this URI.
    pub(super) fn of(uri: &str) -> Option<Draft> {
        let (_, path) = split_fragment(uri).0.split_once("://json-schema.org/")?;
        match path {
            "draft-04/schema" => Some(Draft::V4),
            "draft-06/schema" => Some(Draft::V6),
            "draft-07/schema" => Some(Draft::V7),
            "draft/2019-09/schema" => Some(Draft::V2019),
            "draft/2020-12/schema" => Some(Draft::V2020),
            _ => None,
        }
    }

    fn declared_by(schema: &Json) -> Option<Draft> {
        Draft::of(schema.get("$schema")?.as_str()?)
    }
}

/// A schema, with the index of the innermost resource that contains it.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) json: &'a Json,
    resource: usize,
}

/// A document, or a subschema with its own `$id`.
struct Resource<'a> {
    json: &'a Json,
    uri: String,
    draft: Draft,
    /// The index of the document's resource. The schema itself is 0.
    document: usize,
}

pub(super) struct Resolver<'a> {
    budget: &'a Budget,
    resources: Vec<Resource<'a>>,
    by_address: HashMap<*const Json, usize>,
    /// Documents may use the same `$id`, so each looks at its own first.
    by_document_and_uri: HashMap<(usize, String), usize>,
    by_uri: HashMap<String, usize>,
    anchors: HashMap<(usize, &'a str), Place<'a>>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(
        root: &'a Json,
        imports: &'a [(&str, Json)],
        budget: &'a Budget,
    ) -> Result<Resolver<'a>, Error> {
        let mut resolver = Resolver {
            budget,
            resources: Vec::new(),
            by_address: HashMap::new(),
            by_document_and_uri: HashMap::new(),
            by_uri: HashMap::new(),
            anchors: HashMap::new(),
        };
        resolver.add_document("", root, Draft::V7)?;
        let draft = resolver.resources[0].draft;
        for (name, json) in imports {
            let document = resolver.add_document(name, json, draft)?;
            // The name of a reference takes precedence over any `$id`.
            let name = resolver.join("", split_fragment(name).0)?;
            let relative_to_root = resolver.join(&resolver.resources[0].uri, &name)?;
            resolver.by_uri.entry(relative_to_root).or_insert(document);
            resolver.by_uri.insert(name, document);
        }
        Ok(resolver)
    }

    pub(super) fn root(&self) -> Place<'a> {
        self.top(0)
    }

    pub(super) fn draft(&self, place: Place<'a>) -> Draft {
        self.resources[place.resource].draft
    }

    pub(super) fn is_imported(&self, place: Place<'a>) -> bool {
        self.resources[place.resource].document != 0
    }

    /// The place of a value within `parent`, with no other schema between the two.
    pub(super) fn child(&self, parent: Place<'a>, json: &'a Json) -> Place<'a> {
        let own = self.by_address.get(&ptr::from_ref(json)).copied();
        let resource = own.unwrap_or(parent.resource);
        Place { json, resource }
    }

    pub(super) fn resolve(
        &self,
        from: Place<'a>,
        target: &str,
    ) -> Result<Option<Place<'a>>, Error> {
        let (uri, fragment) = split_fragment(target);
        let Resource {
            uri: base,
            document,
            ..
        } = &self.resources[from.resource];
        if uri.is_empty() {
            // Generators give subschemas an `$id`, and still mean the document's definitions.
            let found = self.find(from.resource, fragment);
            return Ok(found.or_else(|| self.find(*document, fragment)));
        }
        let key = (*document, self.join(base, uri)?);
        let as_written = self.join("", uri)?;
        let resource = (self.by_document_and_uri.get(&key))
            .or_else(|| self.by_uri.get(&key.1))
            .or_else(|| self.by_uri.get(&as_written));
        Ok(resource.and_then(|&resource| self.find(resource, fragment)))
    }

    /// Resolves `$dynamicRef` and `$recursiveRef`. Only the schema's own document can override
    /// the target. The specification also lets the resources in between do so, but then the target
    /// would depend on the value.
    pub(super) fn resolve_dynamic(
        &self,
        from: Place<'a>,
        target: &str,
    ) -> Result<Option<Place<'a>>, Error> {
        let fragment = split_fragment(target).1;
        let is_dynamic = |place: &Place| match fragment {
            "" => place.json.get("$recursiveAnchor") == Some(&Json::Bool(true)),
            _ => place.json.get("$dynamicAnchor").and_then(Json::as_str) == Some(fragment),
        };
        let initial = self.resolve(from, target)?;
        let outermost = initial
            .filter(is_dynamic)
            .and_then(|_| self.find(0, fragment));
        Ok(outermost.filter(is_dynamic).or(initial))
    }

    fn top(&self, resource: usize) -> Place<'a> {
        let json = self.resources[resource].json;
        Place { json, resource }
    }

    fn find(&self, resource: usize, fragment: &str) -> Option<Place<'a>> {
        let fragment = percent_decode_str(fragment).decode_utf8().ok()?;
        if !fragment.is_empty() && !fragment.starts_with('/') {
            let anchors: &HashMap<(usize, &str), Place<'a>> = &self.anchors;
            return anchors.get(&(resource, &*fragment)).copied();
        }
        let mut place = self.top(resource);
        for segment in fragment.split('/').skip(1) {
            let key = segment.replace("~1", "/").replace("~0", "~");
            let json = match place.json {
                Json::Array(items) => items.get(key.parse::<usize>().ok()?),
                other => other.get(&key),
            };
            match json {
                Some(json) => place = self.child(place, json),
                // `#/` is a common spelling of `#`.
                None if fragment == "/" => {}
                None => return None,
            }
        }
        Some(place)
    }

    fn add_document(&mut self, name: &str, json: &'a Json, draft: Draft) -> Result<usize, Error> {
        let draft = Draft::declared_by(json).unwrap_or(draft);
        let id = split_fragment(id_of(json, draft).unwrap_or_default()).0;
        let uri = self.join(split_fragment(name).0, id)?;
        let document = self.resources.len();
        self.add_resource(Resource {
            json,
            uri,
            draft,
            document,
        });
        self.index(json, document)?;
        Ok(document)
    }

    fn add_resource(&mut self, resource: Resource<'a>) -> usize {
        let (index, uri) = (self.resources.len(), &resource.uri);
        self.by_address.insert(resource.json, index);
        let key = (resource.document, uri.clone());
        self.by_document_and_uri.entry(key).or_insert(index);
        self.by_uri.entry(uri.clone()).or_insert(index);
        self.resources.push(resource);
        index
    }

    /// Records the resources and anchors in a schema, or in an array of schemas.
    fn index(&mut self, json: &'a Json, mut resource: usize) -> Result<(), Error> {
        let object = match json {
            Json::Object(object) => object,
            Json::Array(items) => return items.iter().try_for_each(|it| self.index(it, resource)),
            _ => return Ok(()),
        };
        let parent = &self.resources[resource];
        let is_overridden = parent.draft <= Draft::V7 && object.contains_key("$ref");
        let id = id_of(json, parent.draft).filter(|_| !is_overridden);
        let (uri, fragment) = split_fragment(id.unwrap_or_default());
        if !uri.is_empty() && !ptr::eq(parent.json, json) {
            resource = self.add_resource(Resource {
                json,
                uri: self.join(&parent.uri, uri)?,
                draft: Draft::declared_by(json).unwrap_or(parent.draft),
                document: parent.document,
            });
        }
        let anchors = ["$anchor", "$dynamicAnchor"].map(|key| object.get(key)?.as_str());
        for anchor in anchors.into_iter().flatten().chain([fragment]) {
            self.anchors
                .entry((resource, anchor))
                .or_insert(Place { json, resource });
        }
        for (keyword, value) in object.iter() {
            match (keyword.as_str(), value) {
                ("const" | "default" | "enum" | "examples", _) => {}
                (
                    "$defs" | "definitions" | "dependencies" | "dependentSchemas"
                    | "patternProperties" | "properties",
                    Json::Object(schemas),
                ) => schemas
                    .values()
                    .try_for_each(|it| self.index(it, resource))?,
                _ => self.index(value, resource)?,
            }
        }
        Ok(())
    }

    fn join(&self, base: &str, reference: &str) -> Result<String, Error> {
        // A step for each byte, because several copies of the result may be kept.
        self.budget.spend(base.len() + reference.len())?;
        Ok(join(base, reference))
    }
}

fn id_of(schema: &Json, draft: Draft) -> Option<&str> {
    schema
        .get(if draft == Draft::V4 { "id" } else { "$id" })?
        .as_str()
}

fn split_fragment(uri: &str) -> (&str, &str) {
    uri.split_once('#').unwrap_or((uri, ""))
}

/// Resolves a URI as in RFC 3986, except that the base may be relative, as reference names are.
fn join(base: &str, reference: &str) -> String {
    let (scheme, authority, base_path) = split_uri(base);
    let (prefix, path) = match split_uri(reference) {
        ("", "", "") => return base.to_owned(),
        ("", "", path) if path.starts_with('/') => ([scheme, authority], path.to_owned()),
        ("", "", path) => {
            let base_path = base_path.split('?').next().unwrap_or_default();
            let folder = match base_path.rfind('/') {
                Some(slash) => &base_path[..=slash],
                None if authority.is_empty() => "",
                None => "/",
            };
            ([scheme, authority], [folder, path].concat())
        }
        ("", authority, path) => ([scheme, authority], path.to_owned()),
        (scheme, authority, path) => ([scheme, authority], path.to_owned()),
    };
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match (segment, segments.as_slice()) {
            (".", _) | ("..", [""]) => {}
            ("..", [.., last]) if *last != ".." => segments.truncate(segments.len() - 1),
            _ => segments.push(segment),
        }
    }
    prefix.concat() + &segments.join("/")
}

/// Splits `https://host/path` into `https:`, `//host` and `/path`.
fn split_uri(uri: &str) -> (&str, &str, &str) {
    let colon = uri
        .find([':', '/', '?'])
        .filter(|&at| uri[at..].starts_with(':'));
    let (scheme, rest) = uri.split_at(colon.map_or(0, |at| at + 1));
    let host = rest.strip_prefix("//");
    let length = host.map_or(0, |it| 2 + it.find('/').unwrap_or(it.len()));
    let (authority, path) = rest.split_at(length);
    (scheme, authority, path)
}
