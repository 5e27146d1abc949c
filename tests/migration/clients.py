"""The producers and consumers of the migration test. They share no code with drave."""

import os
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

from clusters import TIMEOUT_SECONDS, Cluster
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)

PARTITIONS = 2
JAVA = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
GROUPS = ["java-classic", "java-consumer", "librdkafka", "franz-go"]


class Position(NamedTuple):
    topic: str
    partition: int
    offset: int


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    timestamp: tuple[int, int]
    headers: list[tuple[str, bytes | None]] | None


Records = dict[Position, Record]


def position(message: Message) -> Position:
    return Position(message.topic(), message.partition(), message.offset())


def config(cluster: Cluster) -> dict[str, Any]:
    return {"bootstrap.servers": cluster.bootstrap, "log_level": 2}


class Writer:
    """An idempotent or transactional producer that remembers its committed records."""

    def __init__(
        self, cluster: Cluster, codec: str, topics: list[str], transactional: bool
    ) -> None:
        settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 100}
        if transactional:
            settings |= {"transactional.id": codec, "transaction.timeout.ms": 300_000}
        self.producer = Producer(config(cluster) | settings)
        self.topics, self.transactional, self.rounds = topics, transactional, 0
        self.random = random.Random(f"{cluster.name} {topics}")
        self.committed: dict[Position, tuple[bytes | None, bytes | None]] = {}

    def write(self) -> None:
        """Writes a batch to each partition. Every third transaction is aborted."""
        self.rounds += 1
        if self.transactional:
            if self.rounds == 1:
                self.producer.init_transactions(TIMEOUT_SECONDS)
            self.producer.begin_transaction()
        delivered: list[Message] = []
        for topic in self.topics:
            for index in range(4 * PARTITIONS):
                is_tombstone = "compacted" in topic and index < PARTITIONS
                self.producer.produce(
                    topic,
                    partition=index % PARTITIONS,
                    key=f"key-{self.random.randrange(20)}",
                    value=None if is_tombstone else self.random.randbytes(8) * 20,
                    headers=[("round", str(self.rounds)), ("null", None), ("round", "")][:index],
                    on_delivery=lambda _, message: delivered.append(message),
                )
        assert self.producer.flush(TIMEOUT_SECONDS) == 0, f"writes to {self.topics} timed out"
        for message in delivered:
            assert not message.error(), f"{message.topic()}: {message.error()}"
        if self.transactional:
            if self.rounds % 3 == 0:
                self.producer.abort_transaction(TIMEOUT_SECONDS)
                return
            self.producer.commit_transaction(TIMEOUT_SECONDS)
        self.committed |= {position(it): (it.key(), it.value()) for it in delivered}


def write_rounds(writers: list[Writer], rounds: int) -> None:
    with ThreadPoolExecutor(len(writers)) as pool:
        for _ in range(rounds):
            list(pool.map(Writer.write, writers))


@contextmanager
def load(writers: list[Writer]) -> Iterator[None]:
    """Keeps the writers writing until the end of the block."""
    stop = threading.Event()

    def write(writer: Writer) -> None:
        while not stop.wait(writer.random.random()):
            writer.write()

    with ThreadPoolExecutor(len(writers)) as pool:
        results = pool.map(write, writers)
        try:
            yield
        finally:
            stop.set()
        list(results)


def consumer(cluster: Cluster, group: str, settings: dict[str, Any]) -> closing[Consumer]:
    common = {"group.id": group, "enable.auto.commit": False, "check.crcs": True}
    return closing(Consumer(config(cluster) | common | settings))


def poll(client: Consumer) -> Message:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (message := client.poll(1)) is None:
        assert time.monotonic() < deadline, "the consumer receives no records"
    if message.error() and message.error().code() != KafkaError._PARTITION_EOF:
        raise KafkaException(message.error())
    return message


def read(cluster: Cluster, topics: list[str], isolation: str = "read_committed") -> Records:
    """Reads the topics from their start to their end."""
    settings = {
        "isolation.level": isolation,
        "enable.partition.eof": True,
        "auto.offset.reset": "error",
    }
    records: Records = {}
    unread = {(topic, index) for topic in topics for index in range(PARTITIONS)}
    with consumer(cluster, "reader", settings) as client:
        client.assign([TopicPartition(*it, OFFSET_BEGINNING) for it in unread])
        while unread:
            it = poll(client)
            if it.error():
                unread.discard((it.topic(), it.partition()))
            else:
                assert position(it) not in records, f"{cluster.name} repeats {position(it)}"
                records[position(it)] = Record(it.key(), it.value(), it.timestamp(), it.headers())
    return records


def run_client(cluster: Cluster, program: list[str], number: int, topics: list[str]) -> list[str]:
    command = [*program, cluster.bootstrap, str(number), *topics]
    with (cluster.directory / "clients.log").open("ab") as errors:
        output = subprocess.check_output(command, stderr=errors, text=True, timeout=TIMEOUT_SECONDS)
    return output.splitlines()


def franz(cluster: Cluster, command: str, number: int, topics: list[str]) -> list[str]:
    return run_client(cluster, [os.environ["FRANZ"], command], number, topics)


def consume(cluster: Cluster, group: str, count: int, topics: list[str]) -> list[Position]:
    """Consumes and commits with the client that the group is named after.

    The fetches are small, so that the group stops in the middle of many partitions.
    """
    if group == "librdkafka":
        settings = {"auto.offset.reset": "earliest", "max.partition.fetch.bytes": 4096}
        with consumer(cluster, group, settings) as client:
            client.subscribe(topics)
            consumed = [position(poll(client)) for _ in range(count)]
            client.commit(asynchronous=False)
        return consumed
    if group == "franz-go":
        lines = franz(cluster, "consume", count, topics)
    else:
        lines = run_client(cluster, [*JAVA, "Consume", group.removeprefix("java-")], count, topics)
    return [Position(topic, int(index), int(at)) for topic, index, at in map(str.split, lines)]
