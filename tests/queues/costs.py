"""Measures job queues on three brokers. Comparisons of CPU time run in alternating pairs."""

import random
import shutil
import statistics
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from clusters import DRAVE, Cluster, drave_cluster, log
from jobs import CLIENTS, Queue

# Outlasts any measurement.
NEVER_MS = 900_000
ALL_CONFIGS = ["share.ordering=key", "share.delivery.time=timestamp", f"share.retry.backoff.ms={NEVER_MS}"]
PAIRS = 5
FETCHES = 1000


def cpu_seconds(cluster: Cluster) -> float:
    """The clock ids are those of clock_getcpuclockid(3)."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in cluster.pids.values())


def add_jobs(queue: Queue, count: int) -> None:
    for key in range(count):
        queue.produce(key + 1, "ACCEPT:0")
    queue.producer.flush()


def fetch_cost_us(queue: Queue, records_max: int, begin: Callable[[], None]) -> float:
    """The CPU time of all brokers for one fetch and its acknowledgement."""
    total, before = len(queue.deliveries) + FETCHES * records_max, cpu_seconds(queue.cluster)
    begin()
    queue.wait_deliveries(total)
    return (cpu_seconds(queue.cluster) - before) * 1e6 / FETCHES


def compare(what: str, measure: Callable[[bool], float]) -> None:
    """`measure` gets False for the baseline."""
    pairs = []
    for pair in range(PAIRS):
        pairs.append({side: measure(side) for side in (pair % 2 == 0, pair % 2 == 1)})
        log(f"{pairs[-1][True]:.0f} us against {pairs[-1][False]:.0f} us")
    ratios = sorted(it[True] / it[False] for it in pairs)
    cost, baseline = (statistics.median(it[side] for it in pairs) for side in (True, False))
    spread = f"{statistics.median(ratios):.2f} times ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    print(f"measured: {what}: {cost:.0f} us of CPU time against {baseline:.0f} us, {spread}")


def plain(directory: Path, baseline: str) -> None:
    """A share group without the configs, against another binary."""

    def measure(is_current: bool) -> float:
        shutil.rmtree(directory, ignore_errors=True)
        with drave_cluster(directory, binary=DRAVE if is_current else baseline) as cluster, Queue(cluster, "plain", [], batch_records=10) as queue:
            add_jobs(queue, FETCHES * 10)
            return fetch_cost_us(queue, 10, lambda: queue.start("franz-go", 1, 10))

    compare("a fetch of 10 records without the configs", measure)


def waiting(directory: Path) -> None:
    """Settled records separate the waiting records, so that each is a range of its own."""
    with drave_cluster(directory) as cluster, Queue(cluster, "empty", ALL_CONFIGS) as empty, Queue(cluster, "full", ALL_CONFIGS) as full:
        reasons = [(0, "ACCEPT:0", NEVER_MS), (0, "ACCEPT:0", 0), (None, "ACCEPT:0", NEVER_MS), (None, "RELEASE:0", 0)]
        for job in reasons * 2500:
            full.produce(*job)
            full.produce(None, "ACCEPT:0")
        with full:
            full.start("franz-go", 1)
            full.wait_deliveries(12_500)
        counts = full.describe()["offsets"][0]["waiting"]
        assert counts["backoff"] + counts["key"] + counts["timestamp"] == 10_000, counts
        for queue in (empty, full):
            queue.start("franz-go", 1, 1)
        empty.wait_members(1)

        def measure(is_full: bool) -> float:
            queue = full if is_full else empty
            return fetch_cost_us(queue, 1, lambda: add_jobs(queue, FETCHES))

        compare("a fetch of 1 record while 10,000 wait", measure)


def rate(cluster: Cluster, client: str, workers: int, keys: int, records: int, empty: int = 0) -> float:
    """Records per second from the first delivery of a backlog until its last acknowledgement."""
    rng = random.Random(1)
    with Queue(cluster, f"{client}-{workers}", ["share.ordering=key"], empty=empty) as queue:
        queue.start(client, workers)
        queue.wait_members(workers)
        for _ in range(records):
            queue.produce(rng.randrange(keys), "ACCEPT:10")
        queue.wait_deliveries(records)
    assert all(it.delivery_count == 1 for it in queue.deliveries), "a record was delivered twice"
    elapsed_ms = max(it.answered_ms for it in queue.deliveries) - min(it.received_ms for it in queue.deliveries)
    return 1000 * len(queue.deliveries) / elapsed_ms


def parallel(directory: Path) -> None:
    """One ordered consumer cannot exceed 100 records/s."""
    with drave_cluster(directory) as cluster:
        for client in CLIENTS:
            records_s = rate(cluster, client, workers=32, keys=1000, records=40_000)
            print(f"measured: 32 workers of {client}, 10 ms per record: {records_s:.0f} records/s, {records_s / 100:.1f} times one consumer")


def instant(directory: Path) -> None:
    """Deliveries have to grow quickly. The workers also print a line for each record."""
    records = 100_000
    with drave_cluster(directory) as cluster:
        for client in CLIENTS:
            with Queue(cluster, client, [f"share.retry.backoff.ms={NEVER_MS}"]) as queue:
                queue.start(client, 4)
                queue.wait_members(4)
                cluster.run("produce", client, stdin="ACCEPT:0\n" * records)
                queue.wait_deliveries(records)
            elapsed_ms = max(it.answered_ms for it in queue.deliveries) - min(it.received_ms for it in queue.deliveries)
            print(f"measured: 4 workers of {client}, instant jobs: {1000 * records / elapsed_ms:.0f} records/s")


def share_fetches(cluster: Cluster) -> float:
    count = 0.0
    for port in cluster.ports.values():
        with urllib.request.urlopen(f"http://127.0.0.1:{port + 2}/metrics") as response:
            lines = response.read().decode().splitlines()
        count += sum(float(it.split()[-1]) for it in lines if it.startswith("drave_requests_total") and '"ShareFetch"' in it)
    return count


def idle(directory: Path) -> None:
    """One worker of three partitions, first without records, and then with a scheduled record."""
    seconds = 5
    with drave_cluster(directory) as cluster:
        for client in CLIENTS:
            with Queue(cluster, client, ALL_CONFIGS, empty=2) as queue:
                queue.start(client, 1)
                for state, delay_ms in (("an empty queue", 0), ("a scheduled record", NEVER_MS)):
                    queue.produce(None, "ACCEPT:0", delay_ms)
                    queue.wait_deliveries(1)
                    time.sleep(2)
                    fetches, cpu = share_fetches(cluster), cpu_seconds(cluster)
                    time.sleep(seconds)
                    cpu_percent = 100 * (cpu_seconds(cluster) - cpu) / seconds
                    fetches_s = (share_fetches(cluster) - fetches) / seconds
                    print(f"measured: idle {client} with {state}: {fetches_s:.0f} fetches/s, {cpu_percent:.1f}% of a core for all brokers")


def hot_key(directory: Path) -> None:
    """Each record of a single key takes a round trip. The other two leaders have no records."""
    with drave_cluster(directory) as cluster:
        for client in CLIENTS:
            records_s = rate(cluster, client, workers=1, keys=1, records=100, empty=2)
            print(f"measured: one key with {client}, 10 ms per record: {records_s:.0f} records/s")


def due(directory: Path) -> None:
    with drave_cluster(directory) as cluster:
        for client in CLIENTS:
            with Queue(cluster, client, ALL_CONFIGS, empty=2) as queue:
                queue.start(client, 1)
                queue.produce(None, "ACCEPT:0")
                queue.wait_deliveries(1)
                for key in random.Random(1).sample(range(200), 200):
                    queue.produce(key, "ACCEPT:0", 500 + 37 * key)
                queue.wait_deliveries(201)
            late = sorted(it.received_ms - queue.jobs[0][it.offset]["timestamp_ms"] for it in queue.deliveries[1:])
            print(f"measured: delay of a due record with {client}: p50 {late[99]} ms, p99 {late[197]} ms, from {late[0]} to {late[-1]} ms")
