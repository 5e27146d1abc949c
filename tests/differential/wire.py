"""Encodes and decodes Kafka's messages and record batches.

Layouts come from the JSON schemas in the kafka-clients jar, so the test shares no protocol code
with drave. Fields have Kafka's names. Tagged fields are skipped.
"""

import functools
import json
import os
import re
import struct
import subprocess
import time
import zipfile
from collections.abc import Iterator, Sequence
from io import BytesIO
from pathlib import Path
from typing import Any, NamedTuple

LIBS = Path(os.environ["KAFKA_LIBS"])
CLIENTS_JAR = next(LIBS.glob("kafka-clients-*.jar"))
FORMATS = {
    "bool": "?",
    "int8": "b",
    "int16": "h",
    "uint16": "H",
    "int32": "i",
    "int64": "q",
    "uuid": "16s",
}
FIXED = {kind: struct.Struct(">" + code) for kind, code in FORMATS.items()}
NULLABLE_STRUCT = "nullable struct"
TRANSACTIONAL, CONTROL = 16, 32


class Message(dict[str, Any]):
    """A decoded struct, whose fields are also attributes."""

    __getattr__ = dict.__getitem__


class Error(str):
    """The name of an error code."""


class Field(NamedTuple):
    name: str
    kind: str
    default: Any
    fields: "list[Field] | None"


class Producer(NamedTuple):
    id: int
    epoch: int


class Batch(NamedTuple):
    offset: int
    attributes: int
    producer_id: int
    values: list[str]


NO_PRODUCER = Producer(-1, -1)


def error_names() -> dict[int, Error]:
    """Kafka declares its errors in the order of their codes, from -1."""
    command = ["javap", "-cp", CLIENTS_JAR, "org.apache.kafka.common.protocol.Errors"]
    names = re.findall(r"Errors ([A-Z_]+);", subprocess.check_output(command, text=True))
    return dict(enumerate(map(Error, names), -1))


ERRORS = error_names()


@functools.cache
def schema(name: str) -> dict[str, Any]:
    text = jar().read(f"common/message/{name}.json").decode()
    return json.loads(re.sub(r"^\s*//.*$", "", text, flags=re.MULTILINE))


@functools.cache
def jar() -> zipfile.ZipFile:
    return zipfile.ZipFile(CLIENTS_JAR)


def within(versions: str | None, version: int) -> bool:
    if versions is None or versions == "none":
        return False
    bounds = versions.replace("+", "-999").split("-")
    return int(bounds[0]) <= version <= int(bounds[-1])


def default_value(kind: str, text: str) -> Any:
    if text == "null":
        return None
    if kind == "uuid":
        return bytes(16)
    if kind == "bool":
        return text.lower() == "true"
    return int(text or "0", 0) if kind in FIXED else text


@functools.cache
def layout(name: str, version: int) -> tuple[bool, list[Field]]:
    """Whether this version of a message is flexible, and its fields."""
    message = schema(name)
    common = {it["name"]: it["fields"] for it in message.get("commonStructs", [])}

    def fields(described: list[dict[str, Any]]) -> Iterator[Field]:
        for field in described:
            if not within(field["versions"], version) or within(
                field.get("taggedVersions"), version
            ):
                continue
            kind = field["type"]
            inner = field.get("fields") or common.get(kind.removeprefix("[]"))
            if (
                inner
                and not kind.startswith("[]")
                and within(field.get("nullableVersions"), version)
            ):
                kind = NULLABLE_STRUCT
            default = default_value(kind, str(field.get("default", "")))
            yield Field(field["name"], kind, default, inner and list(fields(inner)))

    return within(message["flexibleVersions"], version), list(fields(message["fields"]))


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def zigzag(number: int) -> bytes:
    return varint(number << 1 ^ number >> 63)


def read_varint(stream: BytesIO) -> int:
    byte = stream.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(stream) << 7


