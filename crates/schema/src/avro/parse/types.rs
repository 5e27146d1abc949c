//! Collects the types of a schema and its references, and resolves their names.
//!
//! A name can be used before its definition is complete. Such a use gets a placeholder, and
//! [`Types::finish`] replaces the placeholders, so the model has none.

use std::collections::{HashMap, HashSet};

use crate::avro::limits::NAMES_BYTES_MAX;
use crate::avro::model::{Field, Kind, Model, Name, Primitive, Type, TypeId};
use crate::avro::path::shorten;
use crate::json::Object;
use crate::{Error, Strictness};

pub(super) struct Types {
    /// Starts with the primitives that have no properties.
    types: Vec<Type>,
    defined: HashMap<Name, TypeId>,
    placeholders: HashMap<TypeId, Name>,
    names_bytes: usize,
    /// The first type of the text that is being parsed.
    first_own: TypeId,
    strictness: Strictness,
}

impl Types {
    pub(super) fn new(strictness: Strictness) -> Types {
        let primitives = Primitive::ALL.map(|(primitive, _)| Type {
            kind: Kind::Primitive(primitive),
            properties: Object::new(),
        });
        Types {
            types: primitives.into(),
            defined: HashMap::new(),
            placeholders: HashMap::new(),
            names_bytes: 0,
            first_own: TypeId(0),
            strictness,
        }
    }

    pub(super) fn start_text(&mut self) {
        self.first_own = TypeId(self.types.len());
    }

    pub(super) fn kind(&self, id: TypeId) -> &Kind {
        &self.types[id.0].kind
    }

    pub(super) fn qualify(&mut self, name: &str, namespace: &str) -> Result<Name, Error> {
        let name = Name::new(name, namespace);
        // The name is stored twice, and printed with escapes.
        crate::limits::charge(384 + 16 * name.full().escape_debug().count())?;
        self.names_bytes += name.full().len();
        if self.names_bytes > NAMES_BYTES_MAX {
            let problem = format!("the full names of the types exceed {NAMES_BYTES_MAX} bytes");
            return Err(Error::Limit(problem));
        }
        Ok(name)
    }

    /// Looks for a name in the enclosing namespace, and then in the empty namespace.
    pub(super) fn find(&mut self, name: &str, namespace: &str) -> Result<TypeId, Error> {
        if let Some(primitive) = Primitive::of(name) {
            return Ok(TypeId(primitive as usize));
        }
        let full = self.qualify(name, namespace)?;
        let found = self.defined.get(&full);
        if let Some(id) = found.or_else(|| self.defined.get(&Name::new(name, ""))) {
            return Ok(*id);
        }
        let id = self.push(Kind::Primitive(Primitive::Null), Object::new());
        self.placeholders.insert(id, full);
        Ok(id)
    }

    /// A name may be defined again with the same structure. The first definition is then used.
    pub(super) fn add(&mut self, kind: Kind, properties: Object) -> Result<TypeId, Error> {
        if let Kind::Primitive(primitive) = kind
            && properties.is_empty()
        {
            return Ok(TypeId(primitive as usize));
        }
        let name = kind.named().map(|it| it.name.clone());
        let id = self.push(kind, properties);
        let Some(name) = name else { return Ok(id) };
        match self.defined.get(&name) {
            None => drop(self.defined.insert(name, id)),
            Some(first) if self.has_same_structure(*first, id) => return Ok(*first),
            Some(_) if self.strictness == Strictness::Stored => {}
            Some(_) => {
                let name = shorten(name.full());
                let problem = format!("the type {name:?} is already defined");
                return Err(Error::Invalid(problem));
            }
        }
        Ok(id)
    }

    fn push(&mut self, kind: Kind, properties: Object) -> TypeId {
        self.types.push(Type { kind, properties });
        TypeId(self.types.len() - 1)
    }

