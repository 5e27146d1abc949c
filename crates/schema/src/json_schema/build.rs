//! Compiles a schema and its references to a [`Graph`].
//!
//! As in Confluent's registry, a new schema is not checked against its meta-schema. Only keywords
//! that take effect must be well-formed: unused definitions, unknown keywords, and keywords for
//! other types are not read. In stored schemas and in references, malformed keywords are ignored.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::ptr;

use indexmap::{IndexMap, IndexSet};

use super::graph::{
    ANYTHING, BOUND_KEYWORDS, Bound, Conditional, Contains, Graph, Id, Items, NOTHING, Node,
    Properties, Required, Types, Unevaluated, Values, identity,
};
use super::pattern::{Patterns, syntax_error};
use super::resolve::{Draft, Place, Resolver};
use super::text::{path, quote};
use crate::budget::Budget;
use crate::decimal::Decimal;
use crate::json::Json;
use crate::limits::{charge, parsed_bytes};
use crate::{Error, SchemaType, Strictness};

pub(super) fn build(
    root: &Json,
    imports: &[(&str, Json)],
    strictness: Strictness,
    budget: &Budget,
) -> Result<Graph, Error> {
    let resolver = Resolver::new(root, imports, budget)?;
    let mut builder = Builder {
        graph: Graph {
            nodes: vec![Node::All(Vec::new()), Node::Types(Types::NONE)],
            root: ANYTHING,
            patterns: Patterns::default(),
            defaults: HashSet::new(),
            has_unevaluated: false,
        },
        ids: HashMap::new(),
        queue: Vec::new(),
        references: IndexMap::new(),
        place: resolver.root(),
        parts: Vec::new(),
        resolver,
        strictness,
        budget,
    };
    builder.graph.root = builder.schema(root)?;
    // A queue instead of recursion, because a chain of references can have any length.
    while let Some((id, place)) = builder.queue.pop() {
        builder.place = place;
        builder.keywords(id)?;
        builder.graph.nodes[id] = Node::All(std::mem::take(&mut builder.parts));
    }
    builder.check_reference_loops()?;
    Ok(builder.graph)
}

