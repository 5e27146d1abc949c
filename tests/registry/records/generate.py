"""Generates random Protobuf schemas, and random messages of a compiled schema."""

import math
import re
import struct

from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor as Field

KEYS = [*(f"{it}{bits}" for it in ["int", "uint", "sint", "fixed", "sfixed"] for bits in [32, 64]), "bool", "string"]
SCALARS = [*KEYS, "float", "double", "bytes", "bytes"]
WRAPPED = ["Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64"]
WELL_KNOWN = ["Any", "Any", "Duration", "Empty", "FieldMask", "ListValue", "NullValue", "Struct", "Timestamp", "Value"]
WELL_KNOWN += [f"{it}Value" for it in WRAPPED]
IMPORTS = ["any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers"]
HEADERS = {"proto2": 'syntax = "proto2";', "proto3": 'syntax = "proto3";', "editions": 'edition = "2023";'}
NAMES = ["f{}", "user_id{}", "a_{}_b", "camelCase{}", "_x{}", "Y__z{}_"]
TEXTS = ["", "a", "AQID", "NaN", "null", "12", "fields", "value", "@type", '"\\\n\0\x7f', "é注😀\u2028", "{["]
FLOATS = [0.0, -0.0, 0.1, 1.0, 1e-45, 2.0**24 + 2, 1e30, math.inf, -math.inf, math.nan]
INTEGERS = {
    Field.CPPTYPE_INT32: (-(2**31), 2**31 - 1),
    Field.CPPTYPE_INT64: (-(2**63), 2**63 - 1),
    Field.CPPTYPE_UINT32: (0, 2**32 - 1),
    Field.CPPTYPE_UINT64: (0, 2**64 - 1),
}


def schema(rng, package):
    """Returns the text of a file with the messages M0, M0.Inner, M1 and M2."""
    syntax = rng.choice(list(HEADERS))
    lines = [HEADERS[syntax], f"package {package};", *(f'import "google/protobuf/{it}.proto";' for it in IMPORTS)]
    if syntax == "editions":
        features = ["field_presence = IMPLICIT", "repeated_field_encoding = EXPANDED", "message_encoding = DELIMITED"]
        lines += [f"option features.{it};" for it in features if rng.random() < 0.3]
    lines.append("enum E { option allow_alias = true; ZERO = 0; ONE = 1; UNO = 1; LOW = -2147483648; }")
    for name in ["M0", "M1", "M2"]:
        inner = f"message Inner {{ {fields(rng, syntax)} }}" if name == "M0" else ""
        extensions = "" if syntax == "proto3" else "extensions 100 to 199;"
        lines.append(f"message {name} {{\n{fields(rng, syntax)}\n{inner} {extensions}\n}}")
    if syntax != "proto3":
        label = "optional" if syntax == "proto2" else ""
        lines.append(f"extend M0 {{ {label} {kind(rng)} one_more = 100; repeated {kind(rng)} many = 101; }}")
    # Python cannot parse its own JSON for a list or map of NullValue.
    return re.sub(r"(repeated|,) google\.protobuf\.NullValue", r"\1 E", "\n".join(lines))


def kind(rng):
    well_known = [f"google.protobuf.{it}" for it in WELL_KNOWN]
    return rng.choice(rng.choice([SCALARS, SCALARS, well_known, ["E", "M0", "M0.Inner", "M1", "M2"]]))


def fields(rng, syntax):
    numbers = rng.sample([*range(1, 40), 2047, 2048, 2**29 - 1], 16)

    def field(prefix, *options):
        number = numbers.pop()
        options += (f'json_name = "J {number}"',) if rng.random() < 0.1 else ()
        suffix = f" [{', '.join(options)}]" if options else ""
        return f"{prefix} {rng.choice(NAMES).format(number)} = {number}{suffix};"

    label = {"proto2": ["optional"], "proto3": ["", "", "optional"], "editions": [""]}[syntax]
    makers = [
        *[lambda: field(f"{rng.choice(label)} {kind(rng)}")] * 4,
        lambda: field(f"repeated {kind(rng)}"),
        lambda: field(f"map<{rng.choice(KEYS)}, {kind(rng)}>"),
        lambda: f"oneof o{len(numbers)} {{ {field(kind(rng))} {field(kind(rng))} }}",
    ]
    if syntax != "editions":
        packed = f"packed = {str(syntax == 'proto2').lower()}"
        makers.append(lambda: field(f"repeated {rng.choice(KEYS[:-1])}", packed))
    if syntax == "proto2":
        makers.append(lambda: field(f"required {rng.choice(SCALARS)}"))
        group = "{} group G{} = {} {{ optional {} x = 1; }}"
        labels = ["optional", "repeated"]
        makers.append(lambda: group.format(rng.choice(labels), len(numbers), numbers.pop(), kind(rng)))
    return "\n".join(rng.choice(makers)() for _ in range(rng.randint(1, 8)))


