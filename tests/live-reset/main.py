"""Checks that the share groups of all clients continue at the target of a reset.

All groups read one topic, and have the same coordinator, so each kill affects all of them. A
driver takes BOOTSTRAP GROUP, runs two members of the group, and prints "GROUP PARTITION OFFSET" for
each record. It then processes the record until the Unix time in its value.
"""

import os
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from clusters import (
    Cluster,
    drave_cluster,
    has_started,
    log,
    wait_for,
    work_directory,
)
from confluent_kafka import Producer

HERE = Path(__file__).parent
CLIENTS, BUILT = os.environ["CLIENTS"], os.environ["BUILT"]
TOPIC, PARTITIONS, BACKLOG = "orders", 2, 200
READ_SECONDS = 240
# A slow batch delays the drain, but ends before its locks expire.
BATCH_SECONDS, COMMIT_SECONDS = 18, 6
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp"]
DRIVERS = {
    "java": [*JAVA, f"{BUILT}:{CLIENTS}/java/libs/*", "Members"],
    "librdkafka": [sys.executable, "-B", f"{HERE}/members.py"],
    "franz-go": [f"{BUILT}/members"],
}


class Checker:
    """The operator of all groups. A group that fails is left out of the later rounds."""

    def __init__(self, drave: Cluster, groups: list[str]) -> None:
        self.drave, self.groups = drave, groups
        self.failures: list[str] = []
        self.pool = ThreadPoolExecutor(len(groups))
        self.read: dict[tuple[str, int], list[int]] = defaultdict(list)
        self.end = 0
        self.target = BACKLOG - 10
        self.busy_until = 0
        self.producing = threading.Lock()
        self.producer = Producer(
            {"bootstrap.servers": drave.bootstrap, "enable.idempotence": True, "log_level": 0}
        )

    def send(self, *partitions: int) -> None:
        for partition in partitions:
            self.producer.produce(TOPIC, str(self.busy_until), partition=partition)
        self.producer.flush()

    def produce(self) -> None:
        while True:
            with self.producing:
                self.send(*range(PARTITIONS))
                self.end += 1
            time.sleep(0 if self.end < BACKLOG else 0.5)

    def begin_slow_batch(self) -> None:
        """Returns when the members have had two seconds to receive a slow record."""
        self.busy_until, end = int(time.time()) + BATCH_SECONDS, self.end
        wait_for("slow records", lambda: self.end > end + 4)

    def end_slow_batch(self) -> None:
        time.sleep(max(0, self.busy_until + COMMIT_SECONDS - time.time()))

    def collect(self, driver: subprocess.Popen[str]) -> None:
        for line in driver.stdout or []:
            group, partition, offset = line.split()
            self.read[group, int(partition)].append(int(offset))

    def fail(self, group: str, why: object) -> None:
        if group in self.groups:
            self.groups = [it for it in self.groups if it != group]
            self.failures.append(group)
            log(f"FAILED {group}: {why}")

    def begin(self, verb: str, *flags: object) -> dict[str, Future[str]]:
        """Starts a `drave group` command for each group."""
        return {it: self.pool.submit(self.drave.run, "group", verb, it, *flags) for it in self.groups}

    def finish(self, started: dict[str, Future[str]]) -> None:
        for group, command in started.items():
            if error := command.exception():
                self.fail(group, error)

    def kill_coordinator(self, delay: float = 0) -> None:
        """Kills the coordinator, `delay` seconds after it has listed its groups."""
        node = wait_for("the groups", lambda: self.drave.query("group", "list"))[0]["coordinator"]
        time.sleep(delay)
        self.drave.kill(node)
        time.sleep(2)
        self.drave.start(node)
        wait_for("a healthy cluster", lambda: has_started(self.drave))

    def expect_start(self) -> None:
        deadline = time.monotonic() + READ_SECONDS
        for group in self.groups:
            while not all(self.read[group, it] for it in range(PARTITIONS)):
                if time.monotonic() > deadline:
                    self.fail(group, "read nothing before the first pause")
                    break
                time.sleep(0.1)

    def expect(self, target: int, below: int = sys.maxsize) -> None:
        """Checks that all records from the target on arrive, and that the target comes first.

        Offsets from `below` on can have been read before the pause.
        """
        wanted, deadline = set(range(target, self.end + 1)), time.monotonic() + READ_SECONDS
        for group in self.groups:
            for partition in range(PARTITIONS):
                read = self.read[group, partition]
                while not wanted <= set(read) and time.monotonic() < deadline:
                    time.sleep(0.1)
                offsets = [it for it in read if it < below]
                # The members of a share group process one partition concurrently.
                first = sorted(offsets)[:1]
                missing = len(wanted - set(read))
                if first != [target] or min(offsets) < target or missing:
                    self.fail(group, f"expected {target}, read {read[:5]}, missed {missing}")

    def committed(self, group: str) -> dict[int, int]:
        rows = self.drave.query("group", "describe", group)["offsets"]
        return {it["partition"]: it["committed"] for it in rows if it["committed"] is not None}

    def skip(self) -> None:
        """Checks that the acknowledgement of a slow batch does not undo a forward reset."""
        self.begin_slow_batch()
        with self.producing:
            self.finish(self.begin("reset-offsets", "--to-latest", "--live"))
            self.end_slow_batch()
            for group in self.groups:
                offsets = self.committed(group)
                if any(offsets.get(it) != self.end for it in range(PARTITIONS)):
                    self.fail(group, f"was reset to {self.end}, and has committed {offsets}")

    def stepwise(self, kills: bool) -> None:
        self.begin_slow_batch()
        pauses = self.begin("pause")
        if kills:
            wait_for("a pause", lambda: "(paused)" in self.drave.run("group", "list"))
            self.kill_coordinator()
            self.kill_coordinator()
        self.finish(pauses)
        self.end_slow_batch()
        self.read.clear()
        if kills:
            self.kill_coordinator()
        drained_at = self.end
        wait_for("more records", lambda: self.end > drained_at + 3)
        # The round without a kill skips records, and the other rounds repeat records.
        self.target -= 10
        target = self.target if kills else drained_at + 3
        self.finish(self.begin("reset-offsets", "--to-offset", target))
        if kills:
            self.kill_coordinator()
        for (group, _), read in list(self.read.items()):
            self.fail(group, f"read {read[:5]} while it was drained")
        self.finish(self.begin("resume"))
        if kills:
            self.kill_coordinator()
        self.expect(target)

    def live(self, kill_delay: int | None) -> None:
        before, self.target = self.target, self.target - 10
        self.read.clear()
        resets = self.begin("reset-offsets", "--to-offset", self.target, "--live")
        if kill_delay is not None:
            self.kill_coordinator(kill_delay)
        self.finish(resets)
        self.expect(self.target, before)


