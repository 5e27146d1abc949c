//! Compares the memory that `drave_schema` charges with the memory that it allocates, for the
//! costliest known shapes of each language. `--nocapture` prints the ratios to the text's size.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drave_schema::limits::{charged, within};
use drave_schema::{Import, Notation, Schema, SchemaType, Strictness};

/// Just above a power of 2, where lists and hash tables have the most unused capacity.
const COUNT: usize = 1_025;

/// Repeats `item`, in which `#` becomes a number.
fn many(count: usize, item: &str, separator: &str) -> String {
    let items = (1..=count).map(|number| item.replace('#', &number.to_string()));
    items.collect::<Vec<_>>().join(separator)
}

fn list(item: &str) -> String {
    many(COUNT, item, ",")
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), inner, &close.repeat(depth)].concat()
}

/// Returns the allocated and the charged bytes of `work`. The allocated bytes include the
/// allocator's rounding: 25%, and 8 bytes for each allocation that is retained.
fn measure<T>(work: impl FnOnce() -> T) -> (usize, usize, T) {
    let mut result = None;
    let counts = allocation_counter::measure(|| {
        result = within(usize::MAX, || (work(), charged()));
    });
    let (result, charged) = result.unwrap();
    let allocated = counts.bytes_max as usize * 5 / 4 + 8 * counts.count_current.max(0) as usize;
    (allocated, charged, result)
}

/// Checks everything that the registry does with one schema.
fn is_covered(kind: SchemaType, name: &str, text: &str, imports: &[Import]) -> bool {
    let use_once = |strictness| {
        let schema = Schema::parse(kind, text, imports, strictness).ok()?;
        drop((schema.canonical(), schema.normalized()));
        drop((schema.formatted("resolved"), schema.formatted("serialized")));
        drop((schema.record_names(), schema.field_names()));
        Some(schema)
    };
    // The first use initializes statics.
    let parses = use_once(Strictness::Stored).is_some();
    assert!(parses || name.contains("invalid"), "{name} does not parse");
    use_once(Strictness::New);
    // The caches rely on this. The counts lack the allocator's rounding.
    let mut parsed = None;
    let counts = allocation_counter::measure(|| {
        parsed = Schema::parse(kind, text, imports, Strictness::Stored).ok();
    });
    let (real, count) = (counts.bytes_current as usize, counts.count_current as usize);
    let retained = parsed.map_or(0, |it| it.retained_bytes() - size_of::<Schema>());
    let range = real..=real * 5 / 4 + 16 * count;
    assert!(range.contains(&retained), "{name}: {retained}, {range:?}");
    let bytes = text.len() + imports.iter().map(|it| it.text.len()).sum::<usize>();
    [Strictness::New, Strictness::Stored].map(|strictness| {
        let (allocated, charged, _schema) = measure(|| use_once(strictness));
        let ratios = (allocated / bytes, charged / bytes);
        println!("{kind:?} {strictness:?} {name}: (allocated, charged) / {bytes} = {ratios:?}");
        // The manual states these ratios.
        let typical_ratio = if kind == SchemaType::Protobuf {
            170
        } else {
            55
        };
        allocated <= charged && (name != "typical" || ratios.1 <= typical_ratio)
    }) == [true; 2]
}

#[track_caller]
fn assert_covered(kind: SchemaType, shapes: &[(&str, String)]) {
    let uncovered = shapes
        .iter()
        .filter(|it| !is_covered(kind, it.0, &it.1, &[]));
    assert_eq!(uncovered.map(|it| it.0).collect::<Vec<_>>(), [""; 0]);
}

fn json_values() -> [(&'static str, String); 6] {
    [
        ("numbers", list("0")),
        ("exponents", list("1e#")),
        ("empty objects", list("{}")),
        ("nested arrays", many(99, &nested("[", "#", "]", 50), ",")),
        (
            "nested objects",
            many(99, &nested("{\"\":", "#", "}", 50), ","),
        ),
        ("one string", format!("\"{}\"", "\u{7f}".repeat(8 * COUNT))),
    ]
}

fn record(namespace: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"R","namespace":"{namespace}","fields":[{fields}]}}"#)
}

