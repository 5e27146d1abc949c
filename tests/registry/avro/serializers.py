"""Compares drave with the Avro serializer and deserializer of confluent-kafka-python.

usage: serializers.py write COUNT SEED   prints random schemas, each with a value and its payload
       serializers.py check ANSWERS      compares drave's results with what the deserializer reads

The schemas are dense in the cases that JSON makes ambiguous: unions of similar types, names that
are also union wrappers, decimals, and bytes that look like text.
"""

import base64
import decimal
import json
import random
import struct
import sys
from decimal import Decimal
from pathlib import Path

from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
KEYS = ["id", "id", "id", "x", "x", "int", "string", "map", "base64", "T1"]
TEXTS = ["", "A", "B", "ab", "12.50", "7", "NaN", "inf", "é", "größe", '"\n\0', "€😀"]
REGISTRY = SchemaRegistryClient.new_client({"url": "mock://"})
HEADER_BYTES = 5


def kind(schema):
    return "union" if isinstance(schema, list) else schema if isinstance(schema, str) else schema["type"]


def label(schema):
    return schema.get("name", schema["type"]) if isinstance(schema, dict) else schema


def is_decimal(schema):
    return isinstance(schema, dict) and schema.get("logicalType") == "decimal"


def shown_bytes(data):
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def as_float(number):
    return struct.unpack("f", struct.pack("f", number))[0]


def dumps(value):
    """Writes JSON with exact decimals."""
    if isinstance(value, list):
        return "[" + ",".join(map(dumps, value)) + "]"
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(key)}:{dumps(it)}" for key, it in value.items()) + "}"
    return str(value) if isinstance(value, Decimal) else json.dumps(value)


class Generator(random.Random):
    count = 0

    def named(self, keyword, **attributes):
        self.count += 1
        return {"type": keyword, "name": f"T{self.count}", **attributes}

    def schema(self, depth):
        if depth and self.random() < 0.45:
            branches = [self.branch(depth) for _ in range(self.randint(1, 5))]
            return list({label(it): it for it in branches}.values())
        return self.branch(depth)

    def branch(self, depth):
        match self.randrange(13 if depth else 8):
            case 0:
                return self.named("enum", symbols=self.sample(["A", "B", "NaN"], 2))
            case 1:
                return self.named("fixed", size=2)
            case 2 | 3:
                precision = self.choice([2, 9, 38, 39, 76, 1000])
                logical = {"logicalType": "decimal", "precision": precision, "scale": self.choice([0, 2, precision])}
                size = (10**precision).bit_length() // 8 + self.choice([1, 20])
                return self.choice([{"type": "bytes"}, self.named("fixed", size=size)]) | logical
            case 8:
                return {"type": "array", "items": self.schema(depth - 1)}
            case 9:
                return {"type": "map", "values": self.schema(depth - 1)}
            case 10 | 11 | 12:
                types = {key: self.choice(["int", self.schema(depth - 1)]) for key in self.keys()}
                return self.named("record", fields=[{"name": key, "type": it} for key, it in types.items()])
        return self.choice(PRIMITIVES)

    def keys(self):
        return dict.fromkeys(self.choices(KEYS, k=self.choice([0, 1, 1, 1, 2, 3])))

    def value(self, schema):
        """Returns a value for the serializer, and the same value in drave's plain notation."""
        match kind(schema):
            case "union":
                branch = self.choice(schema)
                datum, plain = self.value(branch)
                is_clear = datum is None or ("null" in schema and len(schema) == 2 and not isinstance(plain, dict))
                return (label(branch), datum), plain if is_clear else {label(branch): plain}
            case "array":
                items = [self.value(schema["items"]) for _ in range(self.randrange(3))]
                return [it[0] for it in items], [it[1] for it in items]
            case "map" | "record":
                fields = [(it["name"], it["type"]) for it in schema.get("fields", [])]
                fields += [(key, schema["values"]) for key in self.keys() if "values" in schema]
                entries = {key: self.value(it) for key, it in fields}
                return tuple({key: it[side] for key, it in entries.items()} for side in (0, 1))
            case _ if is_decimal(schema):
                bound = 10 ** self.choice([1, 2, schema["precision"]])
                number = Decimal(self.randrange(1 - bound, bound)).scaleb(-schema["scale"])
                return number, self.choice([number, number, str(number)])
            case "bytes":
                data = self.choice([self.choice(TEXTS).encode(), self.randbytes(3)])
                return data, shown_bytes(data)
            case "fixed":
                data = self.choice([b"ab", b"12", "é".encode(), self.randbytes(2)])
                return data, shown_bytes(data)
            case "float" | "double":
                number = self.choice([7.0, 0.25, -0.0, self.gauss(0, 1) * 10 ** self.randint(-30, 30)])
                value = as_float(number) if schema == "float" else number
            case "int" | "long":
                bound = 1 << self.choice([3, 31, 31 if schema == "int" else 63])
                value = self.randrange(-bound, bound)
            case "enum":
                value = self.choice(schema["symbols"])
            case other:
                value = self.choice({"null": [None], "boolean": [False, True], "string": TEXTS}[other])
        return value, value


