"""Runs one sequence against both brokers in lockstep, and shrinks sequences that differ."""

import contextlib
import itertools
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from random import Random

import allowed
from brokers import Broker
from model import Model, Observation
from wire import Error

END = (-1, Observation("end of the sequence", None))


@dataclass
class Difference:
    model: type[Model]
    seed: int
    # The steps up to the difference, and Kafka's responses to them.
    steps: list[int]
    trace: list[Observation]
    drave: object

    def __str__(self) -> str:
        return f"{self.trace[-1].label}: Kafka {self.trace[-1].outcome}, drave {self.drave}"

    def allowance(self) -> str | None:
        kafka = self.trace[-1]
        return allowed.find(
            f"{self.model.__name__}: {kafka.label}", str(kafka.outcome), str(self.drave)
        )

    def kind(self) -> tuple[str, ...]:
        """Differences of one kind are reported together."""
        errors = (it for it in (self.trace[-1].outcome, self.drave) if isinstance(it, Error))
        return self.model.__name__, self.trace[-1].label, self.allowance() or "", *errors

    def is_between_errors(self) -> bool:
        return all(
            isinstance(it, Error) and it != "NONE" for it in (self.trace[-1].outcome, self.drave)
        )


@dataclass
class Result:
    comparisons: int = 0
    differences: list[Difference] = field(default_factory=list)


def observe(
    model: type[Model], broker: Broker, seed: int, steps: Sequence[int]
) -> Generator[tuple[int, Observation], None, None]:
    sequence = model(broker, Random(seed))
    try:
        for step in steps:
            sequence.rng = Random(f"{seed}/{step}")
            yield from ((step, it) for it in sequence.step())
    except Exception as failure:
        name = "Kafka" if broker.is_kafka else "drave"
        failure.add_note(f"{model.__name__} with seed {seed}, in step {step} against {name}")
        raise
    finally:
        sequence.tear_down()


class Pair:
    """One worker's connections to both brokers."""

    def __init__(self, kafka_port: int, drave_port: int) -> None:
        self.kafka, self.drave = Broker(kafka_port, True), Broker(drave_port, False)

    def compare(self, model: type[Model], seed: int, steps: Sequence[int]) -> Result:
        """Stops at the first difference after which the states of the brokers may differ."""
        result, trace = Result(), []
        with (
            contextlib.closing(observe(model, self.kafka, seed, steps)) as kafka,
            contextlib.closing(observe(model, self.drave, seed, steps)) as drave,
        ):
            for (step, expected), (_, actual) in itertools.zip_longest(kafka, drave, fillvalue=END):
                result.comparisons += 1
                trace.append(expected)
                if expected.outcome == actual.outcome:
                    continue
                taken = [it for it in steps if it <= step]
                difference = Difference(model, seed, taken, trace.copy(), actual.outcome)
                result.differences.append(difference)
                if not (expected.read_only or difference.is_between_errors()):
                    break
        return result

    def kafka_also_responds_as_drave(self, difference: Difference) -> bool:
        """Detects a race within Kafka. drave gets no second attempt."""
        expected = [it.outcome for it in difference.trace[:-1]] + [difference.drave]
        replay = observe(difference.model, self.kafka, difference.seed, difference.steps)
        return [it.outcome for _, it in replay][: len(expected)] == expected

    def shrink(self, difference: Difference) -> Difference:
        """Removes ever smaller runs of steps, as long as the same kind of difference remains."""
        size = len(difference.steps) - 1
        while size:
            for start in reversed(range(0, len(difference.steps) - 1, size)):
                *before, last = difference.steps
                steps = [*before[:start], *before[start + size :], last]
                found = self.compare(difference.model, difference.seed, steps).differences
                difference = next(
                    (it for it in found if it.kind() == difference.kind()), difference
                )
            size = min(size // 2, len(difference.steps) - 1)
        return difference
