"""Resource usage and Markdown tables, for benches/mirror and benches/remote."""

import os
from pathlib import Path

from clusters import Cluster


def cpu_seconds(*pids: int) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(it[11]) + int(it[12]) for it in stats) / os.sysconf("SC_CLK_TCK")


def peak_memory(cluster: Cluster) -> str:
    statuses = (Path(f"/proc/{pid}/status").read_text() for pid in cluster.pids.values())
    return ", ".join(str(int(it.split("VmHWM:")[1].split()[0]) >> 10) for it in statuses) + " MiB"


def print_row(*cells: str) -> None:
    print("| " + " | ".join(cells) + " |", flush=True)


def print_header(*cells: str) -> None:
    print()
    print_row(*cells)
    print_row(*["---"] * len(cells))