struct Builder<'a> {
    graph: Graph,
    resolver: Resolver<'a>,
    strictness: Strictness,
    budget: &'a Budget,
    ids: HashMap<*const Json, Id>,
    /// Schemas that have an id, but no content yet.
    queue: Vec<(Id, Place<'a>)>,
    /// The schemas that have a `$ref`, with its target.
    references: IndexMap<Id, (Id, Place<'a>)>,
    /// The schema that is being compiled, and its constraints so far.
    place: Place<'a>,
    parts: Vec<Id>,
}

impl<'a> Builder<'a> {
    fn keywords(&mut self, id: Id) -> Result<(), Error> {
        if self.get("default", Draft::V4).is_some() {
            self.graph.defaults.insert(id);
        }
        if let Some(target) = self.reference("$ref", Draft::V4)? {
            self.references.insert(id, (target, self.place));
            if self.draft() <= Draft::V7 {
                return Ok(());
            }
        }
        self.reference("$recursiveRef", Draft::V2019)?;
        self.reference("$dynamicRef", Draft::V2020)?;
        let types = self.types()?;
        self.values()?;
        self.bounds(types)?;
        self.scalars(types)?;
        if types.overlaps(Types::OBJECT) {
            self.properties()?;
            self.dependencies()?;
        }
        if types.overlaps(Types::ARRAY) {
            self.items()?;
            self.contains()?;
        }
        self.combinations()?;
        for (keyword, of) in [
            ("unevaluatedProperties", Types::OBJECT),
            ("unevaluatedItems", Types::ARRAY),
        ] {
            if types.overlaps(of)
                && let Some(schema) = self.subschema(keyword, Draft::V2019)?
            {
                self.graph.has_unevaluated = true;
                self.require(Node::Unevaluated(Unevaluated {
                    of,
                    owner: id,
                    schema,
                }));
            }
        }
        Ok(())
    }

    fn reference(&mut self, keyword: &str, since: Draft) -> Result<Option<Id>, Error> {
        let Some(target) = self.read(keyword, since, "a string", Json::as_str)? else {
            return Ok(None);
        };
        let place = match keyword {
            "$ref" => self.resolver.resolve(self.place, target)?,
            _ => self.resolver.resolve_dynamic(self.place, target)?,
        };
        let id = match place {
            Some(place) => self.schema_at(place)?,
            // The meta-schemas need no reference. Their constraints are not built in.
            None if Draft::of(target).is_some() => ANYTHING,
            None => {
                let problem = format!(
                    "{keyword} {} is neither in the schema nor in its references, and is never \
                     downloaded",
                    quote(target)
                );
                self.refuse(self.place.json, &problem)?;
                self.add(Node::Unresolved(target.to_owned()))
            }
        };
        self.parts.push(id);
        Ok(Some(id))
    }

    fn types(&mut self) -> Result<Types, Error> {
        let named = |json: &Json| Types::named(json.as_str()?);
        let expected = "null, boolean, object, array, number, integer, string, or a list of these";
        let types = self.read("type", Draft::V4, expected, |json| match json {
            Json::Array(names) => {
                (names.iter()).try_fold(Types::NONE, |all, it| Some(all | named(it)?))
            }
            _ => named(json),
        })?;
        if let Some(types) = types {
            self.require(Node::Types(types));
        }
        Ok(types.unwrap_or(Types::ALL))
    }

    fn values(&mut self) -> Result<(), Error> {
        let listed = self.read("enum", Draft::V4, "an array", Json::as_array)?;
        let constant = self.get("const", Draft::V6).map(std::slice::from_ref);
        for list in listed.into_iter().chain(constant) {
            let mut values = Values {
                members: IndexMap::new(),
                types: Types::NONE,
            };
            for value in list {
                // A `$ref` can point into a value, so a text can be copied more than once.
                let identity = identity(value);
                self.budget.spend(identity.len() / 2)?;
                charge(parsed_bytes(SchemaType::Json, &identity))?;
                values.types = values.types | Types::of(value);
                values.members.insert(identity, value.clone());
            }
            self.require(Node::Values(Box::new(values)));
        }
        Ok(())
    }

    fn bounds(&mut self, types: Types) -> Result<(), Error> {
        for keyword in BOUND_KEYWORDS.iter().filter(|it| types.overlaps(it.of)) {
            let name = match self.get(keyword.name, Draft::V4) {
                None => continue,
                // In draft 4, `exclusiveMinimum` is a flag that modifies `minimum`.
                Some(Json::Bool(false)) if keyword.is_exclusive => continue,
                Some(Json::Bool(true)) if keyword.is_exclusive && keyword.is_upper => "maximum",
                Some(Json::Bool(true)) if keyword.is_exclusive => "minimum",
                Some(_) => keyword.name,
            };
            if let Some(limit) = self.read(name, Draft::V4, "a number", as_decimal)? {
                self.require(Node::Bound(Bound { keyword, limit }));
            }
        }
        Ok(())
    }

    fn scalars(&mut self, types: Types) -> Result<(), Error> {
        let positive = |json| as_decimal(json).filter(|it| it.sign() == Ordering::Greater);
        if types.overlaps(Types::NUMBER)
            && let Some(divisor) = self.read("multipleOf", Draft::V4, "above 0", positive)?
        {
            self.require(Node::MultipleOf(divisor));
        }
        if types.overlaps(Types::STRING)
            && let Some(pattern) = self.read("pattern", Draft::V4, "a string", Json::as_str)?
        {
            self.pattern(pattern)?;
            self.require(Node::Pattern(pattern.to_owned()));
        }
        Ok(())
    }

    fn pattern(&mut self, pattern: &str) -> Result<(), Error> {
        self.graph.patterns.add(pattern);
        if self.is_strict()
            && let Some(error) = syntax_error(pattern)
        {
            let problem = format!("the pattern {} is invalid: {error}", quote(pattern));
            self.refuse(self.place.json, &problem)?;
        }
        Ok(())
    }

    fn properties(&mut self) -> Result<(), Error> {
        let named = self.subschemas_by_name("properties")?;
        let patterns = self.subschemas_by_name("patternProperties")?;
        let rest = self.subschema("additionalProperties", Draft::V4)?;
        for pattern in patterns.iter().flat_map(IndexMap::keys) {
            self.pattern(pattern)?;
        }
        let (has_named, mut properties) = (named.is_some(), None);
        if has_named || patterns.is_some() || rest.is_some() {
            let (named, patterns) = (named.unwrap_or_default(), patterns.unwrap_or_default());
            self.require(Node::Properties(Box::new(Properties {
                named,
                patterns,
                rest,
            })));
            properties = self.parts.last().copied().filter(|_| has_named);
        }
        if let Some(names) = self.read("required", Draft::V4, "an array of strings", as_names)? {
            self.require(Node::Required(Box::new(Required { names, properties })));
        }
        if let Some(schema) = self.subschema("propertyNames", Draft::V6)? {
            self.require(Node::PropertyNames(schema));
        }
        Ok(())
    }

    fn dependencies(&mut self) -> Result<(), Error> {
        for (keyword, since) in [
            ("dependencies", Draft::V4),
            ("dependentRequired", Draft::V2019),
            ("dependentSchemas", Draft::V2019),
        ] {
            let Some(object) = self.read(keyword, since, "an object", Json::as_object)? else {
                continue;
            };
            let mut dependencies = IndexMap::new();
            for (name, json) in object.iter() {
                let id = match as_names(json) {
                    Some(names) => {
                        let properties = None;
                        self.add(Node::Required(Box::new(Required { names, properties })))
                    }
                    None => self.schema(json)?,
                };
                dependencies.insert(name.clone(), id);
            }
            self.require(Node::Dependencies(Box::new(dependencies)));
        }
        Ok(())
    }

    fn items(&mut self) -> Result<(), Error> {
        let (prefix, rest) = if let Some(Json::Array(_)) = self.get("items", Draft::V4) {
            let prefix = self.subschemas("items", Draft::V4)?;
            (prefix, self.subschema("additionalItems", Draft::V4)?)
        } else {
            if self.draft() < Draft::V2020
                && let Some(unused) = self.subschema("additionalItems", Draft::V4)?
            {
                self.require(Node::UnusedAdditionalItems(unused));
            }
            let prefix = self.subschemas("prefixItems", Draft::V2020)?;
            (prefix, self.subschema("items", Draft::V4)?)
        };
        if prefix.is_some() || rest.is_some() {
            let prefix = prefix.unwrap_or_default();
            self.require(Node::Items(Items { prefix, rest }));
        }
        if self.read("uniqueItems", Draft::V4, "true or false", as_bool)? == Some(true) {
            self.require(Node::UniqueItems);
        }
        Ok(())
    }

    fn contains(&mut self) -> Result<(), Error> {
        if let Some(schema) = self.subschema("contains", Draft::V6)? {
            let min = self.read("minContains", Draft::V2019, "a count", as_count)?;
            let max = self.read("maxContains", Draft::V2019, "a count", as_count)?;
            self.require(Node::Contains(Contains {
                schema,
                min: min.unwrap_or(1),
                max: max.unwrap_or(usize::MAX),
                evaluates: self.draft() >= Draft::V2020,
            }));
        }
        Ok(())
    }

    fn combinations(&mut self) -> Result<(), Error> {
        let all = self.subschemas("allOf", Draft::V4)?;
        self.parts.extend(all.into_iter().flatten());
        if let Some(branches) = self.subschemas("anyOf", Draft::V4)? {
            self.require(Node::AnyOf(branches));
        }
        if let Some(branches) = self.subschemas("oneOf", Draft::V4)? {
            self.require(Node::OneOf(branches));
        }
        if let Some(schema) = self.subschema("not", Draft::V4)? {
            self.require(Node::Not(schema));
        }
        if let Some(condition) = self.subschema("if", Draft::V7)? {
            let then = self.subschema("then", Draft::V7)?.unwrap_or(ANYTHING);
            let otherwise = self.subschema("else", Draft::V7)?.unwrap_or(ANYTHING);
            self.require(Node::Conditional(Conditional {
                condition,
                then,
                otherwise,
            }));
        }
        Ok(())
    }

    /// Refuses a `$ref` that leads only to further `$ref`s and back to itself.
    fn check_reference_loops(&mut self) -> Result<(), Error> {
        let mut first_reached_from = HashMap::new();
        for &start in self.references.keys() {
            let mut id = start;
            while let Some(&(target, place)) = self.references.get(&id) {
                if let Some(&earlier) = first_reached_from.get(&id) {
                    if earlier == start {
                        self.place = place;
                        self.refuse(place.json, "$ref forms a loop that reaches no schema")?;
                    }
                    break;
                }
                first_reached_from.insert(id, start);
                id = target;
            }
        }
        Ok(())
    }

    fn draft(&self) -> Draft {
        self.resolver.draft(self.place)
    }

    fn get(&self, keyword: &str, since: Draft) -> Option<&'a Json> {
        self.place
            .json
            .get(keyword)
            .filter(|_| self.draft() >= since)
    }

    /// Converts a keyword's value. `null` counts as absent.
    fn read<T>(
        &self,
        keyword: &str,
        since: Draft,
        expected: &str,
        convert: impl FnOnce(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let Some(json) = self.get(keyword, since).filter(|it| **it != Json::Null) else {
            return Ok(None);
        };
        let value = convert(json);
        if value.is_none() {
            self.refuse(json, &format!("{keyword} must be {expected}"))?;
        }
        Ok(value)
    }

    fn subschema(&mut self, keyword: &str, since: Draft) -> Result<Option<Id>, Error> {
        let json = self.read(keyword, since, "a schema", Some)?;
        json.map(|json| self.schema(json)).transpose()
    }

    fn subschemas(&mut self, keyword: &str, since: Draft) -> Result<Option<Vec<Id>>, Error> {
        let list = self.read(keyword, since, "an array of schemas", Json::as_array)?;
        list.map(|list| list.iter().map(|it| self.schema(it)).collect())
            .transpose()
    }

    fn subschemas_by_name(&mut self, keyword: &str) -> Result<Option<IndexMap<String, Id>>, Error> {
        let object = self.read(keyword, Draft::V4, "an object", Json::as_object)?;
        let entry = |(name, json): (&String, _)| Ok((name.clone(), self.schema(json)?));
        object
            .map(|object| object.iter().map(entry).collect())
            .transpose()
    }

    fn schema(&mut self, json: &'a Json) -> Result<Id, Error> {
        self.schema_at(self.resolver.child(self.place, json))
    }

    fn schema_at(&mut self, place: Place<'a>) -> Result<Id, Error> {
        match place.json {
            Json::Bool(false) => Ok(NOTHING),
            Json::Bool(true) => Ok(ANYTHING),
            Json::Object(object) if object.is_empty() => Ok(ANYTHING),
            Json::Object(_) => Ok(*self.ids.entry(place.json).or_insert_with(|| {
                let id = self.graph.nodes.len();
                self.graph.nodes.push(Node::All(Vec::new()));
                self.queue.push((id, place));
                id
            })),
            other => {
                self.refuse(other, "a schema must be an object or a boolean")?;
                Ok(ANYTHING)
            }
        }
    }

    fn add(&mut self, node: Node) -> Id {
        self.graph.nodes.push(node);
        self.graph.nodes.len() - 1
    }

    /// Adds a constraint to the current schema.
    fn require(&mut self, node: Node) {
        let id = self.add(node);
        self.parts.push(id);
    }

    fn is_strict(&self) -> bool {
        self.strictness == Strictness::New && !self.resolver.is_imported(self.place)
    }

    /// Fails unless the current schema is one in which problems are ignored.
    fn refuse(&self, json: &Json, problem: &str) -> Result<(), Error> {
        if !self.is_strict() {
            return Ok(());
        }
        let root = self.resolver.root().json;
        let segments = locate(root, json).or_else(|| locate(root, self.place.json));
        let path = path(segments.unwrap_or_default());
        Err(Error::Invalid(format!("#{path}: {problem}")))
    }
}

/// The path from `json` to `target`, innermost segment first.
fn locate(json: &Json, target: &Json) -> Option<Vec<String>> {
    let (mut segments, segment) = match json {
        _ if ptr::eq(json, target) => return Some(Vec::new()),
        Json::Array(items) => (items.iter().enumerate())
            .find_map(|(index, it)| Some((locate(it, target)?, index.to_string())))?,
        Json::Object(object) => {
            (object.iter()).find_map(|(key, it)| Some((locate(it, target)?, key.clone())))?
        }
        _ => return None,
    };
    segments.push(segment);
    Some(segments)
}

fn as_bool(json: &Json) -> Option<bool> {
    match json {
        Json::Bool(value) => Some(*value),
        _ => None,
    }
}

fn as_decimal(json: &Json) -> Option<Decimal> {
    match json {
        Json::Number(number) => Some(Decimal::parse(number.as_str())),
        _ => None,
    }
}

fn as_count(json: &Json) -> Option<usize> {
    as_decimal(json)?.to_string().parse().ok()
}

fn as_names(json: &Json) -> Option<IndexSet<String>> {
    (json.as_array()?.iter())
        .map(|it| it.as_str().map(str::to_owned))
        .collect()
}