def main() -> None:
    groups = sys.argv[1:] or list(DRIVERS)
    with ExitStack() as stack:
        work = stack.enter_context(work_directory("live-reset"))
        drave = stack.enter_context(drave_cluster(work / "drave", "--coordinator-groups=1"))
        drave.run("topic", "create", TOPIC, "--partitions", PARTITIONS)
        checker = Checker(drave, groups)
        threading.Thread(target=checker.produce, daemon=True).start()
        wait_for("the backlog", lambda: checker.end >= BACKLOG)
        for group in groups:
            errors = stack.enter_context((work / f"{group}.log").open("w"))
            command = [*DRIVERS[group], drave.bootstrap, group]
            driver = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
            stack.callback(driver.kill)
            threading.Thread(target=checker.collect, args=[driver], daemon=True).start()
        checker.expect_start()
        log("reset --live --to-latest during a slow batch")
        checker.skip()
        for kills in [False, True]:
            log("pause, reset and resume" + (", with a kill at each step" if kills else ""))
            checker.stepwise(kills)
        for delay in [None, 3]:
            log("reset --live" + (f", with a kill after {delay} s" if delay else ""))
            checker.live(delay)
        log(f"{len(checker.groups)} of {len(groups)} groups continued at every target")
        if checker.failures:
            sys.exit(f"failed: {' '.join(checker.failures)}")


if __name__ == "__main__":
    main()
