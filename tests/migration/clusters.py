"""Local Kafka and drave clusters of three brokers, for tests in Python."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
TARGET = os.environ.get("CARGO_TARGET_DIR", Path.home() / ".cache/drave/target")
DRAVE = os.environ.get("DRAVE", f"{TARGET}/release/drave")
TIMEOUT_SECONDS = 300
STARTED = time.monotonic()
T = TypeVar("T")


class CommandError(Exception):
    """A drave command exited with a nonzero status."""


def log(message: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {message}", file=sys.stderr, flush=True)


def wait_for(what: str, condition: Callable[[], T | None]) -> T:
    """Polls the condition, and returns its first true value. A failed command counts as false."""
    deadline, cause = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except CommandError as error:
            cause = error
        time.sleep(0.5)
    raise TimeoutError(f"waited {TIMEOUT_SECONDS} s for {what}") from cause


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def work_directory(name: str) -> Iterator[Path]:
    """A temporary directory that is kept after a failure."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    work = Path(tempfile.mkdtemp(prefix=f"drave-{name}-"))
    try:
        yield work
    except BaseException:
        log(f"FAILED: logs and data are in {work}")
        raise
    shutil.rmtree(work)


@contextmanager
def running(output: Path, *command: object) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program in the background until the end of the block."""
    with output.open("ab") as file:
        process = subprocess.Popen([str(it) for it in command], stdout=file, stderr=file)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Cluster:
    """Brokers by node id. drave's command line manages both kinds of cluster."""

    def __init__(self, name: str, directory: Path, ports: dict[int, int]) -> None:
        for port in filter(is_listening, ports.values()):
            sys.exit(f"error: {name} needs port {port}, which is in use")
        directory.mkdir()
        self.name, self.directory, self.ports = name, directory, ports
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports.values())
        self.commands: dict[int, list[str]] = {}
        self.pids: dict[int, int] = {}

    def start(self, node: int, *flags: str) -> None:
        with (self.directory / f"{node}.log").open("ab") as file:
            self.pids[node] = subprocess.Popen([*self.commands[node], *flags], stdout=file, stderr=file).pid

    def kill(self, node: int) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pids.pop(node), signal.SIGKILL)
        wait_for(f"{self.name} broker {node} to exit", lambda: not is_listening(self.ports[node]))

    def stop(self) -> None:
        for node in list(self.pids):
            self.kill(node)

    def command(self, *arguments: object) -> list[str]:
        return [DRAVE, *map(str, arguments), "--bootstrap", self.bootstrap, "--timeout", "120"]

    def run(self, *arguments: object, stdin: str = "") -> str:
        done = subprocess.run(
            self.command(*arguments),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_SECONDS,
            check=False,
        )
        if done.returncode:
            raise CommandError(f"{' '.join(done.args)}\n{done.stdout}{done.stderr}")
        return done.stdout

    def query(self, *arguments: object) -> Any:
        return json.loads(self.run(*arguments, "--output", "json"))

    def partitions(self, topic: str) -> list[dict[str, Any]]:
        return self.query("topic", "describe", topic)["partitions"]

    def tiers(self, topic: str) -> list[dict[str, Any]]:
        """The offsets and sizes of each partition's local and remote tier."""

        def complete() -> list[dict[str, Any]] | None:
            topics = self.query("remote", "status", "--partitions")["topics"]
            found = next((it["partitions"] for it in topics if it["name"] == topic), [])
            return None if None in found else found

        return wait_for(f"the leaders of {topic}", complete)


@contextmanager
def kafka_cluster(directory: Path) -> Iterator[Cluster]:
    kafka = Cluster("Kafka", directory, {1: 19092, 2: 29092, 3: 39092})
    try:
        try:
            subprocess.run([ROOT / "benches/kafka/cluster", "up", directory], check=True)
        finally:
            with suppress(FileNotFoundError):
                kafka.pids = dict(enumerate(map(int, (directory / "pids").read_text().split()), 1))
        for node, pid in kafka.pids.items():
            kafka.commands[node] = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        yield kafka
    finally:
        kafka.stop()


def has_started(drave: Cluster) -> bool:
    """Until its restore, a cluster is degraded by the bucket that it does not own yet."""
    command = drave.command("cluster", "health", "--output", "json")
    done = subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
    if done.returncode != 1:
        return done.returncode == 0
    return all("remote storage access" in it for it in json.loads(done.stdout)["reasons"])


@contextmanager
def drave_cluster(
    directory: Path,
    *flags: str,
    has_rest: bool = False,
    binary: str = DRAVE,
    launcher: tuple[str, ...] = (),
    first_port: int = 18092,
) -> Iterator[Cluster]:
    drave = Cluster("drave", directory, {1: first_port, 2: first_port + 10, 3: first_port + 20})
    peers = ",".join(f"{node}@127.0.0.1:{port + 1}" for node, port in drave.ports.items())
    try:
        for node, port in drave.ports.items():
            drave.commands[node] = [
                *launcher,
                binary,
                "server",
                f"--node-id={node}",
                f"--data={directory}/data{node}",
                f"--listen=127.0.0.1:{port}",
                f"--peer-listen=127.0.0.1:{port + 1}",
                f"--http-listen=127.0.0.1:{port + 2}",
                f"--peers={peers}",
                "--group-initial-rebalance-delay-ms=0",
                *([f"--rest-listen=127.0.0.1:{port + 4}"] if has_rest else []),
                *(it.replace("{node}", str(node)) for it in flags),
            ]
            drave.start(node)
        wait_for("drave to start", lambda: has_started(drave))
        yield drave
    finally:
        drave.stop()
