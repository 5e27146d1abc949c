"""Runs ordinary days on drave, and compares the applications' outcomes with those stored for Kafka."""

import argparse
import json
import shutil
import sys
import tomllib
import traceback
from contextlib import ExitStack
from pathlib import Path

from brokers import Brokers, Drave, Kafka
from clusters import CommandError, log, work_directory
from confluent_kafka import KafkaException
from days import DAYS
from programs import Day
from verdict import Results, compare

HERE = Path(__file__).parent


def measure(name: str, kind: type[Brokers], directory: Path) -> Results:
    log(f"{name} on {kind.__name__}")
    script, site = DAYS[name]
    try:
        with ExitStack() as cleanup:
            day = Day(kind(directory, site, cleanup), directory, cleanup)
            script(day)
            return day.results()
    finally:
        for data in directory.glob("data?"):
            shutil.rmtree(data)


def store(file: Path, runs: list[Results]) -> None:
    """Writes JSON with a line for each program."""
    texts = (",\n".join(f'  "{name}": {json.dumps(it)}' for name, it in sorted(run.items())) for run in runs)
    file.write_text("[{\n" + "\n}, {\n".join(texts) + "\n}]\n")


def check(name: str, work: Path, report: Path) -> bool:
    results, stored = measure(name, Drave, work / name), HERE / "kafka" / f"{name}.json"
    store(report / stored.name, [results])
    kafka_runs = json.loads(stored.read_text()) if stored.exists() else []
    differences = list(compare(name, results, kafka_runs, tomllib.loads((HERE / "differences.toml").read_text())))
    for it in differences:
        print(f"known: {it.subject}: {it.text}. {it.reason}" if it.reason else f"WORSE: {it.subject}: {it.text}")
    worse = sum(not it.reason for it in differences)
    print(f"measured: {name}: {len(results)} programs, {worse} worse outcomes, {len(differences) - worse} known", flush=True)
    return not worse


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/side-by-side/run", description=__doc__, allow_abbrev=False)
    parser.add_argument("days", nargs="*", metavar="DAY", default=list(DAYS), help=f"{', '.join(DAYS)} [default: all]")
    parser.add_argument("--kafka", type=int, metavar="RUNS", help="measure Kafka instead, and replace its stored results")
    parser.add_argument("--report", type=Path, metavar="DIR", help="write all of drave's outcomes into this directory")
    arguments = parser.parse_args()
    if unknown := set(arguments.days) - set(DAYS):
        parser.error(f"unknown day {min(unknown)}: choose from {', '.join(DAYS)}")
    if arguments.kafka is not None and arguments.kafka < 1:
        parser.error("--kafka needs at least 1 run")
    with work_directory("side-by-side") as work:
        report, failed = arguments.report or work, []
        report.mkdir(parents=True, exist_ok=True)
        for name in arguments.days:
            try:
                if arguments.kafka:
                    runs = [measure(name, Kafka, work / f"{name}-{it}") for it in range(arguments.kafka)]
                    store(HERE / "kafka" / f"{name}.json", runs)
                elif not check(name, work, report):
                    failed.append(name)
            except (AssertionError, CommandError, KafkaException, OSError):
                traceback.print_exc()
                failed.append(name)
        if failed:
            sys.exit(f"failed days: {' '.join(failed)}")
        log("done")


main()