    /// Ignores docs, aliases and the defaults of enums, as Java's `Schema.equals` does.
    fn has_same_structure(&self, first: TypeId, second: TypeId) -> bool {
        let (first, second) = (&self.types[first.0], &self.types[second.0]);
        let is_same_field = |a: &Field, b: &Field| {
            (&a.default, a.order, &a.properties) == (&b.default, b.order, &b.properties)
                && self.is_same(a.type_id, b.type_id)
        };
        let is_same_kind = match (&first.kind, &second.kind) {
            (Kind::Primitive(a), Kind::Primitive(b)) => a == b,
            (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => self.is_same(*a, *b),
            (Kind::Union(a), Kind::Union(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| self.is_same(*a, *b))
            }
            (Kind::Record(a), Kind::Record(b)) => {
                let mut fields = a.fields.values().zip(b.fields.values());
                a.fields.keys().eq(b.fields.keys()) && fields.all(|(a, b)| is_same_field(a, b))
            }
            (Kind::Enum(a), Kind::Enum(b)) => a.symbols.iter().eq(&b.symbols),
            (Kind::Fixed(a), Kind::Fixed(b)) => a.size == b.size,
            _ => false,
        };
        is_same_kind && first.properties == second.properties
    }

    /// Named types are compared by id, so the recursion is no deeper than the JSON. A placeholder
    /// of the current text equals nothing.
    fn is_same(&self, first: TypeId, second: TypeId) -> bool {
        let known = |id| match self.placeholders.get(&id) {
            Some(_) if id >= self.first_own => None,
            Some(name) => self.defined.get(name).copied(),
            None => Some(id),
        };
        let (Some(first), Some(second)) = (known(first), known(second)) else {
            return false;
        };
        first == second
            || (self.kind(first).named().is_none() && self.has_same_structure(first, second))
    }

    pub(super) fn finish(mut self, mut root: TypeId) -> Result<Model, Error> {
        let targets = (0..self.types.len()).map(|id| self.target(TypeId(id)));
        let targets: Vec<TypeId> = targets.collect::<Result<_, _>>()?;
        let resolve = |id: &mut TypeId| *id = targets[id.0];
        resolve(&mut root);
        for it in &mut self.types {
            match &mut it.kind {
                Kind::Array(id) | Kind::Map(id) => resolve(id),
                Kind::Union(branches) => branches.iter_mut().for_each(resolve),
                Kind::Record(record) => {
                    (record.fields.values_mut()).for_each(|field| resolve(&mut field.type_id));
                }
                Kind::Primitive(_) | Kind::Enum(_) | Kind::Fixed(_) => {}
            }
        }
        if self.strictness == Strictness::New {
            self.check_unions()?;
        }
        Ok(Model {
            types: self.types,
            root,
            first_own: self.first_own,
        })
    }

    fn target(&self, id: TypeId) -> Result<TypeId, Error> {
        let Some(name) = self.placeholders.get(&id) else {
            return Ok(id);
        };
        let mut found = self.defined.get(name);
        // Java Avro before 1.12 also finds an enclosing record that has no namespace.
        if found.is_none() && (self.strictness == Strictness::Stored || id < self.first_own) {
            found = self.defined.get(&Name::new(name.simple(), ""));
        }
        found.copied().ok_or_else(|| {
            Error::Invalid(format!(
                "the type {:?} is not defined in the schema or its references",
                shorten(name.full())
            ))
        })
    }

    fn check_unions(&self) -> Result<(), Error> {
        for it in &self.types[self.first_own.0..] {
            let Kind::Union(branches) = &it.kind else {
                continue;
            };
            let mut seen = HashSet::new();
            let mut labels = branches.iter().map(|id| self.kind(*id).label());
            if let Some(label) = labels.find(|label| !seen.insert(*label)) {
                let problem = format!("a union contains {:?} twice", shorten(label));
                return Err(Error::Invalid(problem));
            }
        }
        Ok(())
    }
}
