"""An exactly-once application must have exact counts after each of many restores under load.

Like a Streams topology, it repartitions its input, counts into a compacted changelog, and deletes
the processed records of the repartition topic. Start it with `tests/disaster/restores`.
"""

import argparse
import multiprocessing
import os
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    drave_cluster,
    log,
    wait_for,
    work_directory,
)
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient

INPUT, REPARTITION, CHANGELOG = "input", "app-repartition", "app-changelog"
PARTITIONS = range(2)
INTERVAL_SECONDS = 3


def config(cluster: Cluster, more: dict[str, Any]) -> dict[str, Any]:
    return {"bootstrap.servers": cluster.bootstrap, "log_level": 0, **more}


def consumer(cluster: Cluster, group: str) -> Consumer:
    more = {"enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 100}
    return Consumer(config(cluster, {"group.id": group, "auto.offset.reset": "earliest", **more}))


def read(cluster: Cluster, topic: str) -> Iterator[Any]:
    with closing(consumer(cluster, "reader")) as client:
        client.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in PARTITIONS])
        left = set(PARTITIONS)
        while left:
            record = client.poll(TIMEOUT_SECONDS)
            assert record is not None, f"cannot read {topic}"
            if not record.error():
                yield record
            elif record.error().code() == KafkaError._PARTITION_EOF:
                left.discard(record.partition())


def counts(cluster: Cluster) -> Counter[bytes]:
    return Counter({it.key(): int(it.value()) for it in read(cluster, CHANGELOG)})


def generate(cluster: Cluster) -> None:
    producer = Producer(config(cluster, {"enable.idempotence": True}))
    while True:
        for partition in PARTITIONS:
            producer.produce(INPUT, b"", b"%d" % random.randrange(20), partition)
        producer.poll(0)
        time.sleep(0.02)


def process(cluster: Cluster, topic: str, partition: int) -> None:
    """One task, which commits a transaction for each poll."""
    producer = Producer(config(cluster, {"transactional.id": f"{topic}-{partition}"}))
    producer.init_transactions(TIMEOUT_SECONDS)
    state, admin = counts(cluster), AdminClient(config(cluster, {}))
    client, purge = consumer(cluster, topic), None
    client.assign([TopicPartition(topic, partition)])
    while True:
        records = [it for it in client.consume(500, 0.05) if not it.error()]
        if not records:
            continue
        producer.begin_transaction()
        for key in (it.key() for it in records):
            if topic == INPUT:
                producer.produce(REPARTITION, b"", key, int(key) % len(PARTITIONS))
            else:
                state[key] += 1
                producer.produce(CHANGELOG, b"%d" % state[key], key, partition)
        end = [TopicPartition(topic, partition, records[-1].offset() + 1)]
        producer.send_offsets_to_transaction(end, client.consumer_group_metadata())
        producer.commit_transaction()
        if topic == REPARTITION and (purge is None or purge.done()):
            [purge] = admin.delete_records(end).values()


@contextmanager
def processes(target: Callable[..., None], *arguments: tuple[Any, ...]) -> Iterator[None]:
    context = multiprocessing.get_context("spawn")
    children = [context.Process(target=target, args=it, daemon=True) for it in arguments]
    for child in children:
        child.start()
    try:
        yield
        assert all(it.is_alive() for it in children), "the application has failed"
    finally:
        for child in children:
            child.kill()
            child.join()


def check_counts(cluster: Cluster, generation: int) -> int:
    """Sends final records along every path, and compares the counts with the input."""
    producer = Producer(config(cluster, {"enable.idempotence": True}))
    keys = [b"%d" % (1000 * (generation + 1) + it) for it in PARTITIONS]
    for key in keys:
        for partition in PARTITIONS:
            producer.produce(INPUT, b"", key, partition)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    wait_for("the application", lambda: all(counts(cluster)[it] >= len(PARTITIONS) for it in keys))
    expected, found = Counter(it.key() for it in read(cluster, INPUT)), counts(cluster)
    assert found == expected, f"repeated {found - expected}, and lost {expected - found}"
    return expected.total()


def destroy_under_load(cluster: Cluster, delay: float) -> None:
    """With a delay between the brokers, the last catalogs are from a degraded cluster."""
    before = counts(cluster).total()
    with processes(generate, (cluster,)):
        wait_for("new input", lambda: counts(cluster).total() > before)
        due_ms = (time.time() + INTERVAL_SECONDS) * 1000
        wait_for(
            "a backup", lambda: (cluster.query("remote", "list")["complete_at_ms"] or 0) > due_ms
        )
        time.sleep(random.uniform(0, INTERVAL_SECONDS))
        for pid in random.sample(list(cluster.pids.values()), len(cluster.pids)):
            time.sleep(random.uniform(0, delay))
            os.kill(pid, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--restores", type=int, default=10)
    restores, total = parser.parse_args().restores, 0
    with work_directory("restores") as work:
        (work / "bucket").mkdir()
        flags = [
            f"--remote-log-storage-url={(work / 'bucket').as_uri()}",
            f"--remote-backup-interval-ms={INTERVAL_SECONDS * 1000}",
            f"--remote-log-collector-interval-ms={INTERVAL_SECONDS * 1000}",
            "--log-cleaner-backoff-ms=500",
            f"--disk-reserve-bytes={64 << 20}",
        ]
        for generation in range(restores + 1):
            with drave_cluster(work / str(generation), *flags) as cluster:
                if generation:
                    cluster.run("remote", "restore", "--adopt", "--consistent", "--yes")
                else:
                    create = ["topic", "create", f"--partitions={len(PARTITIONS)}"]
                    cluster.run(*create, INPUT, REPARTITION)
                    configs = ["cleanup.policy=compact", "max.compaction.lag.ms=500"]
                    cluster.run(*create, CHANGELOG, *(f"--config={it}" for it in configs))
                tasks = [
                    (cluster, it, index) for it in [INPUT, REPARTITION] for index in PARTITIONS
                ]
                with processes(process, *tasks):
                    if generation:
                        before, total = total, check_counts(cluster, generation)
                        assert total > before + len(PARTITIONS) ** 2, "the new input is lost"
                        log(f"restore {generation}: all {total} records are counted exactly once")
                    if generation < restores:
                        destroy_under_load(cluster, generation % 2 * INTERVAL_SECONDS)
            for node in cluster.ports:
                shutil.rmtree(cluster.directory / f"data{node}")
    log("restores: passed")


if __name__ == "__main__":
    main()
