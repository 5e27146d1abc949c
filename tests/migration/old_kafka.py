"""Migrates a live Kafka 2.8 with ZooKeeper and without topic ids, with an armed promotion.

The checker compares what each group reads in the two clusters. Start it with tests/migration/run.
"""

import os
import random
import threading
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    CommandError,
    drave_cluster,
    is_listening,
    log,
    running,
    wait_for,
    work_directory,
)
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from migrate import assert_equal, set_configs

BYTES = int(os.environ.get("MIGRATION_MB") or 1000) * 10**6
PARTITIONS, VALUE_BYTES, DAY_MS = 12, 10_000, 86_400_000
# The live topic is replaced once in this time, and the mirror is four times faster.
TURNOVER_SECONDS = 120
# Compacted topics, by message format version and codec.
OLD = {f"v{v}-{c}": (v, c) for v in ("0.9.0", "0.10.2") for c in ("none", "gzip", "snappy", "lz4")}
TOPICS = {"clicks": PARTITIONS, "slow": 1} | dict.fromkeys(OLD, 1)
# The share of each partition that a group has read.
GROUPS = {"lagging": 0.3, "current": 1.0, "deleted": 0.8}


@contextmanager
def old_kafka(directory: Path) -> Iterator[Cluster]:
    kafka, port = Cluster("Kafka", directory, {1: 19092, 2: 29092}), 12181
    java = ["java", "-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    java += ["-Dzookeeper.admin.enableServer=false", "-cp", f"{os.environ['OLD_KAFKA']}/*"]

    def properties(name: str, settings: dict[str, object]) -> str:
        (directory / name).write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        return str(directory / name)

    file = properties(
        "zoo.cfg", {"dataDir": directory, "clientPort": port, "clientPortAddress": "127.0.0.1"}
    )
    with running(
        directory / "zoo.log", *java, "org.apache.zookeeper.server.ZooKeeperServerMain", file
    ):
        try:
            wait_for("ZooKeeper", lambda: is_listening(port))
            for node, listener in kafka.ports.items():
                settings = {
                    "broker.id": node,
                    "listeners": f"PLAINTEXT://127.0.0.1:{listener}",
                    "log.dirs": directory / f"data{node}",
                    "zookeeper.connect": f"127.0.0.1:{port}",
                    "inter.broker.protocol.version": "2.7",
                    "offsets.topic.replication.factor": 2,
                    "offsets.topic.num.partitions": 2,
                    "log.cleaner.dedupe.buffer.size": 8 << 20,
                    "log.cleaner.backoff.ms": 500,
                    "log.retention.check.interval.ms": 1000,
                    "log.segment.delete.delay.ms": 5000,
                }
                kafka.commands[node] = [*java, "kafka.Kafka", properties(f"{node}.cfg", settings)]
                kafka.start(node)
            admin = AdminClient(config(kafka))
            wait_for("Kafka", lambda: len(admin.list_topics(timeout=TIMEOUT_SECONDS).brokers) == 2)
            yield kafka
        finally:
            kafka.stop()


def config(cluster: Cluster, **more: object) -> dict[str, Any]:
    dotted = {name.replace("_", "."): value for name, value in more.items()}
    return {"bootstrap.servers": cluster.bootstrap, "log_level": 0, **dotted}


@contextmanager
def producing(cluster: Cluster, **more: object) -> Iterator[Producer]:
    """Fails unless every record is acknowledged."""
    errors: list[KafkaError] = []
    report = {"on_delivery": lambda error, _: errors.append(error)}
    producer = Producer(config(cluster, delivery_report_only_error=True, **more) | report)
    yield producer
    assert producer.flush(TIMEOUT_SECONDS) == 0 and not errors, errors[:3]


def consumer(cluster: Cluster, group: str) -> closing[Consumer]:
    more = {"enable_auto_commit": False, "enable_partition_eof": True, "check_crcs": True}
    return closing(Consumer(config(cluster, group_id=group, auto_offset_reset="earliest", **more)))


def partitions(topics: list[str]) -> list[TopicPartition]:
    return [TopicPartition(it, index) for it in topics for index in range(TOPICS[it])]


def read(cluster: Cluster, group: str, topics: list[str]) -> dict[tuple, tuple]:
    """What the group would read now, by topic, partition and offset."""
    records, ended, assigned = {}, set(), partitions(topics)
    with consumer(cluster, group) as client:
        client.assign(assigned)
        while len(ended) < len(assigned):
            it = client.poll(TIMEOUT_SECONDS)
            assert it is not None, f"group {group} stalls in {cluster.name}"
            if error := it.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                ended.add((it.topic(), it.partition()))
            else:
                digest = it.value() and zlib.crc32(it.value())
                records[it.topic(), it.partition(), it.offset()] = (
                    it.key(),
                    digest,
                    max(it.timestamp()[1], 0),
                )
    return records


def write_clicks(producer: Producer, rounds: int) -> None:
    for _ in range(rounds * PARTITIONS):
        producer.produce("clicks", os.urandom(VALUE_BYTES), partition=random.randrange(PARTITIONS))
        while len(producer) > 2000:
            producer.poll(0.05)


def write_history(kafka: Cluster) -> None:
    limit = BYTES // PARTITIONS
    compacted = {"cleanup.policy": "compact", "segment.ms": 200, "min.cleanable.dirty.ratio": 0}
    configs = {
        "clicks": {"retention.bytes": limit, "segment.bytes": max(limit // 4, 200_000)},
        "slow": {"retention.ms": -1, "message.timestamp.difference.max.ms": 30 * DAY_MS},
    } | {it: compacted | {"message.format.version": version} for it, (version, _) in OLD.items()}
    admin = AdminClient(config(kafka))
    new = [NewTopic(it, count, 1, config=configs[it]) for it, count in TOPICS.items()]
    for future in admin.create_topics(new).values():
        future.result()
    with producing(kafka, batch_size=100_000) as producer:
        write_clicks(producer, limit * 5 // 4 // VALUE_BYTES)
    with producing(kafka, batch_num_messages=10) as producer:
        for index in range(1000):  # 10 to 4 days old, in one segment.
            age_ms = 10 * DAY_MS - index * 6 * DAY_MS // 1000
            producer.produce("slow", str(index), timestamp=int(time.time() * 1000) - age_ms)
    set_configs(kafka, ["slow"], {"retention.ms": 7 * DAY_MS})
    for keys in (range(200), range(0, 200, 3), [200]):
        for topic, (_, codec) in OLD.items():
            with producing(kafka, compression_type=codec, batch_num_messages=10) as producer:
                for key in keys:
                    producer.produce(topic, f"{key} of {len(keys)} " * 20, str(key))
        time.sleep(0.5)
    wait_for("compaction", lambda: len(read(kafka, "new", list(OLD))) == 201 * len(OLD))


@contextmanager
def live_clicks(kafka: Cluster) -> Iterator[None]:
    done, interval = threading.Event(), TURNOVER_SECONDS * PARTITIONS * VALUE_BYTES / BYTES

    def write() -> None:
        with producing(kafka, batch_size=100_000) as producer:
            while not done.wait(interval):
                write_clicks(producer, 1)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()


def commit(kafka: Cluster) -> None:
    for group, share in GROUPS.items():
        with consumer(kafka, group) as client:
            offsets = client.committed(partitions(list(TOPICS)), TIMEOUT_SECONDS)
            for it in offsets:
                start, end = client.get_watermark_offsets(it, TIMEOUT_SECONDS)
                it.offset = start + int((end - start) * share)
            client.commit(offsets=offsets, asynchronous=False)


def check_refusal(drave: Cluster) -> None:
    try:
        drave.run("mirror", "promote", "old", "--dry-run", "--topics", "slow")
    except CommandError as error:
        assert "(lagging)" in str(error) and "retention" in str(error), error
    else:
        raise AssertionError("the dry run accepts a promotion that would delete unread records")


def main() -> None:
    with (
        work_directory("old-kafka") as work,
        old_kafka(work / "kafka") as kafka,
        drave_cluster(work / "drave", "--log-retention-check-interval-ms=1000") as drave,
    ):
        write_history(kafka)
        with producing(drave, enable_idempotence=True) as moved, live_clicks(kafka):
            with consumer(kafka, "new") as client:
                first = TopicPartition("clicks", 0)
                wait_for("retention", lambda: client.get_watermark_offsets(first)[0])
            log(f"Kafka retains {BYTES // 10**6} MB of a live topic")
            rate = 4 * BYTES // TURNOVER_SECONDS
            drave.run("mirror", "create", "old", "--from", kafka.bootstrap, "--rate", rate)
            log(drave.run("mirror", "describe", "old", "--wait"))
            commit(kafka)
            check_refusal(drave)
            set_configs(kafka, ["clicks", "slow"], {"retention.ms": -1, "retention.bytes": -1})
            admin = AdminClient(config(kafka))
            admin.delete_consumer_groups(["deleted"])["deleted"].result()
            drave.kill(1)
            drave.start(1)
            log(drave.run("mirror", "verify", "old"))
            log(drave.run("mirror", "promote", "old", "--arm", "--quiet-period=10"))
            for index in range(10 * PARTITIONS):
                moved.produce("clicks", str(index), "moved", index % PARTITIONS)
            assert moved.flush(15), "a topic was promoted while Kafka was being written to"
        wait_for(
            "all topics", lambda: drave.query("mirror", "describe", "old")["state"] == "promoted"
        )
        for group in [*GROUPS, "new"]:
            theirs, ours = (read(it, group, list(TOPICS)) for it in (kafka, drave))
            copied = {at: it for at, it in ours.items() if it[0] != b"moved"}
            assert_equal(f"group {group}", theirs, copied)
            assert len(ours) - len(copied) == 10 * PARTITIONS, "records of the moved producer"
            log(f"group {group} reads the same {len(theirs)} records in both clusters")
        assert "message.timestamp.before.max.ms" in drave.run("topic", "describe", "slow")
        with producing(kafka) as late:
            late.produce("slow", "late")
        wait_for(
            "the late write",
            lambda: "slow-0 was promoted" in drave.run("mirror", "describe", "old"),
        )
    log("migration from Kafka 2.8: passed")


if __name__ == "__main__":
    main()
