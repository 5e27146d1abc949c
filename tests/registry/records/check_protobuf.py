"""Compares drave with protobuf's runtime and Confluent's serializers, on generated schemas and records.

usage: check_protobuf.py SCHEMAS SEED, as a checker of oracle.rs

drave gets each schema as its text, and as the descriptor that Confluent's serializer registers.
"""

import base64
import json
import random
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import generate
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import (
    ProtobufDeserializer,
    ProtobufSerializer,
)
from confluent_kafka.serialization import (
    MessageField,
    SerializationContext,
    SerializationError,
)
from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    json_format,
    message_factory,
)

RECORDS_PER_MESSAGE = 3
DIFFERENCES_SHOWN_MAX = 3
CONTEXT = SerializationContext("topic", MessageField.VALUE)
comparisons, differences = Counter(), Counter()


class Refused(Exception):
    """An error of drave."""


def call(operation, **request):
    print(json.dumps({operation: request}), flush=True)
    response = json.loads(sys.stdin.buffer.readline())
    if "error" in response:
        raise Refused(response["error"])
    return response


def decode(payload, notation):
    return call("decode", payload=base64.b64encode(payload).decode(), notation=notation)["json"]


def check(topic, find, expected, details):
    comparisons[topic] += 1
    try:
        found = find()
    except (Refused, ValueError, SerializationError, json_format.ParseError) as error:
        found = error
    if found != expected:
        differences[topic] += 1
        if differences[topic] <= DIFFERENCES_SHOWN_MAX:
            print(f"{topic}: {details}\ndrave:    {found!r}\nexpected: {expected!r}\n", file=sys.stderr)


def compile_schemas(texts):
    """Returns the descriptor of each text."""
    with tempfile.TemporaryDirectory() as folder:
        names = [f"s{index}.proto" for index in range(len(texts))]
        for name, text in zip(names, texts, strict=True):
            Path(folder, name).write_text(text)
        output = Path(folder, "all")
        options = [f"-I{folder}", "--include_imports", f"-o{output}"]
        command = [sys.executable, "-m", "grpc_tools.protoc", *options, *names]
        compiled = subprocess.run(command, capture_output=True, text=True, check=False)
        assert compiled.returncode == 0, compiled.stderr
        pool = descriptor_pool.DescriptorPool()
        for file in descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file:
            pool.Add(file)
    return [pool.FindFileByName(name) for name in names]


def content(message):
    """A comparable form, which ignores the order of map entries within an Any, and keeps -0.0 and NaN."""
    pool = message.DESCRIPTOR.file.pool
    if message.DESCRIPTOR.name == "Any" and message.type_url:
        packed = message_factory.GetMessageClass(pool.FindMessageTypeByName(message.TypeName()))
        return message.type_url, content(packed.FromString(message.value))

    def of(value):
        if hasattr(value, "DESCRIPTOR"):
            return content(value)
        if isinstance(value, (str, bytes, int, float)):
            return repr(value)
        return {key: of(value[key]) for key in value} if hasattr(value, "keys") else [of(it) for it in value]

    return {field.name: of(value) for field, value in message.ListFields()}


def outline(tree):
    """JSON without the values of its numbers, because a float has several decimal forms."""
    if isinstance(tree, dict):
        return {key: outline(value) for key, value in tree.items()}
    if isinstance(tree, list):
        return [outline(it) for it in tree]
    return tree if isinstance(tree, (str, bool, type(None))) else "number"


