"""The steps of the migration test; `main` is the overview. Start it with tests/migration/run."""

import operator
import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import clients
from clients import GROUPS, JAVA, PARTITIONS, Position, Records, Writer, franz, read
from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    CommandError,
    drave_cluster,
    kafka_cluster,
    log,
    running,
    wait_for,
    work_directory,
)
from confluent_kafka import TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PLAIN = [f"{kind}-{codec}" for kind in ("plain", "transactional") for codec in CODECS]
# Kafka compacts these before the migration and not during it, so both sides must be equal.
COMPACTED = [f"compacted-{topic}" for topic in PLAIN]
# Compaction of this topic stays enabled on both sides.
LIVE = "compacted-live"
# Has the broker's timestamps, and starts in the middle of a batch.
TRIMMED, LOG_START = "trimmed", 10
CONSUMED = [*PLAIN, *COMPACTED, TRIMMED]
# Gets a record with the same producer id and sequence number in each cluster.
SAME_ID, PRODUCER_ID = "same-id", 500
STREAMS_INPUT = "transactional-lz4"
STREAMS_OUTPUTS = ["count-classic-output", "count-streams-output"]
SOURCE_EPOCH = 15


def assert_equal(what: str, expected: Mapping, actual: Mapping) -> None:
    for key in sorted(expected.keys() | actual.keys()):
        want, got = expected.get(key), actual.get(key)
        assert want == got, f"{what}: at {key}, expected {want}, got {got}"


def set_configs(cluster: Cluster, topics: list[str], configs: dict[str, int]) -> None:
    entries = [
        ConfigEntry(name, str(value), incremental_operation=AlterConfigOpType.SET)
        for name, value in configs.items()
    ]
    admin = AdminClient(clients.config(cluster))
    resources = [ConfigResource("topic", it, incremental_configs=entries) for it in topics]
    for future in admin.incremental_alter_configs(resources).values():
        future.result()


def create_topics(kafka: Cluster) -> None:
    create = ["topic", "create", "--if-not-exists", f"--partitions={PARTITIONS}"]
    wait_for("three Kafka brokers", lambda: kafka.run(*create, *PLAIN, *STREAMS_OUTPUTS, SAME_ID))
    kafka.run(*create, TRIMMED, "--config=message.timestamp.type=LogAppendTime")
    configs = ["cleanup.policy=compact", "min.cleanable.dirty.ratio=0", "segment.ms=3000"]
    kafka.run(*create, *COMPACTED, LIVE, *(f"--config={it}" for it in configs))
    franz(kafka, "raise-epochs", SOURCE_EPOCH, CONSUMED)
    log(f"Kafka's leader epochs are at least {SOURCE_EPOCH}")


def new_writers(cluster: Cluster) -> list[Writer]:
    extra = {"plain-gzip": [TRIMMED], "transactional-zstd": [LIVE]}
    writers = []
    for topic in PLAIN:
        kind, codec = topic.split("-")
        topics = [topic, f"compacted-{topic}", *extra.get(topic, [])]
        writers.append(Writer(cluster, codec, topics, kind == "transactional"))
    return writers


def write_history(kafka: Cluster, writers: list[Writer]) -> None:
    """Leaves gaps and tombstones in the compacted topics, and the same ones on every replica."""
    clients.write_rounds(writers, 10)
    history = read(kafka, COMPACTED)
    last = {(at.topic, at.partition): at.offset for at in history}
    time.sleep(4)  # Longer than segment.ms, so that the next batch starts a segment.
    clients.write_rounds(writers, 1)

    def cleaned_offsets(node: int) -> list[int]:
        lines = (kafka.directory / f"data{node}/cleaner-offset-checkpoint").read_text().splitlines()
        cleaned = {(topic, int(index)): int(at) for topic, index, at in map(str.split, lines[2:])}
        return [cleaned.get(partition, 0) for partition in last]

    def is_cleaned() -> bool:
        first, second, third = map(cleaned_offsets, kafka.pids)
        return first == second == third and all(map(operator.gt, first, last.values()))

    wait_for("Kafka's log cleaner", is_cleaned)
    set_configs(kafka, COMPACTED, {"min.compaction.lag.ms": 86_400_000, "segment.ms": 86_400_000})
    kept = read(kafka, COMPACTED)
    removed = {at for it in writers for at in it.committed if at.topic in COMPACTED} - kept.keys()
    tombstones = [at for at, record in kept.items() if at in history and record.value is None]
    assert {at.topic for at in removed} == {at.topic for at in tombstones} == set(COMPACTED)
    admin = AdminClient(clients.config(kafka))
    starts = [TopicPartition(TRIMMED, index, LOG_START) for index in range(PARTITIONS)]
    for future in admin.delete_records(starts).values():
        assert future.result().low_watermark == LOG_START
    log(f"Kafka's cleaner removed {len(removed)} records and kept {len(tombstones)} tombstones")


