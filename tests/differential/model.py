"""The interface between the models and the comparison."""

from collections.abc import Callable, Iterator
from random import Random
from typing import NamedTuple, TypeVar

from brokers import Broker

T = TypeVar("T")


class Observation(NamedTuple):
    """One comparison. The outcome must not contain names or ids that differ between brokers."""

    # The request and the situation. Differences are grouped and allowed by label.
    label: str
    outcome: object
    # Arguments that help to read a trace.
    details: object = ""
    # Whether the sequence can continue after a difference.
    read_only: bool = False


Observations = Iterator[Observation]
Operations = dict[Callable[[], Observations], float]


class Model:
    """Generates one request sequence for one broker.

    Requests may depend only on `rng` and on the broker's earlier responses. Each step has its own
    `rng`, and must be valid in any state, so that a sequence can be shrunk by removing steps.
    """

    steps = 60

    def __init__(self, broker: Broker, rng: Random) -> None:
        self.broker, self.rng = broker, rng
        self.set_up()

    def set_up(self) -> None:
        """Creates the state of the sequence."""

    def tear_down(self) -> None:
        """Removes state that would affect or slow down later sequences."""

    def operations(self) -> Operations:
        """The possible steps, with their weights."""
        raise NotImplementedError

    def step(self) -> Observations:
        return self.pick(self.operations())()

    def pick(self, weights: dict[T, float]) -> T:
        return self.rng.choices(list(weights), list(weights.values()))[0]

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability
