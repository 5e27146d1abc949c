//! Reads Protobuf messages as JSON, as Protobuf's own mapping has it, but for 64-bit numbers, which stay numbers.
//!
//! The schema is compiled by a library. Its own reader has no bound for what a few bytes can claim, such as messages that are packed
//! into each other; this one ends where what it has written is too long or too deep.

use std::collections::BTreeMap;
use std::fmt::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use protox::Compiler;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

use super::{Syntax, check_depth};
use crate::inspect::json_record::Content;
use crate::limits::CONSOLE_RECORD_BYTES_MAX;

const NAME: &str = "schema.proto";
/// Messages that are inside of each other.
const INDEXES_MAX: i64 = 32;
const DEPTH_MAX: usize = 64;

pub(super) struct Protobuf(FileDescriptor);

/// Files by their names.
struct Files(BTreeMap<String, String>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let schema = self.0.get(name);
        let schema = schema.ok_or_else(|| protox::Error::file_not_found(name))?;
        // Clients in Python and Go register what the compiler has made of it, and some registries give that back as it is.
        let compiled = BASE64_STANDARD.decode(schema.trim()).ok();
        match compiled.and_then(|it| FileDescriptorProto::decode(&it[..]).ok()) {
            Some(mut file) => {
                file.name = Some(name.to_owned());
                Ok(File::from_file_descriptor_proto(file))
            }
            None => File::from_source(name, schema),
        }
    }
}

impl Protobuf {
    /// `references` are the files that it imports, by name.
    pub(super) fn parse(
        schema: &str,
        references: BTreeMap<String, String>,
    ) -> Result<Protobuf, String> {
        let mut files = references;
        files.insert(NAME.to_owned(), schema.to_owned());
        check_depth(files.values(), Syntax::Protobuf)?;
        let mut resolver = ChainFileResolver::new();
        resolver.add(Files(files));
        resolver.add(GoogleFileResolver::new());
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler.include_imports(true);
        (compiler.open_file(NAME)).map_err(|error| error.to_string())?;
        let file = compiler.descriptor_pool().get_file_by_name(NAME);
        file.map(Protobuf)
            .ok_or_else(|| "the schema is empty".to_owned())
    }

    /// As JSON; `None` if the bytes don't fit the schema, or are more than is shown.
    pub(super) fn read(&self, mut bytes: &[u8]) -> Option<String> {
        let descriptor = self.message(&mut bytes)?;
        let mut room = Room(CONSOLE_RECORD_BYTES_MAX);
        message(&descriptor, bytes, DEPTH_MAX, &mut room)
    }

    /// Which message it is: its place in the file, then in the message around it, and so on. The first one is written as 0.
    fn message(&self, bytes: &mut &[u8]) -> Option<MessageDescriptor> {
        let count = number(bytes)?;
        if count == 0 {
            return self.0.messages().next();
        }
        if !(1..=INDEXES_MAX).contains(&count) {
            return None;
        }
        let at = |index: i64| usize::try_from(index).ok();
        let mut message = self.0.messages().nth(at(number(bytes)?)?)?;
        for _ in 1..count {
            let inner = message.child_messages().nth(at(number(bytes)?)?)?;
            message = inner;
        }
        Some(message)
    }
}

/// A number of variable length.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 0x7f) << shift;
        if *first < 0x80 {
            return Some(number);
        }
    }
    None
}

fn zigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

fn number(bytes: &mut &[u8]) -> Option<i64> {
    varint(bytes).map(zigzag)
}

/// Bytes of JSON that may still be written.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> Option<()> {
        self.0 = self.0.checked_sub(bytes)?;
        Some(())
    }
}

/// What stands behind a field's number.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn wire<'a>(kind: u64, bytes: &mut &'a [u8]) -> Option<Wire<'a>> {
    let mut take = |length: usize| {
        let (taken, rest) = bytes.split_at_checked(length)?;
        *bytes = rest;
        Some(taken)
    };
    match kind {
        0 => varint(bytes).map(Wire::Number),
        1 => Some(Wire::Number(u64::from_le_bytes(take(8)?.try_into().ok()?))),
        2 => {
            let length = usize::try_from(varint(bytes)?).ok()?;
            let (taken, rest) = bytes.split_at_checked(length)?;
            *bytes = rest;
            Some(Wire::Bytes(taken))
        }
        5 => Some(Wire::Number(
            u32::from_le_bytes(take(4)?.try_into().ok()?).into(),
        )),
        // Groups of proto2 are not shown.
        _ => None,
    }
}

