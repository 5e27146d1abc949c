"""ListOffsets on a log with unordered timestamps, open transactions and deleted records."""

import time

from client import error, succeeded, unique
from model import Model, Observation, Observations, Operations
from wire import TRANSACTIONAL, Producer, encode_batch

QUERIES = {
    "latest": -1,
    "earliest": -2,
    "max timestamp": -3,
    "earliest local": -4,
    "latest tiered": -5,
    "earliest pending upload": -6,
    "an unknown constant": -7,
}
# Record timestamps stay below this. A marker has the broker's time, which cannot be compared.
MARKER_TIME = 1_000_000


class ListOffsets(Model):
    steps = 120

    def set_up(self) -> None:
        self.topic, self.name = unique("topic"), self.broker.transactional_id
        self.broker.create_topic(self.topic, configs={"retention.ms": "-1"})
        self.producer, self.sequence = self.broker.init_producer(self.name), 0
        self.has_transactions, self.has_deletions = self.chance(0.4), self.chance(0.5)
        self.start = 0
        self.timestamps: list[int] = []

    @property
    def end(self) -> int:
        return len(self.timestamps)

    def tear_down(self) -> None:
        self.broker.init_producer(self.name)
        self.broker.delete_topics(self.topic)

    def operations(self) -> Operations:
        return {
            self.produce: 4,
            self.end_transaction: self.has_transactions,
            self.delete_records: self.has_deletions,
            self.look_up: 12,
            self.look_up_invalid: 1,
        }

    def produce(self) -> Observations:
        timestamps = [self.end + self.rng.randrange(20) for _ in range(self.rng.randint(1, 4))]
        values = ["v"] * len(timestamps)
        if is_transactional := self.has_transactions and self.chance(0.4):
            batch = encode_batch(values, self.producer, self.sequence, TRANSACTIONAL, timestamps)
            result = self.broker.produce(self.topic, batch, TransactionalId=self.name)
            self.sequence += len(values)
        else:
            result = self.broker.produce(self.topic, encode_batch(values, timestamps=timestamps))
        self.timestamps += timestamps
        yield Observation(
            f"{'transactional ' * is_transactional}Produce",
            (error(result), result.BaseOffset),
            timestamps,
        )

    def end_transaction(self) -> Observations:
        if self.sequence:
            # Two markers must not have the same timestamp.
            time.sleep(0.002)
            response = self.broker.end_transaction(self.name, self.producer, self.chance(0.5))
            self.producer, self.sequence = Producer(response.ProducerId, response.ProducerEpoch), 0
            self.timestamps.append(MARKER_TIME + self.end)
            yield Observation("EndTxn", (error(response), self.broker.transaction_state(self.name)))

    def delete_records(self) -> Observations:
        offset = self.pick({self.rng.randint(0, self.end): 8, -1: 1, -2: 1, self.end + 1: 1})
        topics = [{"Name": self.topic, "Partitions": [{"Offset": offset}]}]
        result = (
            self.broker.call("DeleteRecords", 2, Topics=topics, TimeoutMs=60_000)
            .Topics[0]
            .Partitions[0]
        )
        self.start = max(self.start, result.LowWatermark)
        yield Observation("DeleteRecords", (error(result), result.LowWatermark), offset)

    def search(self, timestamp: int, isolation: int) -> int:
        """The correct offset. After DeleteRecords, Kafka's result cannot serve as the reference."""
        if timestamp == QUERIES["max timestamp"]:
            timestamp = max(self.timestamps[self.start :], default=0)
        end = self.broker.list_offset(self.topic, IsolationLevel=isolation).Offset
        return next((it for it in range(self.start, end) if self.timestamps[it] >= timestamp), -1)

    def look_up(self) -> Observations:
        query = self.pick({**dict.fromkeys(QUERIES, 1), "max timestamp": 3, "a timestamp": 8})
        timestamp = QUERIES.get(query, self.rng.randrange(self.end + 25))
        version = self.rng.choice([11, self.rng.randint(1, 11)])
        isolation = self.rng.randrange(2) if version > 1 else 0
        result = self.broker.list_offset(
            self.topic, timestamp, version=version, IsolationLevel=isolation
        )
        outcome = (
            (result.Offset, min(result.Timestamp, MARKER_TIME))
            if succeeded(result)
            else error(result)
        )
        if succeeded(result) and self.start and query.endswith("timestamp"):
            if result.Offset == self.search(timestamp, isolation):
                outcome = f"correct: {outcome}"
            elif result.Offset < self.start:
                outcome = f"wrong: {'no' if result.Offset < 0 else 'a deleted'} record"
        if succeeded(result) and query == "latest" and isolation and result.Offset <= self.start:
            outcome = f"stable offset {'at' if result.Offset == self.start else 'before'} the start"
        label = f"ListOffsets of {query}{' after DeleteRecords' * (self.start > 0)}"
        yield Observation(
            label, outcome, f"{timestamp}, version {version}, isolation {isolation}", read_only=True
        )

    def look_up_invalid(self) -> Observations:
        latest = {"Timestamp": -1}
        problem, name, partitions = self.rng.choice(
            [
                ("a duplicate partition", self.topic, [latest, latest]),
                ("a missing partition", self.topic, [{**latest, "PartitionIndex": 1}]),
                ("a negative partition", self.topic, [{**latest, "PartitionIndex": -1}]),
                ("a future leader epoch", self.topic, [{**latest, "CurrentLeaderEpoch": 1000}]),
                ("a missing topic", "missing", [latest]),
            ]
        )
        response = self.broker.call(
            "ListOffsets",
            self.rng.randint(4, 11),
            ReplicaId=-1,
            Topics=[{"Name": name, "Partitions": partitions}],
        )
        outcome = {
            (error(it), it.Offset, it.Timestamp, it.LeaderEpoch)
            for it in response.Topics[0].Partitions
        }
        yield Observation(f"ListOffsets with {problem}", outcome, read_only=True)