@contextmanager
def streams(cluster: Cluster, state: Path) -> Iterator[None]:
    """Runs the Streams applications, and shuts them down cleanly."""
    command = [*JAVA, "Count", cluster.bootstrap, state, STREAMS_INPUT]
    with running(cluster.directory / "streams.log", *command) as process:
        yield
        process.terminate()
        process.wait(TIMEOUT_SECONDS)


def wait_for_copies(kafka: Cluster, drave: Cluster) -> None:
    """Waits until new records have reached drave, in every partition of some topics."""
    topics = ["plain-none", LIVE, *STREAMS_OUTPUTS]

    def ends(cluster: Cluster) -> list[int] | None:
        offsets = [it["next_offset"] for topic in topics for it in cluster.partitions(topic)]
        return None if None in offsets else offsets

    old = wait_for("Kafka's end offsets", lambda: ends(kafka))
    wait_for("new copies", lambda: (new := ends(drave)) and all(map(operator.gt, new, old)))


def kill_brokers(kafka: Cluster, drave: Cluster) -> None:
    source = kafka.partitions("plain-none")[0]["leader"]
    kafka.kill(source)
    log(f"killed Kafka broker {source}")
    for node in drave.ports:
        drave.kill(node)
        log(f"killed drave broker {node}")
        wait_for_copies(kafka, drave)
        drave.start(node)
        if source not in kafka.pids:
            kafka.start(source)
        wait_for("drave to recover", lambda: drave.run("cluster", "health"))
    drave.stop()
    log("killed all drave brokers")
    for node in drave.ports:
        drave.start(node)
    wait_for_copies(kafka, drave)
    wait_for("Kafka to recover", lambda: len(kafka.partitions("plain-none")[0]["in_sync"]) == 3)


def check_promotion_is_refused(drave: Cluster) -> None:
    try:
        drave.run("mirror", "promote", "old", "--yes")
    except CommandError as error:
        assert "still being written to" in str(error), error
        log("the promotion is refused while producers run")
    else:
        raise AssertionError("the mirror was promoted while producers were running")


def latest_by_key(records: Records) -> dict[tuple, tuple]:
    return {(at.topic, at.partition, record.key): (at, record) for at, record in records.items()}


def compare(kafka: Cluster, drave: Cluster) -> None:
    listed = AdminClient(clients.config(kafka)).list_topics(timeout=TIMEOUT_SECONDS).topics
    topics = [it for it in listed if not it.startswith("__") and it != LIVE]
    counts = []
    for isolation in ("read_committed", "read_uncommitted"):
        expected = read(kafka, topics, isolation)
        assert_equal(isolation, expected, read(drave, topics, isolation))
        log(f"{isolation}: {len(expected)} records of {len(topics)} topics are equal")
        counts.append(len(expected))
    assert 0 < counts[0] < counts[1], "the source has no aborted records"
    assert_equal(LIVE, latest_by_key(read(kafka, [LIVE])), latest_by_key(read(drave, [LIVE])))
    assert {it["first_offset"] for it in drave.partitions(TRIMMED)} == {LOG_START}


def check_new_producers(drave: Cluster) -> None:
    offsets = franz(drave, "produce", PRODUCER_ID, [SAME_ID])
    assert offsets == ["1"], "a new record was acknowledged as the duplicate of a copied record"
    before, writers = read(drave, CONSUMED), new_writers(drave)
    clients.write_rounds(writers, 5)
    written = {at: it for each in writers for at, it in each.committed.items() if at.topic != LIVE}
    wait_for("the acknowledged records", lambda: written.keys() <= read(drave, CONSUMED).keys())
    added = {at: (it.key, it.value) for at, it in read(drave, CONSUMED).items() if at not in before}
    assert_equal("new records", written, added)
    log(f"new producers wrote {len(written)} records and lost none")