fn message(
    descriptor: &MessageDescriptor,
    mut bytes: &[u8],
    depth: usize,
    room: &mut Room,
) -> Option<String> {
    if depth == 0 {
        return None;
    }
    // The values of each field as they are written, those of a list one after the other.
    let mut written: BTreeMap<u32, String> = BTreeMap::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let value = wire(key & 7, &mut bytes)?;
        let Some(field) = descriptor.get_field(u32::try_from(key >> 3).ok()?) else {
            continue;
        };
        let place = written.entry(field.number()).or_default();
        let is_many = field.is_list() || field.is_map();
        let mut add = |value: Wire<'_>, room: &mut Room| {
            let text = one(&field, value, depth - 1, room)?;
            room.take(text.len() + 1)?;
            if !is_many {
                place.clear();
            } else if !place.is_empty() {
                place.push(',');
            }
            place.push_str(&text);
            Some(())
        };
        match value {
            Wire::Bytes(mut packed) if field.is_list() && is_packable(&field.kind()) => {
                while !packed.is_empty() {
                    let value = wire(wire_kind(&field.kind()), &mut packed)?;
                    add(value, room)?;
                }
            }
            value => add(value, room)?,
        }
    }
    well_known(descriptor, &written).or_else(|| object(descriptor, &written, room))
}

/// All fields by their names. Those that are never left out have their defaults if they are not there.
fn object(
    descriptor: &MessageDescriptor,
    written: &BTreeMap<u32, String>,
    room: &mut Room,
) -> Option<String> {
    let mut json = "{".to_owned();
    for field in descriptor.fields() {
        let value = written.get(&field.number()).map(String::as_str);
        if value.is_none() && field.supports_presence() {
            continue;
        }
        room.take(field.json_name().len() + 4)?;
        if json.len() > 1 {
            json.push(',');
        }
        write!(json, "{}:", serde_json::to_string(field.json_name()).ok()?).ok()?;
        let value = value.unwrap_or_default();
        if field.is_map() {
            write!(json, "{{{value}}}").ok()?;
        } else if field.is_list() {
            write!(json, "[{value}]").ok()?;
        } else if value.is_empty() {
            json.push_str(&default(&field));
        } else {
            json.push_str(value);
        }
    }
    json.push('}');
    Some(json)
}

fn default(field: &FieldDescriptor) -> String {
    match field.kind() {
        Kind::Bool => "false".to_owned(),
        Kind::String | Kind::Bytes => "\"\"".to_owned(),
        Kind::Enum(choice) => format!("\"{}\"", choice.default_value().name()),
        Kind::Message(_) => "null".to_owned(),
        _ => "0".to_owned(),
    }
}

/// Types that JSON has words for. `written` has the fields.
fn well_known(descriptor: &MessageDescriptor, written: &BTreeMap<u32, String>) -> Option<String> {
    let number = |field| {
        written
            .get(&field)
            .map_or(Some(0), |text| text.parse::<i64>().ok())
    };
    match descriptor.full_name() {
        "google.protobuf.Timestamp" => {
            let nanos = u32::try_from(number(2)?).ok()?;
            let at = chrono::DateTime::from_timestamp(number(1)?, nanos)?;
            let at = at.to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true);
            Some(format!("\"{at}\""))
        }
        name if name.starts_with("google.protobuf.") && name.ends_with("Value") => {
            // A single value in a message, so that it can be left out.
            let mut fields = descriptor.fields();
            let value = fields.next().filter(|field| field.name() == "value")?;
            Some((written.get(&1)).map_or_else(|| default(&value), Clone::clone))
        }
        _ => None,
    }
}

fn is_packable(kind: &Kind) -> bool {
    !matches!(kind, Kind::String | Kind::Bytes | Kind::Message(_))
}

