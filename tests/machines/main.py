"""Deploys a secured cluster on three emulated machines, and injects faults under load.

The step `control` loses acknowledged records on purpose, so it always runs last.
"""

import argparse
import logging
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from deployment import Cluster
from faults import FAULTS, control, survive
from lab import TIMEOUT_SECONDS, Failure, lab, say
from load import Load

STEPS = {**FAULTS, "control": control}


def test(steps: list[str], folder: Path, logs: Path) -> None:
    (package,) = Path(os.environ["PACKAGES"]).glob("*.deb")
    say("== boot")
    with lab(["ext4", "xfs", "ext4"], Path(os.environ["IMAGE"]), folder, logs) as machines:
        cluster = Cluster(machines, Path(os.environ["DRAVE"]), folder, logs)
        say("== DEPLOYING.md")
        cluster.install(package)
        say("== SECURING.md")
        cluster.secure()
        cluster.admit_clients()
        cluster.admit_benchmark()
        load = Load(cluster)
        if faults := [it for it in steps if it in FAULTS]:
            for fault in faults:
                say(f"== {fault}")
                survive(fault, cluster, load)
            say(cluster.drave("cluster", "verify", f"--timeout={TIMEOUT_SECONDS}"))
            print(f"measured: none of {len(load.acknowledged)} acknowledged records lost in {', '.join(faults)}")
        if "control" in steps:
            say("== control")
            control(cluster, load)


def main() -> None:
    steps = "steps:\n" + "".join(f"  {name:15}{it.__doc__}\n" for name, it in STEPS.items())
    parser = argparse.ArgumentParser("tests/machines/run", description=__doc__, epilog=steps, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("steps", nargs="*", metavar="STEP", help="default: all")
    parser.add_argument("--logs", type=Path, metavar="FOLDER", help="default: a temporary folder, which is kept after a failure")
    arguments = parser.parse_args()
    if unknown := set(arguments.steps) - STEPS.keys():
        parser.error(f"unknown steps: {', '.join(unknown)}; choose from {', '.join(STEPS)}")
    logs = arguments.logs or Path(tempfile.mkdtemp(prefix="drave-machines-logs-"))
    logs.mkdir(parents=True, exist_ok=True)
    logging.basicConfig(filename=logs / "clients.log", filemode="w", format="%(asctime)s %(name)s %(message)s", level=logging.INFO)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    say(f"the logs are in {logs}")
    try:
        with tempfile.TemporaryDirectory(prefix="drave-machines-") as folder:
            test(arguments.steps or list(STEPS), Path(folder), logs)
    except (Failure, KeyboardInterrupt) as failure:
        print(f"FAILED: {str(failure) or 'interrupted'}\nThe logs are in {logs}.", file=sys.stderr, flush=True)
        # Other threads may still wait for a machine, and a normal exit would join them.
        os._exit(1)
    if not arguments.logs:
        shutil.rmtree(logs)
    say("passed")


if __name__ == "__main__":
    main()
