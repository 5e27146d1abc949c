//! Avro's rules of schema resolution, for one type of the reader and one type of the writer.

use std::collections::HashMap;
use std::mem::discriminant;

use super::defaults;
use crate::Error;
use crate::avro::model::{Enum, Field, Kind, Model, Name, Named, Primitive, Record, TypeId};
use crate::avro::path::{Segment, shorten};
use crate::budget::Budget;

const SYMBOLS_SHOWN_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pair {
    pub(super) reader: TypeId,
    pub(super) writer: TypeId,
}

/// What the reader's type needs in order to read the writer's.
pub(super) enum Rule<'a> {
    /// Every condition, each with its place relative to the pair.
    All(Vec<(Option<Segment<'a>>, Condition<'a>)>),
    /// One of these branches of the reader's union. The likeliest is last.
    Any(Vec<TypeId>),
}

pub(super) enum Condition<'a> {
    Readable(Pair),
    Violated(Problem<'a>),
}

pub(super) enum Problem<'a> {
    Type,
    Name,
    Size(usize, usize),
    Symbols(Vec<&'a str>),
    NoDefault,
    InvalidDefault,
    Ambiguous(&'a str, &'a str),
    NoBranch,
}

impl Problem<'_> {
    /// Returns the error type and the reason.
    pub(super) fn explain(&self, reader: &Kind, writer: &Kind) -> (&'static str, String) {
        let (reader, writer) = (describe(reader), describe(writer));
        match self {
            Problem::Type => (
                "TYPE_MISMATCH",
                format!("the reader's {reader} cannot read the writer's {writer}"),
            ),
            Problem::Name => (
                "NAME_MISMATCH",
                format!("the reader's {reader} has no alias for the writer's {writer}"),
            ),
            Problem::Size(read, written) => (
                "FIXED_SIZE_MISMATCH",
                format!("the reader's {reader} has {read} bytes, but the writer's has {written}"),
            ),
            Problem::Symbols(missing) => {
                let shown = missing.iter().take(SYMBOLS_SHOWN_MAX);
                let mut list = shown.map(|it| shorten(it)).collect::<Vec<_>>().join(", ");
                if missing.len() > SYMBOLS_SHOWN_MAX {
                    list += &format!(" and {} more", missing.len() - SYMBOLS_SHOWN_MAX);
                }
                (
                    "MISSING_ENUM_SYMBOLS",
                    format!("the reader's {reader} has no default and lacks the writer's {list}"),
                )
            }
            Problem::NoDefault => (
                "READER_FIELD_MISSING_DEFAULT_VALUE",
                format!("the reader's field has no default, and the writer's {writer} lacks it"),
            ),
            Problem::InvalidDefault => (
                "READER_FIELD_MISSING_DEFAULT_VALUE",
                format!(
                    "the default of the reader's field does not have the field's type, and the \
                     writer's {writer} lacks the field"
                ),
            ),
            Problem::Ambiguous(first, second) => (
                "AMBIGUOUS_FIELD_ALIAS",
                format!(
                    "the reader's field matches both {} and {} in the writer's {writer}",
                    shorten(first),
                    shorten(second)
                ),
            ),
            Problem::NoBranch => (
                "MISSING_UNION_BRANCH",
                format!("no branch of the reader's union can read the writer's {writer}"),
            ),
        }
    }
}

fn describe(kind: &Kind) -> String {
    match kind.named() {
        Some(named) => format!("{} {}", kind.keyword(), shorten(named.name.full())),
        None => kind.keyword().to_owned(),
    }
}