def scalar(rng, field):
    if field.cpp_type in INTEGERS:
        low, high = INTEGERS[field.cpp_type]
        return rng.choice([0, 1, low, high, max(low, -1), rng.randint(low, high)])
    if field.type in (Field.TYPE_FLOAT, Field.TYPE_DOUBLE):
        layout = struct.Struct("f" if field.type == Field.TYPE_FLOAT else "d")
        [number] = layout.unpack(rng.randbytes(layout.size))
        # JSON has only one NaN.
        return rng.choice(FLOATS) if math.isnan(number) or rng.random() < 0.5 else number
    if field.type == Field.TYPE_ENUM:
        numbers = [it.number for it in field.enum_type.values]
        return rng.choice(numbers + ([7] if field.enum_type.name == "E" and not field.enum_type.is_closed else []))
    if field.type == Field.TYPE_BYTES:
        return rng.choice([rng.choice(TEXTS).encode(), rng.randbytes(rng.randrange(7))])
    return rng.choice(TEXTS if field.type == Field.TYPE_STRING else [False, True])


def fill(rng, message, file, depth):
    """Sets random fields. `file` describes the schema, whose messages an Any can contain."""
    message.SetInParent()
    descriptor = message.DESCRIPTOR
    if descriptor.name in SPECIAL:
        SPECIAL[descriptor.name](rng, message, file, depth)
        return
    for field in [*descriptor.fields, *file.pool.FindAllExtensions(descriptor)]:
        if field.is_required or (rng.random() < 0.7 and (depth > 0 or not field.message_type)):
            set_field(rng, message, field, lambda inner: fill(rng, inner, file, depth - 1))


def set_field(rng, message, field, fill_inner):
    current = message.Extensions[field] if field.is_extension else getattr(message, field.name)
    if field.message_type and field.message_type.GetOptions().map_entry:
        key, value = field.message_type.fields
        for name in dict.fromkeys(scalar(rng, key) for _ in range(rng.randrange(4))):
            if value.message_type:
                fill_inner(current[name])
            else:
                current[name] = scalar(rng, value)
    elif field.is_repeated:
        for _ in range(rng.randrange(4)):
            if field.message_type:
                fill_inner(current.add())
            else:
                current.append(scalar(rng, field))
    elif field.message_type:
        fill_inner(current)
    elif field.is_extension:
        message.Extensions[field] = scalar(rng, field)
    else:
        setattr(message, field.name, scalar(rng, field))


def nanos(rng):
    return rng.choice([0, 1, 999_999_999, 250_000_000, 1_000, rng.randrange(10**9)])


def fill_timestamp(rng, message, _file, _depth):
    first, last = -62_135_596_800, 253_402_300_799
    message.seconds, message.nanos = rng.choice([0, -1, first, last, rng.randint(first, last)]), nanos(rng)


def fill_duration(rng, message, _file, _depth):
    sign = rng.choice([1, -1])
    message.seconds, message.nanos = sign * rng.choice([0, 1, 90, 315_576_000_000]), sign * nanos(rng)


def fill_mask(rng, message, _file, _depth):
    message.paths.extend(rng.sample(["a", "user_id", "a.b_c.d", "x1"], rng.randrange(3)))


def fill_value(rng, message, file, depth):
    field = rng.choice([it for it in message.DESCRIPTOR.fields if depth > 0 or not it.message_type])
    set_field(rng, message, field, lambda inner: fill(rng, inner, file, depth))
    if not math.isfinite(message.number_value):
        message.number_value = 1.5


def fill_any(rng, message, file, depth):
    names = [f"google.protobuf.{it}" for it in WELL_KNOWN if it != "NullValue"]
    names = rng.choice([names, [it.full_name for it in file.message_types_by_name.values()]])
    if depth >= 0 and rng.random() < 0.9:
        packed = message_factory.GetMessageClass(file.pool.FindMessageTypeByName(rng.choice(names)))()
        fill(rng, packed, file, depth - 1)
        message.Pack(packed)


SPECIAL = {
    "Any": fill_any,
    "Duration": fill_duration,
    "FieldMask": fill_mask,
    "Timestamp": fill_timestamp,
    "Value": fill_value,
}
