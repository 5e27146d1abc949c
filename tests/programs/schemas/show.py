"""Writes a record by each kind of schema, and asks the console for it.

usage: show.py BOOTSTRAP CONSOLE REGISTRY
"""

import importlib
import json
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from confluent_kafka import Producer
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

BOOTSTRAP, CONSOLE, REGISTRY = sys.argv[1:]
registry = SchemaRegistryClient({"url": REGISTRY})
Serializer = Callable[[Any, SerializationContext], bytes | None]


@dataclass
class Content:
    """A key or a value."""

    serializer: Serializer
    written: object
    shown: object


@dataclass
class Case:
    topic: str
    expression: str
    value: Content
    key: Content | None = None


def record(name: str, /, **fields: object) -> dict[str, object]:
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": listed}


def avro(schema: object, *references: SchemaReference) -> Serializer:
    described = Schema(json.dumps(schema), "AVRO", [*references])
    serializer: Serializer = AvroSerializer(registry, described)
    return serializer


def avro_cases() -> Iterator[Case]:
    money = Schema(json.dumps(record("Money", cents="long")), "AVRO")
    registry.register_schema("money", money)
    order = record(
        "Order",
        note=["null", "string"],
        price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        at={"type": "long", "logicalType": "timestamp-millis"},
        lines={"type": "array", "items": record("Line", name="string")},
        gift=["null", "Line"],
        state={"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]},
        tags={"type": "map", "values": "int"},
        total="shop.Money",
    )
    plain = {
        "note": None,
        "lines": [{"name": "tea"}],
        "gift": {"name": "cup"},
        "state": "PAID",
        "tags": {"a": 1},
        "total": {"cents": 5},
    }
    at = datetime.fromtimestamp(60, UTC)
    value = Content(
        avro(order, SchemaReference("shop.Money", "money", 1)),
        {**plain, "price": Decimal("-12.50"), "at": at},
        {**plain, "price": -12.5, "at": 60_000},
    )
    key = Content(avro({"type": "string"}), "eu", "eu")
    yield Case("avro", 'key == "eu" && value.price < 0', value, key)
    # As Java's LongSerializer writes it: it begins as if it had a schema.
    number = Content(lambda it, _: it.to_bytes(8, "big"), 42, None)
    yield Case("avro-long-key", "value.total.cents == 5", value, number)


def protobuf_by_descriptor(message: Any) -> Serializer:
    """Python registers the compiled file, in base64."""
    serializer: Serializer = ProtobufSerializer(type(message), registry)
    return serializer


def protobuf_by_text(message: Any) -> Serializer:
    """Java registers the text of the file. The bytes differ in the schema's id only."""

    def register(name: str, *references: SchemaReference) -> int:
        text = Path(__file__).with_name(f"{name}.proto").read_text()
        return registry.register_schema(
            f"{name}-text", Schema(text, "PROTOBUF", [*references])
        )

    register("money")
    schema_id = register("order", SchemaReference("money.proto", "money-text", 1))
    head = b"\0" + schema_id.to_bytes(4, "big")
    serializer = protobuf_by_descriptor(message)
    return lambda it, context: head + (serializer(it, context) or b"")[len(head) :]


def protobuf_cases(name: str, by: Callable[[Any], Serializer]) -> Iterator[Case]:
    compiled = importlib.import_module("order_pb2")
    plain = {
        "tags": {"a": 1},
        "lines": [{"name": "tea"}],
        "state": "PAID",
        "total": {"cents": 5, "currency": "EUR"},
        "voucher": 0,
    }
    order = compiled.Order(**plain, paid_at={"seconds": 60})
    region = compiled.Key(region="eu")
    yield Case(
        name,
        'key.region == "eu" && value.total.cents == 5',
        Content(by(order), order, {**plain, "paidAt": "1970-01-01T00:01:00Z"}),
        Content(by(region), region, {"region": "eu"}),
    )
    line = compiled.Order.Line(name="tea")
    value = Content(by(line), line, {"name": "tea"})
    yield Case(f"{name}-nested", 'value.name == "tea"', value)


def json_case() -> Case:
    def content(kind: str, written: object) -> Content:
        draft = "http://json-schema.org/draft-07/schema#"
        schema = json.dumps({"$schema": draft, "title": kind, "type": kind})
        return Content(JSONSerializer(schema, registry), written, written)

    value, key = content("object", {"n": 1}), content("string", "eu")
    return Case("json", 'key == "eu" && value.n == 1', value, key)


def ask(topic: str, **query: str) -> Any:
    with urlopen(f"{CONSOLE}/api/v1/topics/{topic}/records?{urlencode(query)}") as it:
        return json.load(it)


def problem(producer: Producer, case: Case) -> str | None:
    """Writes the record, and says what is wrong with it in the console."""

    def serialized(it: Content | None, field: MessageField) -> bytes | None:
        context = SerializationContext(case.topic, field)
        return it.serializer(it.written, context) if it else None

    key = serialized(case.key, MessageField.KEY)
    producer.produce(case.topic, serialized(case.value, MessageField.VALUE), key)
    if producer.flush(30):
        return "not written"
    (found,) = ask(case.topic)["records"]
    for field, content in (("key", case.key), ("value", case.value)):
        if content is None or content.shown is None:
            continue
        if why := found[f"{field}_schema"].get("problem"):
            return f"the {field} is not shown: {why}"
        if json.loads(found[field]) != content.shown:
            return f"the {field} is shown as {found[field]}"
    fitting = ask(case.topic, expression=case.expression)
    if not fitting["records"]:
        return f"not found by {case.expression}: {fitting.get('unread')}"
    if ask(case.topic, expression=f"!({case.expression})")["records"]:
        return f"found by the opposite of {case.expression}"
    return None


def main() -> None:
    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    cases = [
        *avro_cases(),
        *protobuf_cases("protobuf-text", protobuf_by_text),
        *protobuf_cases("protobuf-descriptor", protobuf_by_descriptor),
        json_case(),
    ]
    problems = {case.topic: problem(producer, case) for case in cases}
    for topic, why in problems.items():
        print(f"{topic}: {why or 'ok':.200}")
    sys.exit(any(problems.values()))


if __name__ == "__main__":
    main()
