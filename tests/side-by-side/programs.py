"""The applications of a day, and how their outcomes are counted."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TypeVar

from brokers import Brokers
from clusters import log
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec
from verdict import Outcomes, Results, tally
from workers import Driver, Worker

# A program that needs longer for a step is stuck.
PATIENCE_SECONDS = 90
# Of each producer. At 10, Kafka and the clients saturate two cores, and Kafka is too easy to match.
RECORDS_PER_SECOND = 3
P = TypeVar("P", bound="Program")


class Topic:
    """A new topic. Its own consumer finds out which records the cluster has stored."""

    def __init__(
        self, day: "Day", name: str, partitions: int, replicas: list[int] | None = None, config: dict[str, str] | None = None
    ) -> None:
        self.day, self.name, self.partitions = day, name, partitions
        self.records: list[tuple[int, str]] = []
        self.keys: set[str] = set()
        self.next_offsets = [0] * partitions
        day.brokers.create(name, partitions, replicas, config or {})

    def log_start(self) -> int:
        """Of the first partition."""
        first = TopicPartition(self.name, 0)
        return int(self.day.brokers.admin.list_offsets({first: OffsetSpec.earliest()})[first].result().offset)

    def read_to_end(self) -> bool:
        """Returns whether there were new committed records."""
        config = {"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.queue.backoff.ms": 10}
        before, unread = len(self.records), set(range(self.partitions))
        deadline = time.monotonic() + PATIENCE_SECONDS
        with closing(Consumer(self.day.brokers.client_config() | config)) as consumer:
            consumer.assign([TopicPartition(self.name, *it) for it in enumerate(self.next_offsets)])
            while unread:
                assert time.monotonic() < deadline, f"cannot read partitions {unread} of {self.name}"
                for it in consumer.consume(1000, 0.05):
                    if not it.error():
                        self.records.append((it.partition(), it.key().decode()))
                        self.next_offsets[it.partition()] = it.offset() + 1
                    elif it.error().code() == KafkaError._PARTITION_EOF:
                        unread.discard(it.partition())
                    else:
                        raise KafkaException(it.error())
        self.keys = {key for _, key in self.records}
        return len(self.records) > before


class Program:
    """Workers of one client and role. Programs with the same client and `process` share a driver."""

    role: str

    def __init__(self, topic: Topic, client: str, option: str = "default", workers: int = 1, process: str = "") -> None:
        self.day, self.topic, self.client, self.option = topic.day, topic, client, option
        self.name = f"{topic.name}.{client}.{self.role}.{option}"
        self.driver = self.day.driver(client, process)
        self.workers: list[Worker] = []
        self.active: list[Worker] = []
        self.is_stuck = False
        self.prepare()
        self.started_at = time.monotonic()
        self.add(workers)
        self.day.programs.append(self)

    def prepare(self) -> None:
        """Runs before the first worker starts."""

    def add(self, count: int, process: str = "") -> None:
        driver = self.day.driver(self.client, process) if process else self.driver
        for _ in range(count):
            name = f"{self.name}.{len(self.workers):02}"
            self.workers.append(Worker(driver, name, self.role, self.topic.name, self.name, self.option))
            self.active.append(self.workers[-1])

    def remove_oldest(self) -> None:
        self.driver.command("stop", self.active.pop(0).name)

    def errors(self) -> list[str]:
        return [error for it in self.workers for error in it.errors]

    def outcomes(self) -> Outcomes:
        return {"errors": len(self.errors()), "stuck": int(self.is_stuck or any(it.has_stopped for it in self.active))}


class Producers(Program):
    """The option is `acks`."""

    role = "produce"
    # Multiplies the rate of the steady load.
    speed = 1

    def send(self, count: int, size: int = 100) -> None:
        for it in self.active:
            it.send(count, size)

    @contextmanager
    def bulk_load(self, mb_s: int) -> Iterator[None]:
        """Each worker sends at this rate, but pauses while 2 MB are unacknowledged."""
        is_over = threading.Event()

        def send() -> None:
            while not is_over.wait(0.05):
                for it in self.active:
                    if it.unanswered() < 40:
                        it.send(mb_s, 50_000)

        with ThreadPoolExecutor() as pool:
            sender = pool.submit(send)
            try:
                yield
            finally:
                is_over.set()
            sender.result()

    def outcomes(self) -> Outcomes:
        acked = [(at, f"{it.name}:{sequence}") for it in self.workers for at, sequence in it.acked]
        stored = [it for it in self.topic.records if it[1].startswith(f"{self.name}.")]
        return super().outcomes() | tally({key for _, key in acked}, stored) | self.day.longest_delay(acked)


class TransactionalProducers(Producers):
    """Each worker commits its records and an offset of its own group once a second."""

    role = "transact"


class HttpProducers(Producers):
    """Read only the status. With the option `retry`, they obey the Retry-After of a refused request."""

    # Some requests must be in flight at each leader change.
    speed = 10


class SlowConsumers(Program):
    """Each worker reads the whole topic, without a group. The option is `max.partition.fetch.bytes`."""

    role = "slow"

    def has_caught_up(self) -> bool:
        return all(len(it.reads) >= len(self.topic.records) for it in self.workers)

    def outcomes(self) -> Outcomes:
        counts = [tally(self.topic.keys, (read[1:] for read in it.reads)) for it in self.workers]
        return super().outcomes() | {name: sum(it[name] for it in counts) for name in counts[0]}


class Group(Program):
    """A consumer group. The option is `group.protocol`."""

    role = "consume"
    # The assignment when the group was last settled, as pairs of worker and partition.
    owners: frozenset[tuple[str, str]] = frozenset()
    moved = spread = initial_rebalances = 0
    # An assignment that has not changed for this long is final.
    calm_seconds = 2

    def is_settled(self) -> bool:
        owned = [partition for it in self.active for partition in it.partitions]
        is_calm = all(it.partitions and time.monotonic() - it.changed_at > self.calm_seconds for it in self.active)
        return is_calm and len(set(owned)) == self.topic.partitions

    def count_assignment(self) -> None:
        owners = frozenset((it.name, partition) for it in self.active for partition in it.partitions)
        if self.owners:
            self.moved += len(owners - self.owners)
        else:
            self.initial_rebalances = sum(it.rebalances for it in self.workers)
        sizes = [len(it.partitions) for it in self.active]
        self.owners, self.spread = owners, max(self.spread, max(sizes) - min(sizes))

    def reads(self) -> list[tuple[float, int, str]]:
        return sorted((read for it in self.workers for read in it.reads), key=lambda read: read[0])

    def received(self) -> list[tuple[int, str]]:
        return [(partition, key) for _, partition, key in self.reads()]

    def expected(self) -> set[str]:
        return self.topic.keys

    def has_caught_up(self) -> bool:
        return self.expected() <= {key for it in self.workers for _, _, key in it.reads}

    def outcomes(self) -> Outcomes:
        reads = self.reads()
        first_of_partition = {partition: at for at, partition, _ in reversed(reads)}
        first_of_key = {key: at for at, _, key in reversed(reads)}
        counts, in_log = tally(self.expected(), self.received()), tally(set(), self.topic.records)
        # The producers are responsible for the duplicates and the order in the log.
        counts |= {it: max(0, counts[it] - in_log[it]) for it in ("repeated", "reordered")}
        return {
            **super().outcomes(),
            **counts,
            "rebalances": sum(it.rebalances for it in self.workers) - self.initial_rebalances,
            "moved": self.moved,
            "spread": self.spread,
            "start_seconds": round(max(first_of_partition.values(), default=self.started_at) - self.started_at, 1),
            **self.day.longest_delay([(at, key) for key, at in first_of_key.items()]),
        }


class ConsoleConsumer(Group):
    """Commits no offsets. The day must stop it, and its group must be gone when the day ends."""

    role = "browse"

    def outcomes(self) -> Outcomes:
        listed = self.day.brokers.admin.list_consumer_groups().result()
        assert not listed.errors, listed.errors
        return super().outcomes() | {"leftover_groups": sum(it.group_id == self.name for it in listed.valid)}


class Replay(Group):
    """Is reset to the earliest offset of a single partition, and has the default `auto.offset.reset`."""

    role = "replay"

    def prepare(self) -> None:
        self.first_offset = self.topic.log_start()
        self.day.brokers.run("group", "reset-offsets", self.name, "--topic", self.topic.name, "--to-earliest")

    def start(self) -> None:
        self.started_at = time.monotonic()
        self.add(1)

    def expected(self) -> set[str]:
        return {key for _, key in self.topic.records[self.first_offset :]}

    def has_caught_up(self) -> bool:
        """Skipped records will never arrive."""
        return self.topic.records[-1] in self.received()


class Transactions(Group):
    """Copies the topic exactly once, with the offsets in its transactions."""

    role = "copy"

    def prepare(self) -> None:
        self.output = Topic(self.day, self.name, self.topic.partitions)

    def received(self) -> list[tuple[int, str]]:
        self.output.read_to_end()
        return self.output.records

    def has_caught_up(self) -> bool:
        if not self.topic.keys <= self.output.keys and super().has_caught_up():
            self.output.read_to_end()
        return self.topic.keys <= self.output.keys


class ShareGroup(Group):
    """The option is `max.poll.records`."""

    role = "share"

    def prepare(self) -> None:
        self.day.brokers.configure_group(self.name, "share.auto.offset.reset", "earliest")

    def outcomes(self) -> Outcomes:
        """A share group promises no order."""
        return super().outcomes() | {"reordered": 0}


class NewShareGroup(ShareGroup):
    """Starts at the latest offsets, and must get the records that are sent after its first delivery."""

    def prepare(self) -> None:
        """Keeps the default of `share.auto.offset.reset`."""

    def expected(self) -> set[str]:
        first = min((it.reads[0][0] for it in self.workers if it.reads), default=0)
        return {key for key in self.topic.keys if self.day.due_at.get(key, 0) > first}


class Streams(Group):
    """A Kafka Streams application with an in-memory store and one standby."""

    role = "streams"

    def prepare(self) -> None:
        self.day.brokers.configure_group(self.name, "streams.num.standby.replicas", "1")

    def outcomes(self) -> Outcomes:
        """The size of the state depends on the duration of the day, so the count is relative."""
        restored = sum(it.restored for it in self.workers)
        return super().outcomes() | {"restored_percent": round(100 * restored / max(1, len(self.topic.records)))}


class Day:
    """The programs on one cluster."""

    def __init__(self, brokers: Brokers, directory: Path, cleanup: ExitStack) -> None:
        self.brokers, self.directory, self.cleanup = brokers, directory, cleanup
        self.drivers: dict[str, Driver] = {}
        self.programs: list[Program] = []
        # When each record of the steady load was due.
        self.due_at: dict[str, float] = {}

    def driver(self, client: str, process: str) -> Driver:
        name = f"{process}-{client}" if process else client
        if name not in self.drivers:
            addresses = self.brokers.http_addresses() if client == "http" else self.brokers.bootstrap
            self.drivers[name] = Driver(client, addresses, self.directory / f"{name}.log", self.cleanup)
        return self.drivers[name]

    def all(self, kind: type[P]) -> list[P]:
        return [it for it in self.programs if isinstance(it, kind)]

    def wait(self, programs: list[P], what: str, condition: Callable[[P], object]) -> None:
        """Marks the programs that do not meet the condition in time as stuck."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (late := [it for it in programs if not it.is_stuck and not condition(it)]) and time.monotonic() < deadline:
            time.sleep(0.1)
        for it in late:
            log(f"{it.name} did not {what} within {PATIENCE_SECONDS} s")
            it.is_stuck = True

    def flush(self) -> None:
        self.wait(self.all(Producers), "flush", lambda program: not any(it.unanswered() for it in program.workers))

    def settle(self) -> None:
        """Waits for complete assignments, and counts their changes."""
        groups = [it for it in self.all(Group) if it.active]
        self.wait(groups, "settle", lambda it: it.is_settled())
        for it in groups:
            it.count_assignment()
        log("the groups have settled")

    def catch_up(self) -> None:
        self.flush()
        for topic in {it.topic for it in self.programs}:
            # With acks=0, records can still be in the sockets.
            acked = sum(len(it.acked) for program in self.all(Producers) if program.topic is topic for it in program.workers)
            while topic.read_to_end() and len(topic.keys) < acked:
                time.sleep(3)
        self.wait(self.all(Group), "catch up", lambda it: it.has_caught_up())

    @contextmanager
    def steady_load(self, *topics: Topic, rate: int = RECORDS_PER_SECOND) -> Iterator[None]:
        """Each producer of the topics sends records, from 2 s before the block until 2 s after it."""
        programs = [it for it in self.all(Producers) if it.topic in topics]
        burst = max(1, rate // 100)
        is_over = threading.Event()

        def send(speed: int) -> None:
            workers = [it for program in programs if program.speed == speed for it in program.active]
            while not is_over.wait(burst / rate / speed):
                for it in workers:
                    self.due_at |= {f"{it.name}:{it.requested + at}": time.monotonic() for at in range(burst)}
                    it.send(burst, 100)

        with ThreadPoolExecutor() as pool:
            senders = [pool.submit(send, speed) for speed in {it.speed for it in programs}]
            try:
                time.sleep(2)
                yield
                time.sleep(2)
            finally:
                is_over.set()
            for sender in senders:
                sender.result()

    def longest_delay(self, arrivals: list[tuple[float, str]]) -> Outcomes:
        return {"delay_seconds": round(max((at - self.due_at.get(key, at) for at, key in arrivals), default=0), 1)}

    def results(self) -> Results:
        self.catch_up()
        self.settle()
        for it in self.programs:
            for error, count in Counter(it.errors()).most_common(3):
                log(f"{it.name}: {count} x {error[:200]}")
        return {it.name: {name: value for name, value in it.outcomes().items() if value} for it in self.programs}
