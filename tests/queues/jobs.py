"""A topic of jobs, a share group of the same name, and its workers.

A program in workers/ has the arguments BOOTSTRAP, NAME, WORKERS and RECORDS_MAX. The value of a
record has a step TYPE:MS for each delivery, of which the last one repeats. The worker sleeps for MS
and then acknowledges with TYPE. It prints the fields of a `Delivery` on one line.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any, NamedTuple

from clusters import Cluster, wait_for
from confluent_kafka import Producer

HEARTBEAT_SECONDS = 5
CLIENTS = {
    "java": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "Worker"],
    "librdkafka": [sys.executable, str(Path(__file__).with_name("workers") / "worker.py")],
    "franz-go": [f"{os.environ['BUILT']}/worker"],
}


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Delivery(NamedTuple):
    worker: str
    # `-` for a null key.
    key: str
    type: str
    # `confirmed`, `refused` or `unknown`.
    outcome: str
    partition: int
    offset: int
    delivery_count: int
    received_ms: int
    sent_ms: int
    answered_ms: int


class Queue(ExitStack):
    def __init__(self, cluster: Cluster, name: str, configs: list[str], partitions: int = 1, empty: int = 0, batch_records: int = 10_000) -> None:
        """The topic also has `empty` partitions without records."""
        super().__init__()
        self.cluster, self.name = cluster, name
        flags = [f"--config={it}" for it in ("share.auto.offset.reset=earliest", *configs)]
        wait_for("the group's configs", lambda: cluster.run("group", "config", name, *flags))
        cluster.run("topic", "create", name, "--partitions", partitions + empty)
        settings = {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0}
        self.producer = Producer(settings | {"compression.type": "lz4", "batch.num.messages": batch_records})
        # By partition and offset, in the format of crates/queue-checker.
        self.jobs: list[list[dict[str, Any]]] = [[] for _ in range(partitions)]
        self.deliveries: list[Delivery] = []
        self.processes: list[subprocess.Popen[str]] = []

    def produce(self, key: int | None, steps: str, delay_ms: int = 0) -> None:
        partition, timestamp_ms = (key or 0) % len(self.jobs), now_ms() + delay_ms
        self.jobs[partition].append({"key": key, "produced_ms": now_ms(), "timestamp_ms": timestamp_ms, "attempts": []})
        self.producer.produce(self.name, steps, None if key is None else str(key), partition, timestamp=timestamp_ms)
        self.producer.poll(0)

    def start(self, client: str, workers: int, records_max: int = 500) -> None:
        def read(lines: IO[str]) -> None:
            for line in lines:
                if line.endswith("\n"):
                    words = line.split()
                    self.deliveries.append(Delivery._make([*words[:4], *map(int, words[4:])]))

        log = self.enter_context((self.cluster.directory / f"{self.name}-{client}.log").open("a"))
        command = [*CLIENTS[client], self.cluster.bootstrap, self.name, str(workers), str(records_max)]
        process = self.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True))
        reader = threading.Thread(target=read, args=[process.stdout])
        reader.start()
        self.callback(reader.join)
        self.callback(process.kill)
        self.callback(self.processes.remove, process)
        self.processes.append(process)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def check() -> object:
            assert all(it.poll() is None for it in self.processes), "a worker has exited"
            return condition()

        self.producer.flush()
        wait_for(what, check)

    def wait_deliveries(self, count: int) -> None:
        self.wait(f"{count} deliveries", lambda: len(self.deliveries) >= count)

    def describe(self) -> Any:
        return self.cluster.query("group", "describe", self.name)

    def wait_members(self, count: int, seconds: int = HEARTBEAT_SECONDS + 1) -> None:
        self.wait(f"{count} members", lambda: self.describe()["members"] == count)
        # Members receive their assignments with a later heartbeat.
        time.sleep(seconds)
