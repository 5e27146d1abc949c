//! The known facts about a value: the constraints of all schemas that apply to it.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use crate::Error;
use crate::budget::Budget;
use crate::json::Json;
use crate::json_schema::graph::{ANYTHING, Graph, Id, Items, Node, Properties, Types, Unevaluated};

/// The steps that pay for the memory of a case.
const CASE_STEPS: usize = 16;

/// The schema that a node belongs to. Within `not`, the two exchange their roles.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Reader,
    Writer,
}

impl Side {
    pub(super) fn other(self) -> Side {
        match self {
            Side::Reader => Side::Writer,
            Side::Writer => Side::Reader,
        }
    }
}

/// A conjunction of constraints, with `allOf` and `$ref` flattened.
pub(super) struct Case<'a> {
    pub(super) id: usize,
    pub(super) side: Side,
    pub(super) graph: &'a Graph,
    /// The constraints, and the unions whose alternative has been chosen.
    facts: Vec<Id>,
    /// The unions whose alternative has not been chosen.
    pub(super) unions: Vec<Id>,
    pub(super) types: Types,
    /// Like `types`, but a schema without `type` has the types that its keywords are meant for.
    pub(super) presumed_types: Types,
    budget: &'a Budget,
}

impl<'a> Case<'a> {
    pub(super) fn is_unconstrained(&self) -> bool {
        self.facts.is_empty() && self.unions.is_empty()
    }

    /// The facts of one kind.
    pub(super) fn facts<T>(&self, select: impl Fn(&'a Node) -> Option<T>) -> Result<Vec<T>, Error> {
        self.budget.spend(1 + self.facts.len() / 4)?;
        let nodes = self.facts.iter().map(|&id| &self.graph.nodes[id]);
        Ok(nodes.filter_map(select).collect())
    }

    /// All possible values with their identities, if they can be listed.
    pub(super) fn values(&self) -> Result<Option<Vec<(&'a str, &'a Json)>>, Error> {
        static SCALARS: [(&str, Json); 3] = [
            ("null", Json::Null),
            ("false", Json::Bool(false)),
            ("true", Json::Bool(true)),
        ];
        let enums = self.facts(select!(Node::Values(it) => &it.members))?;
        let mut values: Vec<(&str, &Json)> = match enums.first() {
            Some(first) => first.iter().map(|(key, it)| (key.as_str(), it)).collect(),
            None if self.types.without(Types::NULL | Types::BOOLEAN) == Types::NONE => {
                SCALARS.iter().map(|(key, it)| (*key, it)).collect()
            }
            None => return Ok(None),
        };
        for (key, _) in &values {
            self.budget.spend_on(key, enums.len())?;
        }
        values.retain(|(key, value)| {
            self.types.overlaps(Types::of(value))
                && enums.iter().skip(1).all(|it| it.contains_key(*key))
        });
        Ok(Some(values))
    }

    pub(super) fn properties(&self) -> Result<Vec<Cow<'a, Properties>>, Error> {
        let all = self.facts(|node| properties(self.graph, node, self.budget).transpose())?;
        all.into_iter().collect()
    }

    pub(super) fn items(&self) -> Result<Vec<Cow<'a, Items>>, Error> {
        let all = self.facts(|node| items(self.graph, node, self.budget).transpose())?;
        all.into_iter().collect()
    }
}

/// Gives equal cases the same id.
pub(super) struct Cases<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    budget: &'a Budget,
    all: Vec<Rc<Case<'a>>>,
    by_content: HashMap<(Side, Types, Vec<Id>, Vec<Id>), usize>,
    by_schema: HashMap<(Side, Id), usize>,
}

impl<'a> Cases<'a> {
    pub(super) fn new(reader: &'a Graph, writer: &'a Graph, budget: &'a Budget) -> Cases<'a> {
        Cases {
            reader,
            writer,
            budget,
            all: Vec::new(),
            by_content: HashMap::new(),
            by_schema: HashMap::new(),
        }
    }

    pub(super) fn graph(&self, side: Side) -> &'a Graph {
        match side {
            Side::Reader => self.reader,
            Side::Writer => self.writer,
        }
    }