def length_kind(kind: str) -> str:
    return "int16" if kind == "string" else "int32"


def encode(kind: str, fields: list[Field] | None, value: Any, flexible: bool) -> bytes:
    """Omitted fields get their defaults. Fields of other versions are ignored."""
    if kind in FIXED:
        return FIXED[kind].pack(value)
    if kind.startswith("[]") or fields is None:
        value = value.encode() if isinstance(value, str) else value
        size = -1 if value is None else len(value)
        head = varint(size + 1) if flexible else FIXED[length_kind(kind)].pack(size)
        if kind.startswith("[]"):
            return head + b"".join(encode(kind[2:], fields, it, flexible) for it in value or [])
        return head + (value or b"")
    if kind == NULLABLE_STRUCT:
        return b"\xff" if value is None else b"\1" + encode("struct", fields, value, flexible)
    parts = [encode(it.kind, it.fields, value.get(it.name, it.default), flexible) for it in fields]
    return b"".join(parts) + b"\0" * flexible


def decode(kind: str, fields: list[Field] | None, stream: BytesIO, flexible: bool) -> Any:
    if kind in FIXED:
        return FIXED[kind].unpack(stream.read(FIXED[kind].size))[0]
    if kind.startswith("[]") or fields is None:
        size = (
            read_varint(stream) - 1 if flexible else decode(length_kind(kind), None, stream, False)
        )
        if size < 0:
            return None
        if kind.startswith("[]"):
            return [decode(kind[2:], fields, stream, flexible) for _ in range(size)]
        return stream.read(size).decode() if kind == "string" else stream.read(size)
    if kind == NULLABLE_STRUCT and stream.read(1) == b"\xff":
        return None
    message = Message((it.name, decode(it.kind, it.fields, stream, flexible)) for it in fields)
    for _ in range(read_varint(stream) if flexible else 0):
        read_varint(stream)
        stream.read(read_varint(stream))
    return message


def embedded(name: str, version: int, **fields: Any) -> bytes:
    """A ConsumerProtocolSubscription or a ConsumerProtocolAssignment."""
    return struct.pack(">h", version) + encode("struct", layout(name, version)[1], fields, False)


@functools.cache
def crc_table(index: int) -> int:
    for _ in range(8):
        index = index >> 1 ^ 0x82F63B78 * (index & 1)
    return index


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc_table((crc ^ byte) & 255) ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def encode_batch(
    values: Sequence[str],
    producer: Producer = NO_PRODUCER,
    sequence: int = -1,
    attributes: int = 0,
    timestamps: Sequence[int] = (),
) -> bytes:
    timestamps = timestamps or [int(time.time() * 1000)] * len(values)
    count, first, latest = len(values), timestamps[0], max(timestamps)
    body = struct.pack(
        ">hiqqqhii", attributes, count - 1, first, latest, *producer, sequence, count
    )
    for delta, (value, timestamp) in enumerate(zip(values, timestamps, strict=True)):
        record = b"\0" + b"".join(map(zigzag, (timestamp - first, delta, -1, len(value))))
        record += value.encode() + b"\0"
        body += zigzag(len(record)) + record
    return struct.pack(">qiibI", 0, len(body) + 9, -1, 2, crc32c(body)) + body


def decode_batches(data: bytes | None) -> Iterator[Batch]:
    """The batches must be complete and uncompressed."""
    stream = BytesIO(data or b"")
    while header := stream.read(61):
        offset, attributes, producer_id, count = struct.unpack(">q13xh20xq6xi", header)
        values = []
        for _ in range(count):
            record = BytesIO(stream.read(read_varint(stream) // 2)[1:])
            _timestamp_delta, _offset_delta = read_varint(record), read_varint(record)
            _key, value = (record.read(read_varint(record) // 2) for _ in range(2))
            values.append(value.decode("latin1"))
        yield Batch(offset, attributes, producer_id, values)