def check_groups_resume(drave: Cluster, consumed: dict[str, list[Position]]) -> None:
    epoch = max(it["leader_epoch"] for topic in CONSUMED for it in drave.partitions(topic))
    assert epoch < SOURCE_EPOCH, f"drave has reached leader epoch {epoch}: raise SOURCE_EPOCH"
    expected = Counter(read(drave, CONSUMED).keys())
    for group, before in consumed.items():
        after = clients.consume(drave, group, len(expected) - len(before), CONSUMED)
        assert_equal(f"deliveries to {group}", expected, Counter(before + after))
        log(f"{group}: {len(before)} records from Kafka and {len(after)} from drave, each once")


def check_streams_resume(drave: Cluster, state: Path) -> None:
    # In each application, one task keeps its local state and one restores it from the changelog.
    for application in state.iterdir():
        shutil.rmtree(application / "1_0")
    expected = Counter(record.key for record in read(drave, [STREAMS_INPUT]).values())
    total, before = len(STREAMS_OUTPUTS) * expected.total(), len(read(drave, STREAMS_OUTPUTS))
    with streams(drave, state):
        wait_for("the Streams applications", lambda: len(read(drave, STREAMS_OUTPUTS)) >= total)
    for topic in STREAMS_OUTPUTS:
        counts: Counter[bytes | None] = Counter()
        for at, record in read(drave, [topic]).items():
            counts[record.key] += 1
            assert record.value == b"%d" % counts[record.key], f"wrong count at {at}: {record}"
        assert_equal(topic, expected, counts)
    log(f"Streams: {before} counts in Kafka and {total - before} in drave, each once and in order")


def check_compaction(drave: Cluster) -> None:
    """drave compacts batches that Kafka's cleaner has rewritten."""
    before = read(drave, COMPACTED)
    set_configs(drave, COMPACTED, {"min.compaction.lag.ms": 0, "max.compaction.lag.ms": 1000})
    latest = dict(latest_by_key(before).values())
    wait_for("compaction in drave", lambda: len(read(drave, COMPACTED)) <= len(latest))
    assert_equal("after compaction", latest, read(drave, COMPACTED))
    log(f"drave compacted {len(before)} records to the {len(latest)} latest")


def main() -> None:
    os.environ.update(HEAP="400m", JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1")
    with (
        work_directory("migration") as work,
        kafka_cluster(work / "kafka") as kafka,
        drave_cluster(work / "drave") as drave,
    ):
        create_topics(kafka)
        franz(kafka, "produce", PRODUCER_ID, [SAME_ID])
        writers = new_writers(kafka)
        with streams(kafka, work / "state"):
            write_history(kafka, writers)
            with clients.load(writers):
                drave.run("mirror", "create", "old", "--from", kafka.bootstrap)
                wait_for_copies(kafka, drave)
                kill_brokers(kafka, drave)
                drave.run("mirror", "describe", "old", "--wait")
                drave.run("mirror", "verify", "old")
                check_promotion_is_refused(drave)
                wait_for_copies(kafka, drave)
        drave.run("mirror", "describe", "old", "--wait")
        log("verify: " + drave.run("mirror", "verify", "old").splitlines()[-1])
        half = len(read(kafka, CONSUMED)) // 2
        consumed = {group: clients.consume(kafka, group, half, CONSUMED) for group in GROUPS}
        log(drave.run("mirror", "promote", "old", "--yes").strip())
        compare(kafka, drave)
        kafka.stop()

        check_new_producers(drave)
        check_groups_resume(drave, consumed)
        check_streams_resume(drave, work / "state")
        check_compaction(drave)
        # Kafka has stopped, so its later writes are unknown.
        drave.run("mirror", "delete", "old", "--accept-unknown")
        wait_for("three healthy drave brokers", lambda: drave.run("cluster", "health"))
    log("migration: passed")


if __name__ == "__main__":
    main()