#[test]
fn the_charge_for_an_avro_schema_covers_its_memory() {
    let field = |rest: &str| record("n", &format!(r#"{{"name":"f",{rest}}}"#));
    let typical = r#"{"name":"field_#","type":["null","string"],"default":null,"doc":"Field #."}"#;
    let symbols = list(r#""s#""#);
    let aliases = format!(r#"{{"type":"fixed","name":"F","size":1,"aliases":[{symbols}]}}"#);
    let mut shapes = vec![
        ("typical", record("n", &list(typical))),
        ("fields", record("n", &list(r#"{"name":"f#","type":"R"}"#))),
        ("invalid branches", format!("[{}]", list(r#""a""#))),
        (
            "symbols",
            format!(r#"{{"type":"enum","name":"E","symbols":[{symbols}]}}"#),
        ),
        ("aliases", aliases.clone()),
        (
            "records",
            format!("[{}]", list(r#"{"type":"error","name":"r#","fields":[]}"#)),
        ),
    ];
    for namespace in ["n".repeat(1_000), r"\u0001".repeat(100)] {
        let uses = record(
            &namespace,
            &format!(r#"{{"name":"f","type":[{}]}}"#, list("\"map\"")),
        );
        shapes.push(("long namespace", uses.replace(r#""R""#, r#""map""#)));
        shapes.push((
            "long aliases",
            aliases.replace('F', &format!("{namespace}.F")),
        ));
    }
    for (name, values) in json_values() {
        shapes.push((
            name,
            field(&format!(r#""type":"int","property":[{values}]"#)),
        ));
    }
    assert_covered(SchemaType::Avro, &shapes);
}

#[test]
fn the_charge_for_a_json_schema_covers_its_memory() {
    let properties = |item| format!(r#"{{"properties":{{{}}}}}"#, list(item));
    let any_of = |item| format!(r#"{{"anyOf":[{}]}}"#, list(item));
    let copies = (0..40).map(|depth| format!(r##"{{"$ref":"#/x{}"}}"##, "/const".repeat(depth)));
    let copies = format!(
        r#"{{"allOf":[{}],"x":{}}}"#,
        copies.collect::<Vec<_>>().join(","),
        nested(
            r#"{"const":"#,
            &format!("[{}]", many(200, "[[0]]", ",")),
            "}",
            40
        ),
    );
    let base = "a".repeat(1_000);
    let mut shapes = vec![
        (
            "typical",
            properties(r#""field_#":{"type":"string","description":"Field #."}"#),
        ),
        (
            "properties",
            properties(r##""#":{"properties":{},"required":[""]}"##),
        ),
        ("subschemas", any_of(r#"{"":0}"#)),
        ("enums", any_of(r#"{"enum":[0]}"#)),
        ("patterns", any_of(r##"{"pattern":"#"}"##)),
        ("copied values", copies),
        (
            "long ids",
            format!(r#"{{"$id":"{base}/","x":[{}]}}"#, list(r##"{"$id":"#"}"##)),
        ),
    ];
    shapes.extend(json_values().map(|(name, values)| (name, format!("{{\"enum\":[{values}]}}"))));
    assert_covered(SchemaType::Json, &shapes);
}

/// A length-delimited field of a descriptor.
fn delimited(number: u8, content: &[u8]) -> Vec<u8> {
    let (mut bytes, mut length) = (vec![number << 3 | 2], content.len());
    while length > 127 {
        bytes.push(length as u8 | 128);
        length >>= 7;
    }
    [&bytes, &[length as u8][..], content].concat()
}

#[test]
fn the_charge_for_a_protobuf_schema_covers_its_memory() {
    let lines = |item| many(COUNT, item, "");
    let message = |body: String| format!("syntax=\"proto3\";message M{{{body}}}");
    let proto2 = |body: String| format!("message M{{{body}}}");
    let descriptor = |item: Vec<u8>| BASE64_STANDARD.encode(item.repeat(COUNT));
    let package = format!("package {};", "p".repeat(900));
    let options = many(50, "(a#)=1", ",");
    let ranges = format!("extensions {} [{options}];", many(200, "#", ","));
    let typical = message(lines("  string field_name_# = #;\n"));
    let parsed = Schema::parse(SchemaType::Protobuf, &typical, &[], Strictness::New).unwrap();
    let import = |file| format!("import \"{file}.proto\";message M{{}}");
    let shapes = [
        ("typical", typical),
        (
            "typical descriptor",
            parsed.formatted("serialized").unwrap(),
        ),
        ("fields", message(lines("M f#=#;"))),
        ("maps", message(lines("map<bool,M>f#=#;"))),
        ("groups", proto2(lines("optional group G#=#{}"))),
        ("oneofs", message(lines("oneof o#{M f#=#;}"))),
        ("messages", lines("message M#{}")),
        ("enum values", format!("enum E{{{}}}", lines("V#=#;"))),
        (
            "methods",
            format!(
                "message M{{}}service S{{{}}}",
                lines("rpc r#(M)returns(M);")
            ),
        ),
        ("reserved", message(format!("reserved {};", list("#")))),
        ("ranges", proto2(format!("extensions {};", list("#")))),
        ("copied options", proto2(ranges)),
        ("option entries", format!("option(a)={{{}}};", lines("a{}"))),
        ("option list", format!("option(a)={{a:[{}]}};", list("0"))),
        ("long names", package.clone() + &lines("message M#{}")),
        ("long types", package + &proto2(lines("optional M f#=#;"))),
        ("invalid words", lines("a ")),
        ("invalid marks", lines("=")),
        ("invalid letters", lines("é")),
        ("invalid empty messages", descriptor(delimited(4, &[]))),
        (
            "invalid empty fields",
            BASE64_STANDARD.encode(delimited(4, &[18, 0].repeat(COUNT))),
        ),
        (
            "descriptor messages",
            descriptor(delimited(4, &delimited(1, b"M"))),
        ),
        ("built-in descriptor", import("google/protobuf/descriptor")),
        ("built-in text", import("confluent/meta")),
    ];
    assert_covered(SchemaType::Protobuf, &shapes);
}

#[test]
fn the_charge_covers_every_reference() {
    for (kind, text, imported) in [
        (SchemaType::Avro, "\"int\"", record("n#", "")),
        (SchemaType::Json, "{}", "{\"enum\":[[[0]]]}".to_owned()),
        (
            SchemaType::Protobuf,
            "message M{}",
            "package p#;".to_owned(),
        ),
    ] {
        let import = |number: usize| Import {
            name: number.to_string(),
            text: imported.replace('#', &number.to_string()),
        };
        let imports: Vec<Import> = (0..1_000).map(import).collect();
        assert!(is_covered(kind, "references", text, &imports));
    }
}

/// Cycles of coprime lengths pair every type of the reader with every type of the writer.
#[test]
fn the_charge_for_a_comparison_covers_its_memory() {
    let cycle = |kind, length: usize| {
        let links = (0..length).map(|at| (at, (at + 1) % length));
        let types = links.map(|(at, next)| match kind {
            SchemaType::Avro => record(
                &format!("n{at}"),
                &many(3, &format!(r#"{{"name":"f#","type":"n{next}.R"}}"#), ","),
            ),
            _ => format!(r##"{{"properties":{{"f":{{"$ref":"#/x/{next}"}}}}}}"##),
        });
        let types = types.collect::<Vec<_>>().join(",");
        match kind {
            SchemaType::Avro => format!("[{types}]"),
            _ => format!(r##"{{"$ref":"#/x/0","x":[{types}]}}"##),
        }
    };
    let patterns = many(5, r#"{"pattern":"\\p{L}{9}|#|x"}"#, ",");
    let (avro, json) = (SchemaType::Avro, SchemaType::Json);
    for (kind, texts) in [
        (avro, [cycle(avro, 100), cycle(avro, 101)]),
        (json, [cycle(json, 100), cycle(json, 101)]),
        (
            json,
            [
                format!(r#"{{"allOf":[{patterns}]}}"#),
                r#"{"const":"x"}"#.to_owned(),
            ],
        ),
    ] {
        let parse = || {
            texts
                .each_ref()
                .map(|it| Schema::parse(kind, it, &[], Strictness::Stored))
        };
        let (_, parsing, [reader, writer]) = measure(parse);
        let (reader, writer) = (reader.unwrap(), writer.unwrap());
        let (allocated, charged, _) = measure(|| reader.incompatibilities(&writer));
        println!("{kind:?}: allocated {allocated}, charged {charged}, for parsing {parsing}");
        // Some charges are refunded, so only a limit reveals the highest one.
        let [reader, writer] = parse().map(Result::unwrap);
        let compared = within(allocated, || reader.incompatibilities(&writer));
        assert!(compared.is_none(), "{kind:?}: {allocated} is not covered");
    }
}

#[test]
fn the_charge_for_a_record_covers_its_memory() {
    use SchemaType::{Avro, Json, Protobuf};
    let array = |item| format!("[{}]", list(item));
    let map = format!("{{{}}}", list(r##""#":0"##));
    let padded = format!(
        r#"{{"name":"f","type":"string","default":"{}"}}"#,
        "x".repeat(999)
    );
    let padded = format!(r#"{{"type":"array","items":{}}}"#, record("n", &padded));
    let message = "message M { repeated int64 a = 1; repeated M m = 2; }";
    let mut cases = vec![
        (Avro, &*padded, array("{}")),
        (
            Avro,
            r#"["null",{"type":"map","values":"int"}]"#,
            format!(r#"{{"map":{map}}}"#),
        ),
        (
            Protobuf,
            message,
            format!(r#"{{"m":[{{"a":{}}}]}}"#, array("-1")),
        ),
        (Protobuf, message, format!(r#"{{"m":{}}}"#, array("{}"))),
        (Json, "{}", map),
        (
            Json,
            "{}",
            format!(
                "[{}]",
                many(99, &format!("{{{}}}", many(17, r##""#":0"##, ",")), ",")
            ),
        ),
        (Json, r#"{"uniqueItems":true}"#, array("#")),
        (
            Json,
            r#"{"pattern":"^[\\p{L}\\p{N}]{1,9999}.\\S$"}"#,
            "\"abc\"".to_owned(),
        ),
    ];
    cases.extend(json_values().map(|(_, values)| (Json, "{}", format!("[{values}]"))));
    for (kind, text, json) in cases {
        let parse = || Schema::parse(kind, text, &[], Strictness::Stored).unwrap();
        let payload = parse().encode_unambiguous(&json).unwrap();
        let encode = |it: &Schema| drop(it.encode_unambiguous(&json));
        let decode = |it: &Schema| drop(it.decode(&payload, Notation::Plain));
        for work in [&encode as &dyn Fn(&Schema), &decode] {
            let (first, second) = (parse(), parse());
            let peak = allocation_counter::measure(|| work(&first)).bytes_max as usize;
            let is_covered = within(peak, || work(&second)).is_none();
            assert!(is_covered, "{text:.50} {json:.30}: {peak}");
        }
    }
}

#[test]
fn the_smallest_broker_has_the_memory_for_the_largest_record_of_small_objects() {
    let schema = Schema::parse(SchemaType::Json, "{}", &[], Strictness::Stored).unwrap();
    let json = format!("[{}]", list(r#"{"a":1}"#));
    let (_, charged, _) = measure(|| schema.encode_unambiguous(&json));
    let largest = charged * drave_schema::limits::JSON_BYTES_MAX / json.len();
    assert!(largest < crate::Budgets::default().large_job_bytes());
}
