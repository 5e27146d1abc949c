"""Checks that a broker's costs grow no faster than its data, and not with its age.

Broker 1 is measured three times: with the small size, with the same data after a year of churn, and
with the large size. To save disk space, only 1/6 of its data is replicated. The rebuild replaces the
disk of broker 3, which then copies that part from broker 1.
"""

import argparse
import os
import re
import shutil
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import TypeVar

from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    CommandError,
    drave_cluster,
    log,
    work_directory,
)
from wire import EARLIEST, Connection, batch

T = TypeVar("T")
MB, GB = 10**6, 10**9
# Longer than the default retention of records, offsets and producer ids.
STEP_DAYS = 14
# Longer than the default erasure lag, so that the young broker has run every background job.
WARM_UP_DAYS = 42
# A window includes a sweep of the idle replicas. Four include their parking and the store's idle flush.
WINDOW_SECONDS, IDLE_WINDOWS = 10, 4
FLAGS = (
    # Small caches, which would otherwise hide a leak.
    f"--memory-max-bytes={512 << 20}",
    # libfaketime does not shorten these intervals.
    "--log-retention-check-interval-ms=1000",
    "--offsets-retention-check-interval-ms=1000",
    "--pack-interval-ms=5000",
    # The scrubber's rate is a setting, and would hide all other reads.
    "--scrub-interval-ms=0",
    "--balancer-enable=false",
)
# For each figure, the factor and the amount by which noise may raise it.
TOLERANCES = {
    "data directory, MB": (1.1, 200),
    "idle memory, MB": (1.1, 10),
    # Each erasure seals segments early, and the store merges them only above 64.
    "open files": (1.1, 64),
    "idle I/O, kB/s": (1.5, 20),
    "crash restart, s": (2, 2),
    "reads of the restart, MB": (1.5, 40),
    "memory after the restart, MB": (1.1, 10),
    "rebuild, s": (2, 3),
}


@dataclass(frozen=True)
class Topic:
    name: str
    partitions: int
    batch_bytes: int
    share: float
    brokers: tuple[int, ...] = (1,)
    policy: str = "delete"


TOPICS = (
    Topic("long", 1, 1_000_000, 0.4),
    Topic("wide", 50, 100_000, 0.4),
    Topic("packed", 200, 8_000, 1 / 30),
    Topic("replicated", 20, 200_000, 0.15, (1, 2, 3)),
    Topic("compacted", 10, 20_000, 1 / 60, (1, 2, 3), "compact"),
)
# The short-lived producers write to this topic, which has the default retention.
EXPIRING = ("expiring", 4)


