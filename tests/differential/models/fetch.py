"""The size limits and waits of Fetch, and the validation of a position by its leader epoch."""

import struct
import time

from client import Client, error, unique
from model import Model, Observation, Observations, Operations
from wire import TRANSACTIONAL, Producer, encode_batch

PARTITIONS = 3
LARGE = 1 << 20
# A response that takes this long has waited. A busy machine must respond sooner.
WAIT_MS = 700
# MaxWaitMs of a Fetch that new records must end.
LONG_WAIT_MS = 10_000


def whole_batches(data: bytes | None) -> tuple[list[int], bool]:
    """The base offsets of the whole batches, and whether a partial batch follows them."""
    data, offsets = data or b"", []
    while len(data) >= 12:
        offset, length = struct.unpack_from(">qi", data)
        if len(data) < 12 + length:
            break
        offsets.append(offset)
        data = data[12 + length :]
    return offsets, bool(data)


class Fetch(Model):
    steps = 40

    def set_up(self) -> None:
        self.topic, self.name = unique("topic"), self.broker.transactional_id
        self.broker.create_topic(self.topic, PARTITIONS)
        self.producer, self.sequence = self.broker.init_producer(self.name), 0
        self.has_transactions = self.chance(0.4)
        # The base offset and size of each batch. Only partition 0 has transactions.
        self.batches: list[list[tuple[int, int]]] = [[] for _ in range(PARTITIONS)]
        self.ends = [0] * PARTITIONS
        self.open_from: int | None = None
        self.consumer = Client(self.broker.port)

    def tear_down(self) -> None:
        self.consumer.socket.close()
        self.broker.init_producer(self.name)
        self.broker.delete_topics(self.topic)

    def operations(self) -> Operations:
        return {
            self.produce: 8,
            self.end_transaction: self.has_transactions,
            self.fetch: 10,
            self.fetch_until_produced: 1,
            self.validate_epoch_zero: 1,
        }

    def append(self, partition: int, is_transactional: bool = False) -> Observation:
        values = ["v" * self.rng.randint(1, 200)] * self.rng.randint(1, 3)
        if is_transactional:
            batch = encode_batch(values, self.producer, self.sequence, TRANSACTIONAL)
            result = self.broker.produce(self.topic, batch, TransactionalId=self.name)
            self.open_from = self.open_from if self.sequence else self.ends[0]
            self.sequence += len(values)
        else:
            batch = encode_batch(values)
            result = self.broker.produce(self.topic, batch, partition)
        self.batches[partition].append((self.ends[partition], len(batch)))
        self.ends[partition] += len(values)
        return Observation("Produce", (error(result), result.BaseOffset), (partition, len(batch)))

    def produce(self) -> Observations:
        partition = self.rng.randrange(PARTITIONS)
        yield self.append(partition, self.has_transactions and not partition and self.chance(0.6))

    def end_transaction(self) -> Observations:
        if self.sequence:
            response = self.broker.end_transaction(self.name, self.producer, self.chance(0.5))
            self.producer, self.sequence = Producer(response.ProducerId, response.ProducerEpoch), 0
            state = self.broker.transaction_state(self.name)
            marker = self.broker.fetch(self.topic, self.ends[0]).Records
            self.batches[0].append((self.ends[0], len(marker)))
            self.ends[0], self.open_from = self.ends[0] + 1, None
            yield Observation("EndTxn", (error(response), state))

    def readable(self, partition: int, offset: int, isolation: int) -> list[tuple[int, int]]:
        """The batches from the one that contains `offset`."""
        is_open = isolation and not partition and self.open_from is not None
        end = self.open_from if is_open else self.ends[partition]
        batches = [it for it in self.batches[partition] if it[0] < end and offset < end]
        first = max((base for base, _ in batches if base <= offset), default=0)
        return [it for it in batches if it[0] >= first]

    def limit(self, sizes: list[int]) -> int:
        """A number of bytes, often at or next to the end of a batch."""
        boundary = sum(sizes[: self.rng.randint(1, len(sizes) + 1)]) + self.rng.randint(-1, 1)
        return self.pick({LARGE: 4, max(boundary, 0): 5, self.rng.randint(0, 1000): 2, 1: 1})

    def send(self, wanted: list[tuple[int, int, int]], **values: int) -> None:
        partitions = [
            {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": limit}
            for partition, offset, limit in wanted
        ]
        self.consumer.send(
            "Fetch", 12, Topics=[{"Topic": self.topic, "Partitions": partitions}], **values
        )

    def fetch(self) -> Observations:
        isolation, wanted, readable = self.rng.randrange(2), [], []
        for partition in self.rng.sample(range(PARTITIONS), self.rng.randint(1, PARTITIONS)):
            end = self.ends[partition]
            offset = self.pick({self.rng.randint(0, end): 20, 0: 10, end: 5, end + 1: 1})
            readable.append(self.readable(partition, offset, isolation))
            wanted.append((partition, offset, self.limit([size for _, size in readable[-1]])))
        sizes = [size for batches in readable for _, size in batches]
        limits = {
            "MaxBytes": self.limit(sizes) if self.chance(0.5) else LARGE,
            "MinBytes": self.pick({0: 1, 1: 2, wanted[0][2]: 2, self.limit(sizes): 4}),
        }
        began = time.monotonic()
        self.send(wanted, IsolationLevel=isolation, MaxWaitMs=WAIT_MS, **limits)
        results = self.consumer.receive().Responses[0].Partitions
        has_waited = time.monotonic() - began > 0.95 * WAIT_MS / 1000
        offsets, partial = zip(*(whole_batches(it.Records) for it in results), strict=True)
        states = [(error(it), it.HighWatermark, it.LastStableOffset) for it in results]
        details = f"{wanted}, {limits}, isolation {isolation}, readable {readable}"
        cut = next((at for at, it in enumerate(readable) if len(offsets[at]) < len(it)), None)
        if cut is not None and limits["MaxBytes"] < LARGE:
            # In Kafka, a partial batch uses up bytes that later partitions could have had.
            offsets = offsets[: cut + 1]
        yield Observation("batches of a Fetch", (offsets, states), details, read_only=True)

        kind = "reads to the end"
        if cut is not None:
            # Kafka counts the bytes that the limits allow, including those of a partial batch.
            allowed = sum(
                min(sum(size for _, size in batches), limit)
                for batches, (_, _, limit) in zip(readable, wanted, strict=True)
            )
            label = "partial batch in a Fetch that leaves records"
            yield Observation(label, any(partial), details, read_only=True)
            is_enough = allowed >= min(limits.values())
            kind = "has MinBytes within its limits" if is_enough else "leaves records"
        elif isolation and any(
            0 <= result.LastStableOffset < offset
            for result, (_, offset, _) in zip(results, wanted, strict=True)
        ):
            kind = "starts beyond the last stable offset"
        outcome = "waits" if has_waited else "responds"
        yield Observation(f"wait of a Fetch that {kind}", outcome, details, read_only=True)

    def fetch_until_produced(self) -> Observations:
        """Produces to a waiting Fetch, until the new batches reach MinBytes."""
        missing = self.rng.randint(1, 800)
        wanted = [(partition, end, LARGE) for partition, end in enumerate(self.ends)]
        self.send(wanted, MinBytes=missing, MaxWaitMs=LONG_WAIT_MS)
        while missing > 0:
            yield Observation("response below MinBytes", self.consumer.has_response(0.05), missing)
            partition = self.rng.randrange(PARTITIONS)
            yield self.append(partition)
            missing -= self.batches[partition][-1][1]
        yield Observation("response at MinBytes", self.consumer.has_response(LONG_WAIT_MS / 2000))
        results = self.consumer.receive().Responses[0].Partitions
        yield Observation("batches after a wait", [whole_batches(it.Records) for it in results])

    def validate_epoch_zero(self) -> Observations:
        wanted = {"Partition": self.rng.randrange(PARTITIONS), "LeaderEpoch": 0}
        topics = [{"Topic": self.topic, "Partitions": [wanted]}]
        response = self.broker.call("OffsetForLeaderEpoch", 4, ReplicaId=-1, Topics=topics)
        result = response.Topics[0].Partitions[0]
        outcome = (error(result), result.LeaderEpoch, result.EndOffset)
        yield Observation("end of leader epoch 0", outcome, wanted, read_only=True)