    pub(super) fn get(&self, id: usize) -> Rc<Case<'a>> {
        Rc::clone(&self.all[id])
    }

    /// The values that satisfy all of the schemas.
    pub(super) fn of(&mut self, side: Side, schemas: &[Id]) -> Result<Rc<Case<'a>>, Error> {
        let &[schema] = schemas else {
            return self.flatten(side, Types::ALL, BTreeSet::new(), schemas);
        };
        if let Some(&id) = self.by_schema.get(&(side, schema)) {
            return Ok(self.get(id));
        }
        let case = self.flatten(side, Types::ALL, BTreeSet::new(), schemas)?;
        self.by_schema.insert((side, schema), case.id);
        Ok(case)
    }

    /// The values of `case` that take a branch of a conditional, or of the given union. The other
    /// unions of `case` are dropped, because the number of their combinations is exponential.
    pub(super) fn branch(
        &mut self,
        case: &Case,
        union: Option<Id>,
        branch: Id,
    ) -> Result<Rc<Case<'a>>, Error> {
        let facts = case.facts.iter().copied().chain(union).collect();
        self.flatten(case.side, case.types, facts, &[branch])
    }

    /// The values of `case` that have one of the types.
    pub(super) fn narrow(&mut self, case: &Case, types: Types) -> Result<Rc<Case<'a>>, Error> {
        let facts = case.facts.iter().copied().collect();
        self.flatten(case.side, case.types & types, facts, &case.unions)
    }

    fn flatten(
        &mut self,
        side: Side,
        mut types: Types,
        mut facts: BTreeSet<Id>,
        schemas: &[Id],
    ) -> Result<Rc<Case<'a>>, Error> {
        let graph = self.graph(side);
        self.budget.spend(1 + facts.len())?;
        let (mut unions, mut seen, mut next) = (Vec::new(), HashSet::new(), schemas.to_vec());
        while let Some(id) = next.pop() {
            self.budget.spend(1)?;
            if facts.contains(&id) || !seen.insert(id) {
                continue;
            }
            match &graph.nodes[id] {
                Node::All(parts) => next.extend(parts),
                Node::AnyOf(_) | Node::OneOf(_) => unions.push(id),
                node => {
                    facts.insert(id);
                    match node {
                        Node::Types(allowed) => types = types & *allowed,
                        Node::Values(values) => types = types & values.types,
                        _ => {}
                    }
                }
            }
        }
        unions.sort_unstable();
        let key = (side, types, Vec::from_iter(facts), unions);
        if let Some(&id) = self.by_content.get(&key) {
            return Ok(self.get(id));
        }
        self.budget.spend(CASE_STEPS + key.2.len())?;
        let (id, (.., facts, unions)) = (self.all.len(), key.clone());
        let presumed_types = match types {
            Types::ALL if unions.is_empty() => presume_types(graph, &facts),
            _ => types,
        };
        let budget = self.budget;
        self.all.push(Rc::new(Case {
            id,
            side,
            graph,
            facts,
            unions,
            types,
            presumed_types,
            budget,
        }));
        self.by_content.insert(key, id);
        Ok(self.get(id))
    }
}

fn presume_types(graph: &Graph, facts: &[Id]) -> Types {
    let nodes = facts.iter().map(|&id| &graph.nodes[id]);
    if nodes
        .clone()
        .any(|it| matches!(it, Node::Types(_) | Node::Values(_)))
    {
        return Types::ALL;
    }
    let types = nodes.map(Node::applies_to).filter(|it| *it != Types::ALL);
    types.reduce(|all, it| all | it).unwrap_or(Types::ALL)
}

/// The content model that a node gives an object. For `unevaluatedProperties`, a property counts as
/// evaluated if any alternative declares it.
pub(super) fn properties<'a>(
    graph: &'a Graph,
    node: &'a Node,
    budget: &Budget,
) -> Result<Option<Cow<'a, Properties>>, Error> {
    let unevaluated = match node {
        Node::Properties(properties) => return Ok(Some(Cow::Borrowed(properties))),
        Node::Unevaluated(it) if it.of == Types::OBJECT => it,
        _ => return Ok(None),
    };
    let mut model = Properties {
        rest: Some(unevaluated.schema),
        ..Properties::default()
    };
    for sibling in siblings(graph, unevaluated, budget)? {
        match sibling {
            Node::Properties(it) if it.rest.is_none() => {
                for (from, to) in [
                    (&it.named, &mut model.named),
                    (&it.patterns, &mut model.patterns),
                ] {
                    for key in from.keys() {
                        budget.spend_on(key, 2)?;
                        to.insert(key.clone(), ANYTHING);
                    }
                }
            }
            Node::Properties(_) => return Ok(None),
            Node::Unevaluated(it) if it.of == Types::OBJECT => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(Cow::Owned(model)))
}

/// Like [`properties`], for an array.
pub(super) fn items<'a>(
    graph: &'a Graph,
    node: &'a Node,
    budget: &Budget,
) -> Result<Option<Cow<'a, Items>>, Error> {
    let unevaluated = match node {
        Node::Items(items) => return Ok(Some(Cow::Borrowed(items))),
        Node::Unevaluated(it) if it.of == Types::ARRAY => it,
        _ => return Ok(None),
    };
    let mut length = 0;
    for sibling in siblings(graph, unevaluated, budget)? {
        match sibling {
            Node::Items(it) if it.rest.is_none() => length = length.max(it.prefix.len()),
            Node::Items(_) => return Ok(None),
            Node::Unevaluated(it) if it.of == Types::ARRAY => return Ok(None),
            _ => {}
        }
    }
    budget.spend(length)?;
    let (prefix, rest) = (vec![ANYTHING; length], Some(unevaluated.schema));
    Ok(Some(Cow::Owned(Items { prefix, rest })))
}

/// The other constraints that can evaluate members of the same value.
fn siblings<'a>(
    graph: &'a Graph,
    of: &Unevaluated,
    budget: &Budget,
) -> Result<Vec<&'a Node>, Error> {
    let (mut found, mut seen, mut next) = (Vec::new(), HashSet::new(), vec![of.owner]);
    while let Some(id) = next.pop() {
        budget.spend(1)?;
        if !seen.insert(id) {
            continue;
        }
        match &graph.nodes[id] {
            Node::All(ids) | Node::AnyOf(ids) | Node::OneOf(ids) => next.extend(ids),
            Node::Conditional(it) => next.extend([it.condition, it.then, it.otherwise]),
            Node::Dependencies(it) => next.extend(it.values()),
            Node::Unevaluated(it) if it.owner == of.owner => {}
            node => found.push(node),
        }
    }
    Ok(found)
}
