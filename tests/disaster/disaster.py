"""The steps of the disaster test; `main` is the overview. Start it with tests/disaster/run."""

import argparse
import os
import random
import shutil
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import archive
import clients
import load
from clients import GROUPS, JAVA, PARTITIONS, Position, read
from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    drave_cluster,
    log,
    running,
    wait_for,
    work_directory,
)
from confluent_kafka import Producer, TopicPartition
from load import BLOCKED, COMPACTED, LOCAL, TIERED, Acknowledged
from migrate import STREAMS_INPUT, STREAMS_OUTPUTS, assert_equal, streams

CONSUMED = [*TIERED, *LOCAL]
Offsets = dict[tuple[str, int], int]


class Commit(NamedTuple):
    time: float
    offsets: Offsets


class Disaster(NamedTuple):
    """The clients' knowledge of the destroyed cluster."""

    time: float
    # Everything that was acknowledged before this time must be restored.
    deadline: float
    records: dict[Position, Acknowledged]
    commits: dict[str, list[Commit]]


def create_topics(cluster: Cluster) -> None:
    create = ["topic", "create", f"--partitions={PARTITIONS}"]
    tiered = ["--config=remote.storage.enable=true", "--config=local.retention.bytes=4096"]
    cluster.run(*create, *TIERED, BLOCKED, *tiered)
    cluster.run(*create, *LOCAL, *STREAMS_OUTPUTS)
    cluster.run(*create, COMPACTED, "--config=cleanup.policy=compact", "--config=segment.ms=3000")


def committed(cluster: Cluster, group: str) -> Offsets:
    partitions = [TopicPartition(topic, index) for topic in CONSUMED for index in range(PARTITIONS)]
    with clients.consumer(cluster, group, {}) as client:
        found = client.committed(partitions, TIMEOUT_SECONDS)
    return {(it.topic, it.partition): max(it.offset, 0) for it in found}


def advance_groups(cluster: Cluster, commits: dict[str, list[Commit]]) -> None:
    count = sum(at.topic in CONSUMED for at in load.acknowledged(cluster)) // 3

    def advance(group: str) -> None:
        clients.consume(cluster, group, count, CONSUMED)
        commits.setdefault(group, []).append(Commit(time.monotonic(), committed(cluster, group)))

    with ThreadPoolExecutor(len(GROUPS)) as pool:
        list(pool.map(advance, GROUPS))


def destroy_under_load(cluster: Cluster, interval: int) -> Disaster:
    commits: dict[str, list[Commit]] = {}
    state = cluster.directory / "state"
    count = [*JAVA, "-Dpurge.ms=1000", "Count", cluster.bootstrap, state, STREAMS_INPUT]
    with load.producing(cluster), running(cluster.directory / "streams.log", *count):
        wait_for("Streams", lambda: all(len(read(cluster, [it])) > 300 for it in STREAMS_OUTPUTS))
        advance_groups(cluster, commits)
        # The test does not wait for the backup, and strikes at a random point of its cycle.
        time.sleep(interval * random.uniform(1, 2))
        advance_groups(cluster, commits)
        for pid in cluster.pids.values():
            os.kill(pid, signal.SIGKILL)
        now = time.monotonic()
    cluster.stop()
    for directory in [state, *(cluster.directory / f"data{node}" for node in cluster.ports)]:
        shutil.rmtree(directory)
    log("destroyed all brokers, their disks, and the state directory of Streams")
    return Disaster(now, now - interval, load.acknowledged(cluster), commits)


def check_records(cluster: Cluster, disaster: Disaster) -> None:
    """Each partition is a prefix of the original, and ends after the deadline."""
    topics = [*CONSUMED, BLOCKED, COMPACTED]
    restored = read(cluster, topics)
    last_acknowledged = {at[:2]: at.offset for at in sorted(disaster.records)}
    for at, record in restored.items():
        if sent := disaster.records.get(at):
            assert (record.key, record.value) == (sent.key, sent.value), f"{at} differs"
        else:
            assert at.offset > last_acknowledged[at[:2]], f"{at} was never committed"
    last = {at[:2]: at.offset for at in restored}
    newest = {(at[:2], it.key): at.offset for at, it in restored.items() if at.topic == COMPACTED}
    lost = {
        at: it
        for at, it in disaster.records.items()
        if at not in restored and newest.get((at[:2], it.key), -1) < at.offset
    }
    for at, it in lost.items():
        assert at.offset > last.get(at[:2], -1), f"the restored log has a gap at {at}"
        assert it.time >= disaster.deadline, f"lost {at}, {disaster.time - it.time:.1f} s old"
    recent = {at.topic for at, it in disaster.records.items() if it.time >= disaster.deadline}
    assert recent == set(topics), "the cluster was not under load"
    uncommitted = read(cluster, [BLOCKED], "read_uncommitted")
    assert uncommitted[Position(BLOCKED, 0, 0)].value == load.UNCOMMITTED
    age = max((disaster.time - it.time for it in lost.values()), default=0)
    log(
        f"lost {len(lost)} of {len(disaster.records)} records: the last {age:.1f} s, "
        f"with an interval of {disaster.time - disaster.deadline:.0f} s"
    )