/// How a number of this kind is written.
fn wire_kind(kind: &Kind) -> u64 {
    match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => 1,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => 5,
        _ => 0,
    }
}

/// One value; of a map its name, too.
fn one(field: &FieldDescriptor, value: Wire<'_>, depth: usize, room: &mut Room) -> Option<String> {
    let real = |number: f64| {
        let text = number.to_string();
        // JSON has no words for numbers that are none.
        if number.is_finite() {
            text
        } else {
            format!("\"{text}\"")
        }
    };
    Some(match (field.kind(), value) {
        (Kind::Message(entry), Wire::Bytes(bytes)) if field.is_map() => {
            let entry = map_entry(&entry, bytes, depth, room)?;
            return Some(entry);
        }
        (Kind::Message(inner), Wire::Bytes(bytes)) => message(&inner, bytes, depth, room)?,
        (Kind::String, Wire::Bytes(bytes)) => {
            serde_json::to_string(std::str::from_utf8(bytes).ok()?).ok()?
        }
        (Kind::Bytes, Wire::Bytes(bytes)) => {
            serde_json::to_string(&Content::from(&Bytes::copy_from_slice(bytes))).ok()?
        }
        (Kind::Bool, Wire::Number(number)) => (number != 0).to_string(),
        (Kind::Int32, Wire::Number(number)) => (number as i32).to_string(),
        (Kind::Sfixed32, Wire::Number(number)) => (number as u32 as i32).to_string(),
        (Kind::Int64 | Kind::Sfixed64, Wire::Number(number)) => (number as i64).to_string(),
        (Kind::Uint32 | Kind::Fixed32, Wire::Number(number)) => (number as u32).to_string(),
        (Kind::Uint64 | Kind::Fixed64, Wire::Number(number)) => number.to_string(),
        (Kind::Sint32 | Kind::Sint64, Wire::Number(number)) => zigzag(number).to_string(),
        (Kind::Double, Wire::Number(number)) => real(f64::from_bits(number)),
        (Kind::Float, Wire::Number(number)) => {
            let number = f32::from_bits(number as u32);
            // The shortest text of the smaller type, such as 0.1.
            real(number.to_string().parse().unwrap_or(f64::from(number)))
        }
        (Kind::Enum(choice), Wire::Number(number)) => match choice.get_value(number as i32) {
            Some(known) => format!("\"{}\"", known.name()),
            None => (number as i32).to_string(),
        },
        _ => return None,
    })
}