/// How a type of the writer finds the branches that might read it.
#[derive(PartialEq, Eq, Hash)]
enum Key<'a> {
    Unnamed,
    SimpleName(&'a str),
    Alias(&'a Name),
}

pub(super) struct Rules<'a> {
    pub(super) reader: &'a Model,
    pub(super) writer: &'a Model,
    pub(super) budget: Budget,
    /// An index for each union of the reader, so that large unions do not take quadratic time.
    branches: HashMap<TypeId, HashMap<Key<'a>, Vec<TypeId>>>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(reader: &'a Model, writer: &'a Model) -> Rules<'a> {
        Rules {
            reader,
            writer,
            budget: Budget::avro("comparing the schemas"),
            branches: HashMap::new(),
        }
    }

    pub(super) fn of(&mut self, pair: Pair) -> Result<Rule<'a>, Error> {
        let reader = &self.reader[pair.reader].kind;
        let writer = &self.writer[pair.writer].kind;
        let readable = |reader, writer| Condition::Readable(Pair { reader, writer });
        let violated = |problem| (None, Condition::Violated(problem));
        let mut all = Vec::new();
        self.budget.spend_bytes(writer.label().len())?;
        if discriminant(reader) == discriminant(writer)
            && let (Some(reader), Some(writer)) = (reader.named(), writer.named())
            && !answers_to(reader, &writer.name)
        {
            all.push(violated(Problem::Name));
        }
        match (reader, writer) {
            (_, Kind::Union(branches)) => {
                self.budget.spend(branches.len())?;
                all.extend(branches.iter().map(|it| (None, readable(pair.reader, *it))));
            }
            (Kind::Union(branches), _) => {
                return self.candidates(pair, branches).map(Rule::Any);
            }
            (Kind::Primitive(reader), Kind::Primitive(writer)) if promotes(*writer, *reader) => {}
            (Kind::Array(reader), Kind::Array(writer)) => {
                all.push((Some(Segment::Items), readable(*reader, *writer)));
            }
            (Kind::Map(reader), Kind::Map(writer)) => {
                all.push((Some(Segment::Values), readable(*reader, *writer)));
            }
            (Kind::Record(reader), Kind::Record(writer)) => {
                for (name, field) in &reader.fields {
                    let condition = self.field(name, field, writer)?;
                    all.extend(condition.map(|it| (Some(Segment::Field(name)), it)));
                }
            }
            (Kind::Enum(reader), Kind::Enum(writer)) => {
                all.extend(self.symbols(reader, writer)?.map(violated));
            }
            (Kind::Fixed(reader), Kind::Fixed(writer)) => {
                if reader.size != writer.size {
                    all.push(violated(Problem::Size(reader.size, writer.size)));
                }
            }
            _ => all.push(violated(Problem::Type)),
        }
        Ok(Rule::All(all))
    }

    fn field(
        &self,
        name: &'a String,
        field: &'a Field,
        writer: &Record,
    ) -> Result<Option<Condition<'a>>, Error> {
        let aliases = field.aliases.iter().filter(|alias| *alias != name);
        let mut found = None;
        for name in [name].into_iter().chain(aliases) {
            self.budget.spend_bytes(name.len())?;
            if let Some(written) = writer.fields.get(name)
                && let Some((first, _)) = found.replace((name, written))
            {
                return Ok(Some(Condition::Violated(Problem::Ambiguous(first, name))));
            }
        }
        Ok(match found {
            Some((_, written)) => Some(Condition::Readable(Pair {
                reader: field.type_id,
                writer: written.type_id,
            })),
            None if field.default.is_none() => Some(Condition::Violated(Problem::NoDefault)),
            None if defaults::is_valid(self.reader, field, &self.budget)? => None,
            None => Some(Condition::Violated(Problem::InvalidDefault)),
        })
    }

    fn symbols(&self, reader: &Enum, writer: &'a Enum) -> Result<Option<Problem<'a>>, Error> {
        if reader.default.is_some() {
            return Ok(None);
        }
        let mut missing = Vec::new();
        for symbol in &writer.symbols {
            self.budget.spend_bytes(symbol.len())?;
            if !reader.symbols.contains(symbol) {
                missing.push(symbol.as_str());
            }
        }
        Ok((!missing.is_empty()).then_some(Problem::Symbols(missing)))
    }

    /// The branches whose kind and name fit the writer's type.
    fn candidates(&mut self, pair: Pair, branches: &[TypeId]) -> Result<Vec<TypeId>, Error> {
        let (reader, written) = (self.reader, &self.writer[pair.writer].kind);
        if !self.branches.contains_key(&pair.reader) {
            let index = self.index(branches)?;
            self.branches.insert(pair.reader, index);
        }
        let keys = match written.named() {
            Some(Named { name, .. }) => vec![Key::Alias(name), Key::SimpleName(name.simple())],
            None => vec![Key::Unnamed],
        };
        let index = &self.branches[&pair.reader];
        let mut candidates = Vec::new();
        for id in keys.iter().filter_map(|key| index.get(key)).flatten() {
            self.budget.spend_bytes(written.label().len())?;
            let fits = match (&reader[*id].kind, written) {
                (Kind::Primitive(read), Kind::Primitive(written)) => promotes(*written, *read),
                (read, written) => discriminant(read) == discriminant(written),
            };
            candidates.extend(fits.then_some(*id));
        }
        let is_namesake = |id: &TypeId| reader[*id].kind.label() == written.label();
        if let Some(at) = candidates.iter().position(is_namesake) {
            candidates[at..].rotate_left(1);
        }
        Ok(candidates)
    }

    fn index(&self, branches: &[TypeId]) -> Result<HashMap<Key<'a>, Vec<TypeId>>, Error> {
        let mut index: HashMap<Key, Vec<TypeId>> = HashMap::new();
        for id in branches {
            let Some(named) = self.reader[*id].kind.named() else {
                index.entry(Key::Unnamed).or_default().push(*id);
                continue;
            };
            let name = named.name.simple();
            self.budget.spend_bytes(name.len())?;
            index.entry(Key::SimpleName(name)).or_default().push(*id);
            for alias in &named.aliases {
                self.budget.spend_bytes(alias.full().len())?;
                if answers_to(named, alias) {
                    index.entry(Key::Alias(alias)).or_default().push(*id);
                }
            }
        }
        Ok(index)
    }
}

/// Names are compared unqualified, and aliases fully qualified. In Java, a type in a namespace
/// cannot have an alias in the null namespace.
fn answers_to(reader: &Named, written: &Name) -> bool {
    let is_reachable = !written.namespace().is_empty() || reader.name.namespace().is_empty();
    reader.name.simple() == written.simple() || (is_reachable && reader.aliases.contains(written))
}

fn promotes(written: Primitive, read: Primitive) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};
    written == read
        || matches!(
            (written, read),
            (Int, Long | Float | Double)
                | (Long, Float | Double)
                | (Float, Double)
                | (String, Bytes)
                | (Bytes, String)
        )
}
