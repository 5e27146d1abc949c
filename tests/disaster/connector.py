"""A Connect worker copies a file, and must skip no line after a restore.

An open transaction delays the uploads of the broker that leads the worker's offsets topic. An
unordered backup then has newer positions than records. Start it with `tests/disaster/connector`.
"""

import json
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    drave_cluster,
    log,
    running,
    wait_for,
    work_directory,
)
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from exactly_once import config, read

LINES, POSITIONS, OTHER = "lines", "connect-offsets", "other"
REST_PORT = 18083


@contextmanager
def worker(cluster: Cluster) -> Iterator[None]:
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "connect",
        "config.storage.topic": "connect-configs",
        "offset.storage.topic": POSITIONS,
        "status.storage.topic": "connect-status",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "offset.flush.interval.ms": 20,
        "plugin.discovery": "service_load",
        "listeners": f"http://127.0.0.1:{REST_PORT}",
    }
    file = cluster.directory / "worker.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    java = ["java", "-Xmx300m", "-XX:TieredStopAtLevel=1"]
    main_class = "org.apache.kafka.connect.cli.ConnectDistributed"
    with running(cluster.directory / "worker.log", *java, main_class, file):
        yield


def create_connector(file: Path) -> bool:
    body = {"connector.class": "FileStreamSource", "file": str(file), "topic": LINES}
    # The connector sleeps for 1 s at the end of the file. A slow producer keeps it from there.
    body |= {"batch.size": "1", "producer.override.buffer.memory": "200"}
    body |= {"producer.override.batch.size": "200", "producer.override.linger.ms": "20"}
    connection = HTTPConnection("127.0.0.1", REST_PORT, timeout=TIMEOUT_SECONDS)
    with closing(connection), suppress(ConnectionError):
        headers = {"Content-Type": "application/json"}
        connection.request("PUT", "/connectors/file/config", json.dumps(body), headers)
        return connection.getresponse().status in (200, 201)
    return False


def create_topics(cluster: Cluster) -> None:
    admin, compacted = AdminClient(config(cluster, {})), {"cleanup.policy": "compact"}
    topics = [
        NewTopic(LINES, 2, replica_assignment=[[1, 2, 3]] * 2),
        NewTopic(OTHER, 1, replica_assignment=[[2, 3, 1]]),
        NewTopic(POSITIONS, 2, replica_assignment=[[2, 3, 1]] * 2, config=compacted),
    ]
    for future in admin.create_topics(topics).values():
        future.result()


def end(cluster: Cluster, topic: str) -> int:
    return sum(it["next_offset"] or 0 for it in cluster.partitions(topic))


def run_until_backup(cluster: Cluster, file: Path) -> None:
    create_topics(cluster)
    settings = {"transactional.id": OTHER, "transaction.timeout.ms": 900_000}
    other = Producer(config(cluster, settings))
    other.init_transactions(TIMEOUT_SECONDS)
    other.begin_transaction()
    other.produce(OTHER, b"open")
    assert other.flush(TIMEOUT_SECONDS) == 0
    with worker(cluster):
        wait_for("the worker", lambda: create_connector(file))
        wait_for("a position", lambda: end(cluster, POSITIONS))
        due_ms = time.time() * 1000
        wait_for(
            "a backup", lambda: (cluster.query("remote", "list")["complete_at_ms"] or 0) > due_ms
        )


def check_resumption(cluster: Cluster) -> None:
    cluster.run("remote", "restore", "--adopt", "--yes")
    restored = end(cluster, LINES)
    assert end(cluster, POSITIONS), "no position was restored"
    with worker(cluster):
        wait_for("the connector", lambda: end(cluster, LINES) > restored + 1000)
    lines = [int(it.value()) for it in read(cluster, LINES)]
    skipped = set(range(max(lines))) - set(lines)
    assert not skipped, f"the connector has skipped {len(skipped)} lines from {min(skipped)} on"
    log(f"{restored} lines were restored, {len(lines) - len(set(lines))} repeated, none skipped")


def main() -> None:
    with work_directory("connector") as work:
        (work / "bucket").mkdir()
        (work / "input").write_text("".join(f"{it}\n" for it in range(1_000_000)))
        flags = [
            f"--remote-log-storage-url={(work / 'bucket').as_uri()}",
            "--remote-backup-interval-ms=16000",
            f"--disk-reserve-bytes={64 << 20}",
        ]
        with drave_cluster(work / "original", *flags) as cluster:
            run_until_backup(cluster, work / "input")
        with drave_cluster(work / "restored", *flags) as cluster:
            check_resumption(cluster)
    log("connector: passed")


if __name__ == "__main__":
    main()