def write(count, seed):
    generator = Generator(seed)
    while count:
        generator.count = 0
        schema = generator.schema(3)
        datum, plain = generator.value(schema)
        if datum is None:
            continue  # The serializer writes a tombstone.
        if kind(schema) == "bytes" and is_decimal(schema):
            # The serializer takes only bytes here, as Kafka Connect supplies them.
            unscaled = int(datum.scaleb(schema["scale"]))
            datum = unscaled.to_bytes(unscaled.bit_length() // 8 + 1, "big", signed=True)
        text = json.dumps(schema)
        payload = AvroSerializer(REGISTRY, text)(datum, SerializationContext(f"t{count}", MessageField.VALUE))[HEADER_BYTES:]
        print(json.dumps({"texts": [text], "binary": base64.b64encode(payload).decode(), "plain": dumps(plain)}))
        count -= 1


def shows(schema, shown, datum):
    """Whether drave's JSON is the value that the deserializer has read."""
    match kind(schema), shown, datum:
        case "union", _, _:
            entries = shown.items() if isinstance(shown, dict) and len(shown) == 1 else []
            wrapped = [(it, content) for it in schema for key, content in entries if key == label(it)]
            return any(shows(it, content, datum) for it, content in wrapped + [(it, shown) for it in schema])
        case "array", list(), list():
            return len(shown) == len(datum) and all(shows(schema["items"], *it) for it in zip(shown, datum, strict=True))
        case "map" | "record", dict(), dict():
            types = {it["name"]: it["type"] for it in schema["fields"]} if "fields" in schema else dict.fromkeys(datum, schema["values"])
            return list(shown) == list(datum) == list(types) and all(shows(types[it], shown[it], datum[it]) for it in types)
        case "bytes" | "fixed", _, bytes():
            return shown == shown_bytes(datum)
        case "float", Decimal(), float():
            return abs(shown) < 1e38 and as_float(float(shown)) == datum
        case "double", Decimal(), float():
            return float(shown) == datum
    return not isinstance(shown, list | dict) and shown == datum


def check(path):
    # The deserializer refuses an empty payload, although the serializer writes it.
    answers = [it for it in map(json.loads, Path(path).read_bytes().splitlines()) if it["binary"]]
    differences = 0
    for number, answer in enumerate(answers):
        [text] = answer["texts"]
        schema = json.loads(text)
        header = b"\0" + REGISTRY.register_schema(f"t{number}-value", Schema(text, "AVRO")).to_bytes(4, "big")
        context = SerializationContext(f"t{number}", MessageField.VALUE)
        datum = AvroDeserializer(REGISTRY)(header + base64.b64decode(answer["encoded"]), context)
        if kind(schema) == "bytes" and is_decimal(schema):
            datum = Decimal(int.from_bytes(datum, "big", signed=True)).scaleb(-schema["scale"])
        if not shows(schema, json.loads(answer["plain"], parse_float=Decimal), datum):
            differences += 1
            if differences <= 5:
                print(f"{answer}\nPython: {datum!r}\n")
    print(f"python reads what drave shows: {differences} differences in {len(answers)} comparisons")
    return differences > 0 or not answers


if __name__ == "__main__":
    decimal.getcontext().prec = 2000
    match sys.argv[1:]:
        case ["write", count, seed]:
            write(int(count), int(seed))
        case ["check", path]:
            sys.exit(check(path))
        case _:
            sys.exit(__doc__)
