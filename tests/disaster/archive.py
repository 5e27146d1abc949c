"""A tiered log of more than 20 times its local limit, which three clients read byte for byte."""

import random
import time
from hashlib import sha256
from itertools import zip_longest

import clients
from clients import JAVA, PARTITIONS, Position, Record, Records
from clusters import TIMEOUT_SECONDS, Cluster, log, wait_for
from confluent_kafka import TIMESTAMP_CREATE_TIME, Message, Producer
from migrate import CODECS

TOPIC = "archive"
LOCAL_BYTES = 1 << 20


def write_records(producer: Producer, rng: random.Random) -> Records:
    """Writes the local limit to each partition. Half of each value is compressible."""
    delivered: list[tuple[Message, Record]] = []
    for partition in range(PARTITIONS):
        left = LOCAL_BYTES
        while left > 0:
            size, timestamp = int(2 ** rng.uniform(0, 16)), time.time_ns() // 1_000_000
            record = Record(
                rng.choice([None, rng.randbytes(12)]),
                rng.randbytes(size) + bytes(size) if size > 1 else None,
                (TIMESTAMP_CREATE_TIME, timestamp),
                [("random", rng.randbytes(5)), ("null", None)][: rng.randrange(3)],
            )
            producer.produce(
                TOPIC,
                partition=partition,
                key=record.key,
                value=record.value,
                timestamp=timestamp,
                headers=record.headers,
                on_delivery=lambda _, message, it=record: delivered.append((message, it)),
            )
            left -= size
    assert producer.flush(TIMEOUT_SECONDS) == 0, f"writes to {TOPIC} timed out"
    for message, _ in delivered:
        assert not message.error(), message.error()
    return {clients.position(message): record for message, record in delivered}


def write(cluster: Cluster) -> Records:
    """Writes transactions with each codec, and returns the committed records as they were sent."""
    configs = [
        "--config=remote.storage.enable=true",
        f"--config=local.retention.bytes={LOCAL_BYTES}",
    ]
    cluster.run("topic", "create", TOPIC, f"--partitions={PARTITIONS}", *configs)
    rng = random.Random(1)
    committed: Records = {}
    for codec in CODECS:
        settings = {"compression.type": codec, "transactional.id": TOPIC}
        producer = Producer(clients.config(cluster) | settings)
        producer.init_transactions(TIMEOUT_SECONDS)
        for commits in (True, True, False, True):
            producer.begin_transaction()
            records = write_records(producer, rng)
            if commits:
                producer.commit_transaction(TIMEOUT_SECONDS)
                committed |= records
            else:
                producer.abort_transaction(TIMEOUT_SECONDS)
    return committed


def digest(at: Position, record: Record) -> str:
    """A record in the format of Digest.java."""

    def hashed(data: bytes | None) -> str:
        return "null" if data is None else sha256(data).hexdigest()

    headers = [f"{key} {hashed(value)}" for key, value in record.headers or []]
    fields = [*at, record.timestamp[1], hashed(record.key), hashed(record.value), *headers]
    return " ".join(map(str, fields))


def check(cluster: Cluster, written: Records) -> None:
    def remote_share() -> float:
        starts = [it["local_start_offset"] for it in cluster.tiers(TOPIC)]
        return sum(at.offset < starts[at.partition] for at in written) / len(written)

    wait_for("the records to leave the local disks", lambda: remote_share() > 0.8)
    expected = [digest(at, written[at]) for at in sorted(written)]
    for client, lines in {
        "Java": clients.run_client(cluster, [*JAVA, "Digest"], len(written), [TOPIC]),
        "librdkafka": [digest(*it) for it in clients.read(cluster, [TOPIC]).items()],
        "franz-go": clients.franz(cluster, "digest", len(written), [TOPIC]),
    }.items():
        by_partition = sorted(lines, key=lambda line: int(line.split()[1]))
        for want, got in zip_longest(expected, by_partition):
            assert want == got, f"{client}: expected {want}, got {got}"
        log(f"{client}: {len(lines)} records are equal and in order, {remote_share():.0%} remote")
