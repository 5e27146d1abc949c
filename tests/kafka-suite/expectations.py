"""Reads classes.txt and failures.txt, and summarizes them for docs/COMPATIBILITY.md."""
from collections import Counter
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
    return {name: int(count) for name, count in map(str.split, lines("classes.txt"))}


def failures() -> dict[str, Failure]:
    """The expected failures by test name."""
    found = {}
    for paragraph in "\n".join(lines("failures.txt")).strip().split("\n\n"):
        reason, *tests = paragraph.split("\n  ")
        if reason.startswith(" ") or not tests:
            raise SystemExit(f"failures.txt: a paragraph needs a reason and tests: {reason}")
        for test in tests:
            found[test.removesuffix(" chance")] = Failure(reason.replace("\n", " "), test.endswith(" chance"))
    return found


def section() -> str:
    total = sum(classes().values())
    reasons = Counter(failure.reason for failure in failures().values())
    rows = "".join(f"| {count} | {reason} |\n" for reason, count in reasons.most_common())
    return f"""{HEADING}
drave passes **{total - reasons.total()} of {total}** unmodified cluster tests from {len(classes())} test classes of Apache Kafka 4.4.0.
[`make kafka-suite`](../tests/kafka-suite/README.md) runs them, and checks the
[list of failures](../tests/kafka-suite/failures.txt).

| Failing tests | Reason |
| --- | --- |
{rows}"""