class Subject:
    """A message type, with Confluent's serializer and deserializer."""

    def __init__(self, descriptor):
        self.type, self.pool = message_factory.GetMessageClass(descriptor), descriptor.file.pool
        self.registry = SchemaRegistryClient.new_client({"url": "mock://"})
        config = {"subject.name.strategy.type": "TOPIC"}
        self.serializer = ProtobufSerializer(self.type, self.registry, config)
        self.deserializer = ProtobufDeserializer(self.type, config)

    def encode(self, text, notation):
        """Encodes with drave. Returns the payload and the warning."""
        encoded = call("encode", json=text, message=self.type.DESCRIPTOR.full_name, notation=notation)
        return base64.b64decode(encoded["payload"]), encoded["warning"]

    def copy(self, payload, notation):
        return self.encode(decode(payload, notation), notation)[0]

    def read(self, payload):
        return content(self.deserializer(b"\0\0\0\0\1" + payload, CONTEXT))

    def parse(self, text):
        return content(json_format.Parse(text, self.type(), descriptor_pool=self.pool))

    def check_record(self, rng, message, payload, details):
        details = f"{details}\n{self.type.DESCRIPTOR.name} {payload.hex()}"
        options = ["preserving_proto_field_name", "use_integers_for_enums", "always_print_fields_with_no_presence"]
        options = {name: rng.random() < 0.3 for name in options}
        text = json_format.MessageToJson(message, descriptor_pool=self.pool, indent=None, **options)
        expected = content(message)

        def same(topic, find):
            check(topic, find, expected, f"{details}\n{text}")

        def without_notation():
            """Standard JSON is written correctly, or gets a message that names the flag."""
            try:
                encoded, warning = self.encode(text, None)
            except Refused as error:
                return expected if "--notation standard" in str(error) else error
            return expected if "--notation" in (warning or "") else self.read(encoded)

        same("decode standard", lambda: self.parse(decode(payload, "standard")))
        same("encode standard", lambda: self.read(self.encode(text, "standard")[0]))
        # Map entries have no defined order, so the bytes can differ.
        check("encoded size", lambda: len(self.encode(text, "standard")[0]), len(payload), details)
        same("no notation", without_notation)
        for notation in ["plain", "standard"]:
            same(f"round trip {notation}", lambda it=notation: self.read(self.copy(payload, it)))
        check(
            "standard text",
            lambda: outline(json.loads(decode(payload, "standard"))),
            outline(json_format.MessageToDict(message, descriptor_pool=self.pool)),
            details,
        )

    def check_merge(self, indexes, messages, details):
        payload = indexes + b"".join(it.SerializeToString() for it in messages)
        details = f"{details}\n{payload.hex()}"

        def merged(payload):
            """A merged Any can have one type's URL and another's bytes, so it is not unpacked."""
            return self.type.FromString(payload[len(indexes) :]).SerializeToString(deterministic=True)

        check("merge", lambda: merged(self.copy(payload, "plain")), merged(payload), details)
        check("message indexes", lambda: self.copy(payload, "plain")[: len(indexes)], indexes, details)


def check_schema(rng, text, file):
    outer = list(file.message_types_by_name.values())
    for descriptor in [*outer, outer[0].nested_types_by_name["Inner"]]:
        subject = Subject(descriptor)
        messages = [subject.type() for _ in range(RECORDS_PER_MESSAGE)]
        for message in messages:
            generate.fill(rng, message, file, 3)
        payloads = [subject.serializer(it, CONTEXT)[5:] for it in messages]
        registered = subject.registry.get_latest_version("topic-value").schema.schema_str
        # In a text, the indexes of nested messages are those of Java's serializer.
        is_text = descriptor in outer and rng.random() < 0.5
        call("parse", kind="PROTOBUF", text=text if is_text else registered, imports=[])
        for message, payload in zip(messages, payloads, strict=True):
            subject.check_record(rng, message, payload, text)
        indexes = payloads[0][: len(payloads[0]) - messages[0].ByteSize()]
        subject.check_merge(indexes, messages, text)


def main(count, seed):
    rng = random.Random(seed)
    texts = [generate.schema(rng, f"p{index}") for index in range(count)]
    for text, file in zip(texts, compile_schemas(texts), strict=True):
        check_schema(rng, text, file)
    for topic, total in comparisons.items():
        print(f"measured: {topic}: {differences[topic]} differences in {total} comparisons", file=sys.stderr)
    return bool(differences) or not comparisons


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2])))