/// A map is a list of messages with a key and a value.
fn map_entry(
    entry: &MessageDescriptor,
    mut bytes: &[u8],
    depth: usize,
    room: &mut Room,
) -> Option<String> {
    if depth == 0 {
        return None;
    }
    let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
    let (mut name, mut content) = (default(&key), default(&value));
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let found = wire(tag & 7, &mut bytes)?;
        match tag >> 3 {
            1 => name = one(&key, found, depth - 1, room)?,
            2 => content = one(&value, found, depth - 1, room)?,
            _ => {}
        }
    }
    // Names are texts, whatever the keys are.
    let quote = if name.starts_with('"') { "" } else { "\"" };
    Some(format!("{quote}{name}{quote}:{content}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str = r#"syntax = "proto3";
        package shop;
        import "money.proto";
        import "google/protobuf/timestamp.proto";
        message Order {
            int64 id = 1;
            string note = 2;
            shop.Money total = 3;
            google.protobuf.Timestamp at = 4;
            message Line { string name = 1; }
        }
        message Refund { int64 order = 1; }"#;
    const MONEY: &str = "syntax = \"proto3\"; package shop; message Money { int64 cents = 1; string currency = 2; }";

    fn orders() -> Protobuf {
        let references = BTreeMap::from([("money.proto".to_owned(), MONEY.to_owned())]);
        Protobuf::parse(ORDER, references).unwrap()
    }

    #[test]
    fn a_message_is_shown_with_its_names() {
        let read = |bytes: &[u8]| orders().read(bytes);
        let order = b"\x00\x08\x05\x12\x03tea\x1a\x07\x08\x64\x12\x03EUR\x22\x02\x08\x3c";
        assert_eq!(
            read(order).unwrap(),
            r#"{"id":5,"note":"tea","total":{"cents":100,"currency":"EUR"},"at":"1970-01-01T00:01:00Z"}"#
        );
        // The second message, and the first one inside of the first.
        assert_eq!(read(b"\x02\x02\x08\x07").unwrap(), r#"{"order":7}"#);
        assert_eq!(read(b"\x04\x00\x00\x0a\x01x").unwrap(), r#"{"name":"x"}"#);
        assert_eq!(read(b"\x02\x08\x08\x07"), None, "there is no fifth message");
        assert_eq!(read(b"\x00\x12\x7fshort"), None);
        assert_eq!(read(b""), None);
    }

    #[test]
    fn a_schema_may_be_compiled_already() {
        let file = orders().0;
        let money = file.parent_pool().get_file_by_name("money.proto").unwrap();
        let compiled = |file: &FileDescriptor| {
            let mut file = file.file_descriptor_proto().clone();
            file.name = Some("protos/named_otherwise.proto".to_owned());
            BASE64_STANDARD.encode(file.encode_to_vec())
        };
        let references = BTreeMap::from([("money.proto".to_owned(), compiled(&money))]);
        let schema = Protobuf::parse(&compiled(&file), references).unwrap();
        let order = b"\x00\x08\x05\x1a\x02\x08\x64\x22\x02\x08\x3c";
        assert!(schema.read(order).is_some());
        assert_eq!(schema.read(order), orders().read(order));
    }

    #[test]
    fn every_type_has_its_json() {
        let schema = r#"syntax = "proto3";
            import "google/protobuf/any.proto";
            import "google/protobuf/wrappers.proto";
            message All {
                double d = 1; float f = 2; sint32 s = 3; bool b = 4; bytes y = 5;
                repeated int32 n = 6; map<int32, string> m = 7; Color c = 8; All inner = 9;
                google.protobuf.Any any = 10; google.protobuf.StringValue w = 11; fixed32 x = 12;
                enum Color { RED = 0; BLUE = 1; }
            }"#;
        let all = Protobuf::parse(schema, BTreeMap::new()).unwrap();
        let read = |bytes: &[u8]| all.read(&[&[0], bytes].concat());
        let nothing = r#"{"d":0,"f":0,"s":0,"b":false,"y":"","n":[],"m":{},"c":"RED","x":0}"#;
        assert_eq!(read(b"").unwrap(), nothing);
        let bytes = [
            &[0x09][..], &1.5_f64.to_le_bytes(), &[0x15], &0.1_f32.to_le_bytes(),
            b"\x18\x03\x20\x01\x2a\x01\xff\x32\x03\x01\xac\x02\x30\x07\x3a\x05\x08\x02\x12\x01x\x40\x01",
            b"\x4a\x02\x20\x01\x5a\x03\x0a\x01w\x65\x07\x00\x00\x00",
        ];
        assert_eq!(
            read(&bytes.concat()).unwrap(),
            r#"{"d":1.5,"f":0.1,"s":-2,"b":true,"y":{"base64":"/w=="},"n":[1,300,7],"m":{"2":"x"},"c":"BLUE","inner":{"d":0,"f":0,"s":0,"b":true,"y":"","n":[],"m":{},"c":"RED","x":0},"w":"w","x":7}"#
        );

        // Messages in messages, and many numbers in few bytes.
        let mut deep = Vec::new();
        for _ in 0..1_000 {
            let mut length = deep.len();
            let mut outer = vec![0x4a];
            while length >= 0x80 {
                outer.push(length as u8 | 0x80);
                length >>= 7;
            }
            outer.push(length as u8);
            outer.append(&mut deep);
            deep = outer;
        }
        assert_eq!(read(&deep), None);
        let many = [&b"\x32\x80\x80\x80\x01"[..], &vec![1; 2 << 20]].concat();
        assert_eq!(read(&many), None);
    }

    #[test]
    fn what_is_no_schema_is_refused() {
        for schema in [
            "message",
            "import \"elsewhere.proto\";",
            &"message A{".repeat(10_000),
        ] {
            assert!(Protobuf::parse(schema, BTreeMap::new()).is_err());
        }
    }
}
