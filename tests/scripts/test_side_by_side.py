"""Checks the counts and the verdicts of tests/side-by-side, with its real exceptions."""

import json
import sys
import tomllib
import unittest
from pathlib import Path

SUITE = Path(__file__).resolve().parents[1] / "side-by-side"
sys.path.append(str(SUITE))
from verdict import Outcomes, compare, tally

RULES = tomllib.loads((SUITE / "differences.toml").read_text())


def passes(drave: Outcomes, *kafka: Outcomes, day: str = "flood", program: str = "t.java.produce.default") -> bool:
    ours, *theirs = ({program: {"records": 100, **it}} for it in (drave, *kafka))
    return all(it.reason for it in compare(day, ours, theirs, RULES))


class Verdicts(unittest.TestCase):
    def test_order_is_counted_for_each_producer_and_partition(self) -> None:
        received = [(0, "a:2"), (1, "a:0"), (0, "b:0"), (0, "a:1"), (0, "a:1")]
        self.assertEqual(tally({"a:0", "a:3"}, received), {"records": 4, "lost": 1, "repeated": 1, "reordered": 1})

    def test_a_count_that_is_zero_on_kafka_must_be_zero(self) -> None:
        for outcome in ("lost", "repeated", "reordered", "errors", "rebalances", "moved", "spread"):
            self.assertFalse(passes({outcome: 1}, {}, day="rolling-restart"), outcome)

    def test_the_limit_follows_from_the_worst_run_of_kafka(self) -> None:
        for outcome, kafka, limit in (("lost", 5, 0), ("errors", 5, 10), ("spread", 1, 1), ("start_seconds", 5, 15), ("delay_seconds", 0.1, 6)):
            self.assertTrue(passes({outcome: limit}, {}, {outcome: kafka}), outcome)
            self.assertFalse(passes({outcome: limit + 1}, {}, {outcome: kafka}), outcome)

    def test_a_program_that_is_idle_stuck_or_missing_fails(self) -> None:
        self.assertFalse(passes({"records": 0}, {}))
        self.assertFalse(passes({}, {"records": 0}))
        self.assertFalse(passes({}))
        self.assertFalse(passes({"stuck": 1}, {"stuck": 1}))
        self.assertTrue(list(compare("flood", {}, [{"program": {"records": 1}}], RULES)))

    def test_chance_is_bounded_and_applies_only_to_its_days(self) -> None:
        for day, lost, expected in (("rolling-restart", 1, True), ("rolling-restart", 50, False), ("flood", 1, False)):
            self.assertEqual(passes({"lost": lost}, {}, day=day, program="t.java.produce.0"), expected)

    def test_a_known_difference_excuses_only_its_outcome(self) -> None:
        rules = {"known": [{"reason": "why", "days": ["*"], "programs": ["p"], "outcomes": ["moved"]}]}
        found = compare("day", {"p": {"records": 1, "lost": 1, "moved": 1}}, [{"p": {"records": 1}}], rules)
        self.assertEqual({it.subject: it.reason for it in found}, {"day p lost": "", "day p moved": "why"})

    def test_http_producers_must_match_the_java_producer_on_kafka(self) -> None:
        for day, program in (("rolling-restart", "out.http.produce.default"), ("flood", "all.http.produce.retry")):
            runs = json.loads((SUITE / "kafka" / f"{day}.json").read_text())
            for outcome in ("lost", "repeated", "reordered", "errors"):
                found = compare(day, runs[0] | {program: {"records": 1, outcome: 1}}, runs, RULES)
                self.assertEqual([it.subject for it in found if program in it.subject and not it.reason], [f"{day} {program} {outcome}"])

    def test_no_stored_run_of_kafka_has_an_idle_or_stuck_program(self) -> None:
        for file in (SUITE / "kafka").iterdir():
            for run in json.loads(file.read_text()):
                self.assertTrue(all(it.get("records") and not it.get("stuck") for it in run.values()), file)
