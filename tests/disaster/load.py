"""Producers in a process that dies with the cluster, so that no retry reaches the restored one."""

import multiprocessing
import time
from ast import literal_eval
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from clients import Position, Writer
from clusters import TIMEOUT_SECONDS, Cluster
from migrate import STREAMS_INPUT

TIERED = ["tiered", STREAMS_INPUT]
LOCAL = ["local", "local-transactional"]
COMPACTED = "compacted"
# Has committed records after a transaction that never ends.
BLOCKED = "blocked"
UNCOMMITTED = b"uncommitted"


class Acknowledged(NamedTuple):
    """A committed record. `time` is from time.monotonic()."""

    time: float
    key: bytes | None
    value: bytes | None


def new_writers(cluster: Cluster) -> list[Writer]:
    return [
        Writer(cluster, "none", [TIERED[0], LOCAL[0], COMPACTED, BLOCKED], transactional=False),
        Writer(cluster, "lz4", [TIERED[1], LOCAL[1]], transactional=True),
    ]


def produce(cluster: Cluster) -> None:
    blocker = Writer(cluster, "gzip", [], transactional=True).producer
    blocker.init_transactions(TIMEOUT_SECONDS)
    blocker.begin_transaction()
    blocker.produce(BLOCKED, UNCOMMITTED, partition=0)
    assert blocker.flush(TIMEOUT_SECONDS) == 0
    writers = new_writers(cluster)
    with (cluster.directory / "acknowledged").open("a") as file:
        while True:
            for writer in writers:
                writer.write()
                now = time.monotonic()
                records = {tuple(at): (now, *it) for at, it in writer.committed.items()}
                print(records, file=file, flush=True)
                writer.committed.clear()
            time.sleep(0.1)


@contextmanager
def producing(cluster: Cluster) -> Iterator[None]:
    (cluster.directory / "acknowledged").touch()
    process = multiprocessing.get_context("spawn").Process(target=produce, args=[cluster])
    process.start()
    try:
        yield
        assert process.is_alive(), "the producers have failed"
    finally:
        process.kill()
        process.join()


def acknowledged(cluster: Cluster) -> dict[Position, Acknowledged]:
    *lines, _incomplete = (cluster.directory / "acknowledged").read_text().split("\n")
    records = (record for line in lines for record in literal_eval(line).items())
    return {Position(*at): Acknowledged(*it) for at, it in records}
