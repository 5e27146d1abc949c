"""Reads classes.txt, excluded.txt and failures.txt, and summarizes them for docs/COMPATIBILITY.md."""
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
HEADING = "## Apache Kafka's cluster tests\n"


class Failure(NamedTuple):
    reason: str
    passes_by_chance: bool


def lines(name: str) -> list[str]:
    return [line for line in (HERE / name).read_text().splitlines() if not line.startswith("#")]


def classes() -> dict[str, int]:
    """The number of tests by qualified class name."""
    return {name: int(count) for name, count, *_ in map(str.split, lines("classes.txt"))}


def parts() -> dict[str, list[str]]:
    """The classes that are marked "nightly", and the two halves of the others."""
    nightly = [line.split()[0] for line in lines("classes.txt") if line.endswith(" nightly")]
    gate = [name for name in classes() if name not in nightly]
    return {"1": gate[::2], "2": gate[1::2], "nightly": nightly}


def reasons_in(name: str) -> dict[str, str]:
    """The reason for each indented entry of a file."""
    found = {}
    for paragraph in "\n".join(lines(name)).strip().split("\n\n"):
        reason, *entries = paragraph.split("\n  ")
        if reason.startswith(" ") or not entries:
            raise SystemExit(f"{name}: a paragraph needs a reason and indented entries: {reason}")
        for entry in entries:
            found[entry] = reason.replace("\n", " ")
    return found


def excluded() -> set[str]:
    """The qualified names of the classes that do not run."""
    return set(reasons_in("excluded.txt"))


def failures() -> dict[str, Failure]:
    """The expected failures by test name."""
    return {
        test.removesuffix(" chance"): Failure(reason, test.endswith(" chance"))
        for test, reason in reasons_in("failures.txt").items()
    }


def section() -> str:
    total = sum(classes().values())
    return f"""{HEADING}
drave passes **{total - len(failures())} of {total}** unmodified cluster tests from {len(classes())} test classes of Apache Kafka 4.4.0.
[`make kafka-suite`](../tests/kafka-suite/README.md) runs them, and checks the
[failures and their reasons](../tests/kafka-suite/failures.txt). The same jars have {len(excluded())} more classes
with cluster tests, which are [excluded, each with a reason](../tests/kafka-suite/excluded.txt).
"""