def check_account(cluster: Cluster) -> None:
    """A repeated command prints the stored account, which counts the open transaction."""
    account = cluster.query("remote", "restore", "--adopt", "--yes")["account"]
    losses = {(it["topic"], it["cause"]) for it in account if it["lost"]}
    assert (BLOCKED, "open_transaction") in losses, account
    assert not losses & {(it, "input_deleted") for it in CONSUMED}, account


def check_new_producers(cluster: Cluster) -> None:
    topics = [*CONSUMED, BLOCKED]
    before, writers = read(cluster, topics), load.new_writers(cluster)
    clients.write_rounds(writers, 20)
    written = {
        at: it for each in writers for at, it in each.committed.items() if at.topic in topics
    }
    wait_for("the new records", lambda: written.keys() <= read(cluster, topics).keys())
    added = {at: (it.key, it.value) for at, it in read(cluster, topics).items() if at not in before}
    assert_equal("new records", written, added)
    log(f"new producers wrote {len(written)} records and lost none")


def check_groups_resume(cluster: Cluster, disaster: Disaster) -> None:
    records = read(cluster, CONSUMED)
    for group, commits in disaster.commits.items():
        required = [it for it in commits if it.time < disaster.deadline][-1].offsets
        assert any(required.values()), f"{group} had committed no offsets"
        restored = committed(cluster, group)
        for partition, offset in restored.items():
            low, high = required[partition], commits[-1].offsets[partition]
            assert low <= offset <= high, f"{group}, {partition}: {offset} is not in {low}..{high}"
        expected = Counter(at for at in records if at.offset >= restored[at[:2]])
        delivered = clients.consume(cluster, group, len(expected), CONSUMED)
        assert_equal(f"deliveries to {group}", expected, Counter(delivered))
        again = sum(at.offset < commits[-1].offsets[at[:2]] for at in delivered)
        log(f"{group}: resumed with {len(delivered)} records, skipped none and repeated {again}")


def counts(cluster: Cluster, topic: str) -> dict[bytes | None, int]:
    return {it.key: int(it.value or 0) for it in read(cluster, [topic]).values()}


def run_streams_to_end(cluster: Cluster, state: Path) -> None:
    """Final records take every path through the repartition topic."""
    producer, keys = Producer(clients.config(cluster)), [b"end-%d" % it for it in range(16)]
    for key in keys:
        for partition in range(PARTITIONS):
            producer.produce(STREAMS_INPUT, b"end", key, partition)
    assert producer.flush(TIMEOUT_SECONDS) == 0

    def has_ended(topic: str) -> bool:
        found = counts(cluster, topic)
        return all(found.get(key, 0) >= PARTITIONS for key in keys)

    with streams(cluster, state):
        wait_for("the Streams applications", lambda: all(map(has_ended, STREAMS_OUTPUTS)))


def check_streams_recover(cluster: Cluster) -> None:
    """Counts continue from the restored changelog, and include each record exactly once."""
    topics = Producer(clients.config(cluster)).list_topics(timeout=TIMEOUT_SECONDS).topics
    changelogs = sorted(it for it in topics if it.endswith("-changelog"))
    states = [
        Counter({it.key: int.from_bytes(it.value or b"", "big") for it in records.values()})
        for records in (read(cluster, [topic]) for topic in changelogs)
    ]
    old_output = read(cluster, STREAMS_OUTPUTS)
    run_streams_to_end(cluster, cluster.directory / "state")
    expected = Counter(it.key for it in read(cluster, [STREAMS_INPUT]).values())
    for topic, state in zip(STREAMS_OUTPUTS, states, strict=True):
        recovered = state.total()
        assert recovered > 0, f"the changelog of {topic} is empty"
        for at, record in read(cluster, [topic]).items():
            if at not in old_output:
                state[record.key] += 1
                assert record.value == b"%d" % state[record.key], f"wrong count at {at}: {record}"
        assert not expected - state, f"{topic} has not counted {expected - state}"
        assert not state - expected, f"{topic} has counted {state - expected} again"
        log(f"{topic}: recovered {recovered} of {expected.total()} counts; the sum is exact")


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/disaster/run")
    parser.add_argument("--interval-seconds", type=int, default=10, help="the backup interval")
    interval = parser.parse_args().interval_seconds
    os.environ["JAVA_TOOL_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    with work_directory("disaster") as work:
        bucket = work / "bucket"
        bucket.mkdir()
        flags = [
            f"--remote-log-storage-url={bucket.as_uri()}",
            f"--remote-backup-interval-ms={interval * 1000}",
            f"--remote-log-collector-interval-ms={interval * 1000}",
            "--log-cleaner-backoff-ms=1000",
        ]
        with drave_cluster(work / "original", *flags) as cluster:
            create_topics(cluster)
            written = archive.write(cluster)
            archive.check(cluster, written)
            disaster = destroy_under_load(cluster, interval)
        with drave_cluster(work / "restored", *flags) as cluster:
            log(cluster.run("remote", "restore", "--adopt", "--yes").strip())
            check_account(cluster)
            check_records(cluster, disaster)
            check_new_producers(cluster)
            check_groups_resume(cluster, disaster)
            check_streams_recover(cluster)
            archive.check(cluster, written)
            cluster.run("remote", "check")
            wait_for("three healthy brokers", lambda: cluster.run("cluster", "health"))
    log("disaster: passed")


if __name__ == "__main__":
    main()
