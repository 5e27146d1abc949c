"""Tests job queues with real clients under faults, and measures their costs."""

import argparse
from collections.abc import Callable
from functools import partial
from pathlib import Path

import costs
import faults
from clusters import log, work_directory
from jobs import CLIENTS

STEPS: dict[str, Callable[[Path], None]] = {
    **{client: partial(faults.run, workers={client: 4}, partitions=1) for client in CLIENTS},
    "mixed": partial(faults.run, workers=dict.fromkeys(CLIENTS, 1), partitions=12, empty=3),
    "slow": faults.slow,
    "instant": costs.instant,
    "parallel": costs.parallel,
    "hot-key": costs.hot_key,
    "idle": costs.idle,
    "waiting": costs.waiting,
    "due": costs.due,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/queues/run", description=__doc__, allow_abbrev=False)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"{', '.join(STEPS)} [default: all]")
    parser.add_argument("--baseline", metavar="BINARY", help="instead, compare the CPU time of a share group without the configs")
    arguments = parser.parse_args()
    if unknown := set(arguments.steps) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}: choose from {', '.join(STEPS)}")
    with work_directory("queues") as work:
        if arguments.baseline:
            costs.plain(work / "plain", arguments.baseline)
            return
        for name in arguments.steps or STEPS:
            log(name)
            STEPS[name](work / name)


main()
