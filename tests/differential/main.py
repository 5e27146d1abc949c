"""Sends the same seeded request sequences to Apache Kafka and to drave, and compares the responses.

Exits with status 1 if a difference is not listed in allowed.py.
"""

import argparse
import contextlib
import itertools
import signal
import sys
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import allowed
import brokers
import ignored_fields
from compare import Difference, Pair, Result
from model import Model
from models import MODELS

KAFKA_RACE = "Kafka responded as drave did when the sequence was replayed"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    option = parser.add_argument
    option("--models", nargs="+", choices=MODELS, default=list(MODELS))
    option("--comparisons", type=int, default=100_000, help="minimum, divided among the models")
    option("--seed", type=int, default=0, help="seed of the first sequence of each model")
    option("--once", action="store_true", help="run one sequence of each model")
    option("--shrink", action="store_true", help="remove the steps that a difference does not need")
    option("--trace", type=int, default=12, help="responses to print before a difference")
    option("--workers", type=int, default=8, help="concurrent sequences")
    option(
        "--kafka-port", type=int, help="use a running local broker with the settings of brokers.py"
    )
    return parser.parse_args()


class Run(threading.local):
    """Each worker thread gets its own instance, and so its own connections."""

    def __init__(self, options: argparse.Namespace, pool: ThreadPoolExecutor, *ports: int) -> None:
        self.options, self.pool, self.pair = options, pool, Pair(*ports)

    def sequences(self, model: type[Model]) -> list[Result]:
        """Runs whole rounds of seeds, so that the set of seeds does not depend on timing."""
        options, seeds = self.options, itertools.count(self.options.seed)
        wanted = 1 if options.once else options.comparisons / len(options.models)
        results: list[Result] = []
        while sum(it.comparisons for it in results) < wanted:
            batch = itertools.islice(seeds, 1 if options.once else options.workers)
            results += self.pool.map(
                lambda seed: self.pair.compare(model, seed, range(model.steps)), batch
            )
        return results

    def confirm(self, cases: list[Difference]) -> Difference | None:
        """The shortest case that is not a race within Kafka."""
        for case in sorted(cases, key=lambda it: len(it.steps)):
            if not self.pair.kafka_also_responds_as_drave(case):
                return self.pair.shrink(case) if self.options.shrink else case
        return None

    def test(self, name: str) -> Counter[str]:
        """Prints the differences of one model, and returns its totals."""
        results = self.sequences(MODELS[name])
        totals = Counter(comparisons=sum(it.comparisons for it in results))
        print(f"{name}: {len(results)} sequences, {totals['comparisons']} comparisons")
        differences = [it for result in results for it in result.differences]
        tolerated = Counter(filter(None, map(Difference.allowance, differences)))
        unexpected = sorted(
            itertools.filterfalse(Difference.allowance, differences), key=Difference.kind
        )
        kinds = [list(cases) for _, cases in itertools.groupby(unexpected, Difference.kind)]
        for cases, shortest in zip(kinds, self.pool.map(self.confirm, kinds), strict=True):
            if shortest is None:
                tolerated[f"{cases[0].trace[-1].label}: {KAFKA_RACE}"] += len(cases)
                continue
            totals["failures"] += 1
            print(f"  FAIL {len(cases)} x {shortest}")
            print(f"      replay: --models {name} --seed {shortest.seed} --once --shrink")
            for it in shortest.trace[-1 - self.options.trace :]:
                print(f"      {it.label} [{it.details}] -> {it.outcome}")
        for reason, count in sorted(tolerated.items()):
            print(f"  allowed {count} x {reason}")
        sys.stdout.flush()
        return totals


def main() -> None:
    options = parse_options()
    allowed.check_manual()
    ignored_fields.check_manual()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="differential-")))
        drave_port = stack.enter_context(brokers.drave(directory))
        kafka_port = options.kafka_port or stack.enter_context(brokers.kafka(directory))
        pool = stack.enter_context(ThreadPoolExecutor(options.workers))
        run = Run(options, pool, kafka_port, drave_port)
        totals = sum(map(run.test, options.models), Counter())
    print(f"{totals['comparisons']} comparisons, {totals['failures']} undocumented differences")
    sys.exit(1 if totals["failures"] else 0)


if __name__ == "__main__":
    main()