def retry(action: Callable[[], T]) -> T:
    """Repeats an action until it succeeds, often enough to time it."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(CommandError, ConnectionError):
            return action()
        time.sleep(0.05)
    return action()


class Clock:
    """The wall clock of all brokers."""

    def __init__(self, path: Path) -> None:
        self.path, self.hours = path, 0
        self.advance(0)

    def advance(self, hours: int) -> None:
        self.hours += hours
        self.path.with_suffix(".new").write_text(f"+{self.hours}h\n")
        self.path.with_suffix(".new").replace(self.path)

    def now_ms(self) -> int:
        return int(time.time() + self.hours * 3600) * 1000

    def launcher(self) -> tuple[str, ...]:
        libraries = [it for folder in ("lib*/*", "lib*") for it in Path("/usr").glob(f"{folder}/faketime/libfaketimeMT.so.1")]
        if not libraries:
            sys.exit("error: libfaketime is missing: run scripts/install-tools --tests")
        options = (f"TIMESTAMP_FILE={self.path}", "CACHE_DURATION=1", "DONT_FAKE_MONOTONIC=1", "FORCE_MONOTONIC_FIX=0")
        return ("env", f"LD_PRELOAD={libraries[0]}", *(f"FAKETIME_{it}" for it in options))


class Lab:
    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        self.cluster, self.clock = cluster, clock
        for it in TOPICS:
            self.connect().create_topic(it.name, it.partitions, it.brokers, {"retention.ms": "-1", "cleanup.policy": it.policy})
        self.connect().create_topic(*EXPIRING, (1, 2, 3), {})

    def connect(self, node: int = 1) -> Connection:
        return Connection(self.cluster.ports[node])

    def get(self, node: int, path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", self.cluster.ports[node] + 2, TIMEOUT_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise CommandError(f"{path} of broker {node}: {text}")
        return text

    def counter(self, file: str, name: str) -> int:
        """A number that /proc has for broker 1."""
        return int(re.findall(rf"(?m)^{name}:\s+(\d+)", Path(f"/proc/{self.cluster.pids[1]}/{file}").read_text())[0])

    def files(self, node: int) -> list[Path]:
        return [it for it in (self.cluster.directory / f"data{node}").rglob("*") if it.is_file()]

    def stored_bytes(self, node: int) -> int:
        total = 0
        for path in self.files(node):
            with suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total

    def kill(self, node: int) -> None:
        """Kills a broker, and evicts the files of broker 1 from the page cache."""
        pid = self.cluster.pids[node]
        self.cluster.kill(node)
        with suppress(ChildProcessError):
            os.waitpid(pid, 0)
        for path in self.files(1):
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def ends(self, *topics: Topic) -> list[list[int]]:
        """Waits until broker 1 leads the topics."""
        return retry(lambda: [self.connect().offsets(it.name, it.partitions) for it in topics])

    def fill(self, size: float) -> None:
        """Grows the topics together, so that they share journal segments."""

        def grow(target: float, topic: Topic) -> None:
            broker, first = self.connect(), min(self.ends(topic)[0])
            for key in range(first, round(target * topic.share / topic.partitions / topic.batch_bytes)):
                records = new_batch(topic, key) if topic.policy == "compact" else batches[topic]
                retry(partial(broker.produce, topic.name, topic.partitions, records))

        def new_batch(topic: Topic, key: int) -> bytes:
            return batch(b"%d" % key, os.urandom(topic.batch_bytes), self.clock.now_ms())

        log(f"filling to {size / GB:g} GB")
        batches = {it: new_batch(it, 0) for it in TOPICS}
        with ThreadPoolExecutor(len(TOPICS)) as pool:
            for target in [*range(0, int(size), 100 * MB), size]:
                list(pool.map(partial(grow, target), TOPICS))
        # Makes the compaction of the last records due.
        self.clock.advance(1)

    def churn(self, days: int, count: int) -> None:
        """Each step uses `count` new partitions, groups and producer ids, and waits for their expiry."""

        def commit(group: str) -> None:
            brokers[broker.coordinator(group)].commit(group, TOPICS[0].name)

        def check_expiry() -> None:
            if groups := sum(it.group_count() for it in brokers.values()):
                raise CommandError(f"{groups} groups have not expired")
            if broker.offsets(*EXPIRING, EARLIEST) != broker.offsets(*EXPIRING):
                raise CommandError("the records have not expired")

        log(f"churning for {days} days")
        brokers = {node: self.connect(node) for node in self.cluster.ports}
        broker = brokers[1]
        for _ in range(days // STEP_DAYS):
            prefix, now_ms = f"hour-{self.clock.hours}", self.clock.now_ms()
            topics = [f"{prefix}-{it}" for it in range(count // 20)]
            for topic in topics:
                broker.create_topic(topic, 20, [1], {})
            for topic in topics:
                retry(partial(broker.produce, topic, 20, batch(b"", os.urandom(2_000), now_ms)))
            for number in range(count):
                retry(partial(commit, f"{prefix}-{number}"))
                records = batch(b"", os.urandom(100), now_ms, retry(broker.new_producer_id))
                retry(partial(broker.produce, *EXPIRING, records))
            for topic in topics:
                broker.delete_topic(topic)
            self.clock.advance(24 * STEP_DAYS)
            retry(check_expiry)

    def idle_io(self) -> float:
        """Waits for packing, collection and compaction. Returns the bytes per second of the quietest window."""

        def progress() -> list[str]:
            pattern = r"(?m)^drave_(?:storage_(?:packed|gathered)_bytes_total|partition_compacted_offset).*"
            return sorted(re.findall(pattern, self.get(1, "/metrics")))

        def transferred() -> int:
            # `rchar` includes reads from the page cache, which a larger broker would make from its disk.
            return self.counter("io", "rchar") + self.counter("io", "write_bytes")

        rates: list[float] = []
        for _ in range(TIMEOUT_SECONDS // WINDOW_SECONDS):
            before, start = progress(), transferred()
            time.sleep(WINDOW_SECONDS)
            rate = (transferred() - start) / WINDOW_SECONDS
            rates = [*rates, rate] if progress() == before else []
            if len(rates) == IDLE_WINDOWS:
                return min(rates)
        raise TimeoutError("the background work of broker 1 has not ended")

    def crash_restart(self) -> float:
        """Returns the seconds until broker 1 is in sync, and serves its unreplicated partitions."""
        topics = [it for it in TOPICS if len(it.brokers) == 1]
        ends = self.ends(*topics)
        self.kill(1)
        started = time.monotonic()
        self.cluster.start(1)
        assert self.ends(*topics) == ends, "the restart has changed the end offsets"
        retry(lambda: self.get(1, "/health?in-sync"))
        return time.monotonic() - started

    def rebuild(self, size: float) -> float:
        """Returns the seconds until broker 3 is in sync on an empty disk."""
        self.ends(*TOPICS)
        self.kill(3)
        shutil.rmtree(self.cluster.directory / "data3")
        started = time.monotonic()
        self.cluster.start(3)
        retry(lambda: self.get(3, "/health?in-sync"))
        seconds = time.monotonic() - started
        replicated = size * sum(it.share for it in TOPICS if 3 in it.brokers)
        assert self.stored_bytes(3) > 0.95 * replicated, "broker 3 is in sync without its data"
        return seconds

    def measure(self, size: float) -> dict[str, float]:
        log("waiting until the broker is idle")
        figures = {
            "idle I/O, kB/s": self.idle_io() / 1000,
            "data directory, MB": self.stored_bytes(1) / MB,
            "idle memory, MB": self.counter("status", "RssAnon") * 1024 / MB,
            "open files": len(os.listdir(f"/proc/{self.cluster.pids[1]}/fd")),
            "crash restart, s": self.crash_restart(),
            "reads of the restart, MB": self.counter("io", "rchar") / MB,
            "memory after the restart, MB": self.counter("status", "RssAnon") * 1024 / MB,
            "rebuild, s": self.rebuild(size),
        }
        log("; ".join(f"{name}: {value:.1f}" for name, value in figures.items()))
        assert figures["data directory, MB"] * MB > 0.95 * size, "broker 1 lacks data"
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--small-gb", type=float, default=3, help="the first size of broker 1")
    parser.add_argument("--large-gb", type=float, default=30, help="its last size")
    parser.add_argument("--days", type=int, default=364, help="the shifted time")
    parser.add_argument("--churn", type=int, default=400, help=f"new partitions, groups and producer ids per {STEP_DAYS} days")
    parser.add_argument("--port", type=int, default=18092, help="the first of 30 ports")
    options = parser.parse_args()
    small_size, large_size = options.small_gb * GB, options.large_gb * GB
    with work_directory("sizing") as work:
        clock = Clock(work / "clock")
        try:
            with drave_cluster(work / "drave", *FLAGS, launcher=clock.launcher(), first_port=options.port) as cluster:
                lab = Lab(cluster, clock)
                lab.fill(small_size)
                # The young process must not have more in its caches than the old one.
                lab.crash_restart()
                lab.churn(WARM_UP_DAYS, options.churn)
                young = lab.measure(small_size)
                lab.churn(options.days, options.churn)
                old = lab.measure(small_size)
                lab.fill(large_size)
                large = lab.measure(large_size)
        finally:
            for data in work.glob("drave/data*"):
                shutil.rmtree(data, ignore_errors=True)
        failures = []
        for name, (factor, amount) in TOLERANCES.items():
            print(
                f"measured: {name}: {young[name]:.1f} at {options.small_gb:g} GB, "
                f"{old[name]:.1f} after {options.days} days, {large[name]:.1f} at {options.large_gb:g} GB"
            )
            if old[name] > young[name] * factor + amount:
                failures.append(f"grows with age: {name}")
            if large[name] > old[name] * large_size / small_size * factor + amount:
                failures.append(f"grows faster than the data: {name}")
        if failures:
            sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
