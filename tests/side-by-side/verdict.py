"""Counts records, and decides whether an outcome on drave is worse than on Kafka."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from itertools import product
from typing import Any

# By the name of the outcome. A missing outcome is 0, and lower is better, except for `records`.
Outcomes = dict[str, float]
# By the name of the program.
Results = dict[str, Outcomes]
# The tables of differences.toml.
Rules = dict[str, list[dict[str, Any]]]

TIME_FACTOR = 3
# Shorter times depend on the machine's load and on the clients' backoffs.
SHORTEST_SECONDS = 2
# Counts depend on timing, unless they are 0. Those that follow from assignments vary less.
COUNT_FACTOR = 2
FACTORS = {"spread": 1, "moved": 1.25, "restored_percent": 1.5, "stuck": 0}


@dataclass
class Difference:
    subject: str
    text: str
    # Why the difference is accepted, or empty.
    reason: str = ""


def tally(expected: set[str], received: Iterable[tuple[int, str]]) -> Outcomes:
    """Takes partitions and keys. A record is reordered if it first arrives after a later one of its producer."""
    seen: set[str] = set()
    highest: dict[tuple[int, str], int] = {}
    repeated = reordered = 0
    for partition, key in received:
        producer, sequence = key.split(":")
        if key in seen:
            repeated += 1
        elif int(sequence) < highest.get((partition, producer), 0):
            reordered += 1
        else:
            highest[partition, producer] = int(sequence)
        seen.add(key)
    return {"records": len(seen), "lost": len(expected - seen), "repeated": repeated, "reordered": reordered}


def limit(program: str, outcome: str, kafka: float) -> float:
    # Kafka may lose records with acks=1, but drave must not.
    if outcome == "lost" and not program.endswith(".produce.0"):
        return 0
    if outcome.endswith("_seconds"):
        return TIME_FACTOR * max(kafka, SHORTEST_SECONDS)
    return FACTORS.get(outcome, COUNT_FACTOR) * kafka


def matching(rules: Rules, kind: str, subject: str) -> list[dict[str, Any]]:
    def applies(rule: dict[str, Any]) -> bool:
        return any(fnmatchcase(subject, " ".join(it)) for it in product(rule["days"], rule["programs"], rule["outcomes"]))

    return list(filter(applies, rules.get(kind, [])))


def counterpart(program: str) -> str:
    """Kafka has no HTTP listener. A proxy in front of Kafka would use the Java producer."""
    topic, is_http, _ = program.partition(".http.")
    return f"{topic}.java.produce.default" if is_http else program


def compare(day: str, drave: Results, kafka_runs: list[Results], rules: Rules) -> Iterator[Difference]:
    """Yields the outcomes that exceed the limit for Kafka's worst run."""
    for program in sorted(set(drave).union(*kafka_runs)):
        ours, theirs = drave.get(program, {}), [it.get(counterpart(program), {}) for it in kafka_runs]
        if not ours.get("records"):
            yield Difference(f"{day} {program}", "did no work on drave")
        elif not theirs or not all(it.get("records") for it in theirs):
            yield Difference(f"{day} {program}", "has no result on Kafka: measure the day with --kafka")
        else:
            for outcome in sorted(ours.keys() - {"records"}):
                subject, worst = f"{day} {program} {outcome}", max(it.get(outcome, 0) for it in theirs)
                highest = max([limit(program, outcome, worst), *(it["up_to"] for it in matching(rules, "chance", subject))])
                if ours[outcome] > highest:
                    reason = " ".join(it["reason"] for it in matching(rules, "known", subject))
                    yield Difference(subject, f"drave {ours[outcome]:g}, Kafka {worst:g}, limit {highest:g}", reason)
