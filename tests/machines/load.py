"""A light load from librdkafka, and the check that its acknowledged records are readable."""

import contextlib
import logging
import threading
from collections.abc import Iterator

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)
from deployment import PARTITIONS, TOPIC, Cluster
from lab import TIMEOUT_SECONDS, Failure, Machine, expect, say, wait_for

RECORDS_PER_SECOND = 10
# A record spans blocks, so that a power cut can tear it.
RECORD_BYTES = 5000


class RecordsLost(Failure):
    """Every partition was read to its end, and acknowledged records were missing."""


def value(number: int) -> bytes:
    return b"%09d " % number * (RECORD_BYTES // 10)


class Load:
    """Record N goes to partition N modulo PARTITIONS."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.sent = cluster, 0
        # The offset of each acknowledged record, by its number.
        self.acknowledged: dict[int, int] = {}
        self.errors: list[str] = []

    def settings(self, user: str) -> dict[str, object]:
        return {
            "bootstrap.servers": self.cluster.bootstrap,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.cluster.ca),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": self.cluster.passwords[user],
            "logger": logging.getLogger(user),
        }

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Produces before and during the body, with one producer. The records in flight at the end are abandoned."""
        # With the default timeouts, the client would wait for a silent leader for 1 minute.
        timeouts = {"delivery.timeout.ms": 0, "socket.timeout.ms": 15_000, "reconnect.backoff.max.ms": 2000}
        producer = Producer({**self.settings("alice"), **timeouts, "enable.idempotence": True})
        stop = threading.Event()

        def delivered(error: KafkaError | None, record: Message) -> None:
            if error is None:
                self.acknowledged[int(record.key())] = record.offset()
            elif not stop.is_set():
                self.errors.append(str(error))

        def produce() -> None:
            while not stop.wait(1 / RECORDS_PER_SECOND):
                producer.produce(TOPIC, value(self.sent), str(self.sent), self.sent % PARTITIONS, on_delivery=delivered)
                self.sent += 1
                producer.poll(0)

        thread = threading.Thread(target=produce, daemon=True)
        thread.start()
        try:
            self.wait_for_progress()
            yield
        finally:
            stop.set()
            thread.join()
            producer.purge()
            producer.flush(TIMEOUT_SECONDS)

    def wait_for_progress(self) -> None:
        """Waits until each partition has acknowledged 5 records that are not sent yet."""
        numbers = range(self.sent + 1, self.sent + 1 + 5 * PARTITIONS)
        wait_for("writes to every partition", lambda: self.errors or all(it in self.acknowledged for it in numbers), pause_seconds=0.2)
        expect(not self.errors, f"the producer failed: {set(self.errors)}")
        say("every partition accepts writes")

    def a_leader(self) -> Machine:
        """A broker that has briefly lost its peers knows no leaders, so the request is repeated."""
        client = Producer(self.settings("alice"))
        found: list[Machine] = []

        def finds_leader() -> bool:
            metadata = client.list_topics(TOPIC, TIMEOUT_SECONDS)
            leaders = {it.leader for it in metadata.topics[TOPIC].partitions.values()}
            found.extend(it for it in self.cluster.machines if it.number in leaders)
            return bool(found)

        wait_for("a leader", finds_leader)
        return found[0]

    def read(self) -> dict[tuple[int, int], bytes]:
        """The values of the whole topic, by partition and offset."""
        records: dict[tuple[int, int], bytes] = {}
        unfinished = set(range(PARTITIONS))
        settings = {"group.id": "billing", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}

        def has_read_all() -> bool:
            for record in consumer.consume(10_000, 0.2):
                if record.error() is None:
                    records[record.partition(), record.offset()] = record.value()
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(record.partition())
                else:
                    say(f"the consumer reports {record.error()}")
            return not unfinished

        with contextlib.closing(Consumer({**self.settings("bob"), **settings})) as consumer:
            consumer.assign([TopicPartition(TOPIC, it, OFFSET_BEGINNING) for it in unfinished])
            wait_for("the end of every partition", has_read_all, pause_seconds=0)
        return records

    def verify(self) -> None:
        records = self.read()
        lost = [it for it, offset in self.acknowledged.items() if records.get((it % PARTITIONS, offset)) != value(it)]
        if lost:
            raise RecordsLost(f"{len(lost)} of {len(self.acknowledged)} acknowledged records are lost, from number {min(lost)} to {max(lost)}")
        expect(len(set(records.values())) == len(records), "a record of an idempotent producer is stored twice")
        say(f"all {len(self.acknowledged)} acknowledged records are at their offsets")
