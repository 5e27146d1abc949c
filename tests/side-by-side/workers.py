"""Runs the drivers, and collects what their workers report.

A worker is one producer or group member. A driver is a process with the arguments CLIENT and
BOOTSTRAP that runs the workers of one client library. It reads commands from standard input:

    start WORKER ROLE TOPIC GROUP OPTION   OPTION is `default`, or a value of the role's setting
    send WORKER SIZE TOTAL                 produce until TOTAL records are sent
    stop WORKER                            close the client

The key of a record is WORKER:SEQUENCE. The driver prints lines of `WORKER EVENT`:

    acked SEQUENCE, failed SEQUENCE TEXT   the result of a send
    read PARTITION KEY                     a record has reached the application
    assigned, revoked, owns PARTITION...   a change of the assignment, or the whole new assignment
    restored COUNT                         changelog records that an active task had to read
    error TEXT                             any other error that has reached the application
    stopped
"""

import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

# No process may outlive the suite, even if the suite crashes.
EXIT_WITH_PARENT = ("setpriv", "--pdeathsig=KILL")
SOURCES = Path(__file__).with_name("drivers")
PYTHON = [sys.executable, f"{SOURCES}/driver.py"]
GO = [f"{os.environ['BUILT']}/driver"]
DRIVERS = {
    "java": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "Driver"],
    "librdkafka": PYTHON,
    "franz-go": GO,
    "sarama": GO,
    "kafka-go": GO,
    "kafkajs": ["node", f"{SOURCES}/driver.cjs"],
    "aiokafka": PYTHON,
    "http": PYTHON,
}


class Worker:
    """The driver's thread updates the fields, so other threads iterate only over the lists."""

    def __init__(self, driver: "Driver", name: str, *arguments: str) -> None:
        self.driver, self.name = driver, name
        self.acked: list[tuple[float, int]] = []
        self.reads: list[tuple[float, int, str]] = []
        self.errors: list[str] = []
        self.partitions: frozenset[str] = frozenset()
        self.requested = self.failed = self.rebalances = self.restored = 0
        self.changed_at = time.monotonic()
        self.has_stopped = False
        driver.workers[name] = self
        driver.command("start", name, *arguments)

    def send(self, count: int, size: int) -> None:
        self.requested += count
        self.driver.command("send", self.name, size, self.requested)

    def unanswered(self) -> int:
        return self.requested - len(self.acked) - self.failed

    def handle(self, event: str, *words: str) -> None:
        now = time.monotonic()
        match event:
            case "acked":
                self.acked.append((now, int(words[0])))
            case "failed":
                self.errors.append(" ".join(words[1:]))
                self.failed += 1
            case "read":
                self.reads.append((now, int(words[0]), words[1]))
            case "assigned" | "owns":
                self.partitions = frozenset(words) if event == "owns" else self.partitions.union(words)
                self.rebalances, self.changed_at = self.rebalances + 1, now
            case "revoked":
                self.partitions = self.partitions.difference(words)
            case "restored":
                self.restored += int(words[0])
            case "stopped":
                self.has_stopped = True
            case _:
                self.errors.append(" ".join(words))


class Driver:
    def __init__(self, client: str, bootstrap: str, log: Path, cleanup: ExitStack) -> None:
        self.workers: dict[str, Worker] = {}
        self.log = cleanup.enter_context(log.open("a", buffering=1))
        command, pipe = [*EXIT_WITH_PARENT, *DRIVERS[client], client, bootstrap], subprocess.PIPE
        self.process = subprocess.Popen(command, cwd=log.parent, stdin=pipe, stdout=pipe, stderr=self.log, text=True)
        cleanup.enter_context(self.process)
        reader = threading.Thread(target=self.read_events)
        reader.start()
        cleanup.callback(reader.join)
        cleanup.callback(self.process.kill)

    def command(self, *words: object) -> None:
        assert self.process.stdin and self.process.poll() is None, f"a driver has exited: see {self.log.name}"
        os.write(self.process.stdin.fileno(), f"{' '.join(map(str, words))}\n".encode())

    def read_events(self) -> None:
        for line in self.process.stdout or ():
            if line.endswith("\n"):
                name, event, *words = line.split()
                self.workers[name].handle(event, *words)
                if event not in ("acked", "read"):
                    self.log.write(f"{time.strftime('%T', time.gmtime())} {line}")
