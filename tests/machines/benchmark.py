"""Runs `drave bench durability` on the deployed cluster, as a user with only the necessary ACLs."""

import contextlib
import json
import os
import socketserver
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from deployment import BENCHMARK_PREFIX, Cluster
from lab import TIMEOUT_SECONDS, Failure, Machine, expect, say

# Emulated machines sustain only one client of each kind.
WORKLOAD = ["--rate=20", "--partitions=3", "--producers=1", "--consumers=1", "--transformers=1", "--share-consumers=1"]
STATUS = {"passed": 0, "violated": 1}
SSH, POWER = "ssh", str(Path(__file__).with_name("power.py"))
Action = Callable[[Machine], object]


@contextlib.contextmanager
def started(cluster: Cluster, name: str, driver: str, *scenarios: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the benchmark during the body, and then kills it. The report goes into the logs."""
    command: list[str | Path] = [
        cluster.binary, "bench", "durability", "--bootstrap", cluster.bootstrap, "--command-config", cluster.folder / "bench.properties",
        "--driver", driver, "--yes", *WORKLOAD, "--report", cluster.logs / name, *(f"--scenario={it}" for it in scenarios),
    ]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, env={**os.environ, "POWER_SWITCH": str(cluster.folder / "power")}) as process:
        try:
            yield process
        finally:
            process.kill()


def benchmark(cluster: Cluster, name: str, driver: str, *scenarios: str, result: str = "passed") -> list[dict[str, Any]]:
    """Requires a complete run with this result, and returns the scenarios that ran."""
    start = time.monotonic()
    with started(cluster, name, driver, *scenarios) as process:
        while process.poll() is None:
            expect(time.monotonic() - start < 3 * TIMEOUT_SECONDS, "the benchmark did not finish")
            for machine in cluster.machines:
                if machine.has_reset():
                    cut(machine)
                    machine.boot()
            time.sleep(0.2)
    expect(process.returncode == STATUS[result], f"the benchmark exited with status {process.returncode} instead of {STATUS[result]}")
    report = json.loads((cluster.logs / name / "report.json").read_text())
    expect(report["result"] == result, f"the report's result is {report['result']} instead of {result}")
    ran = [it for it in report["targets"][0]["scenarios"] if not it["skipped"]]
    if result == "passed":
        for it in ran:
            expect(not it["broken_off"] and not it["unread_replicas"], f"{it['name']} is incomplete")
            expect(it["name"] == "calm" or it["faults"], f"{it['name']} injected no fault")
            expect(all(fault["victims"] and fault["effect"] for fault in it["faults"]), f"a fault of {it['name']} has no victim or effect")
    print(f"measured: {name} {result} in {time.monotonic() - start:.0f} s", flush=True)
    return ran


def leftovers(cluster: Cluster) -> set[str]:
    """The benchmark's topics and groups."""
    return {it for kind in ("topic", "group") for it in cluster.drave(kind, "list").split() if it.startswith(BENCHMARK_PREFIX)}


def cut(machine: Machine) -> None:
    lost, unflushed = machine.cut()
    say(f"cut {machine.name} ({machine.file_system}), which lost {lost} of {unflushed} unflushed blocks")


@contextlib.contextmanager
def power_switch(cluster: Cluster, victims: int, before_cuts: Action, while_off: Action = lambda _: None) -> Iterator[None]:
    """Serves power.py, which must cut this many machines. `before_cuts` gets the first of them."""
    lock = threading.Lock()
    were_cut: list[Machine] = []

    class Request(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            verb, host = self.rfile.readline().decode().split()
            (machine,) = (it for it in cluster.machines if it.host == host)
            try:
                if verb == "reset":
                    with lock:
                        if not were_cut:
                            before_cuts(machine)
                        were_cut.append(machine)
                    cut(machine)
                elif verb == "start" and not machine.is_on():
                    while_off(machine)
                    machine.boot()
                self.wfile.write(b"done")
            except Failure as failure:
                self.wfile.write(str(failure).encode())

    with socketserver.ThreadingUnixStreamServer(str(cluster.folder / "power"), Request) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
            (cluster.folder / "power").unlink()
    expect(len(were_cut) == victims, f"the benchmark cut {len(were_cut)} machines instead of {victims}")
