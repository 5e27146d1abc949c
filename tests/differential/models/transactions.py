"""One transactional id with restarts, zombies, retries, timeouts and offsets, in both versions."""

from client import LONG_MS, error, offset_topics, poll, succeeded, unique
from model import Model, Observation, Observations, Operations
from wire import (
    ERRORS,
    NO_PRODUCER,
    TRANSACTIONAL,
    Error,
    Message,
    Producer,
    encode_batch,
)


class Transactions(Model):
    def set_up(self) -> None:
        self.name, self.group = unique("transaction"), unique("group")
        self.is_v2 = self.chance(0.5)
        self.starts = {it: self.broker.list_offset(it).Offset for it in self.broker.topics}
        self.producers = [self.broker.init_producer(self.name)]
        self.sequences: dict[tuple[Producer, str], int] = {}
        self.last_event = "Init"

    def tear_down(self) -> None:
        self.broker.init_producer(self.name)

    def operations(self) -> Operations:
        return {
            self.restart: 1,
            self.bump: 1,
            self.add_partition: 0 if self.is_v2 else 5,
            self.produce: 8,
            self.end: 5,
            self.send_offsets: 3,
            self.commit_offset: 1,
            self.time_out: 0.6,
            self.read: 3,
        }

    def step(self) -> Observations:
        self.age = min(self.pick({0: 8, 1: 2, 2: 1}), len(self.producers) - 1)
        self.producer = self.producers[-1 - self.age]
        self.topic, self.value = self.rng.choice(self.broker.topics), self.rng.randrange(1000)
        return super().step()

    def report(self, request: str, outcome: Error, event: str = "") -> Observations:
        epoch = ["current", "previous", "older"][self.age]
        label = f"tv{1 + self.is_v2} {request} by {epoch} epoch after {self.last_event}"
        state = self.broker.transaction_state(self.name)
        yield Observation(label, outcome, self.topic[0])
        yield Observation(f"open after {label}", state == "Ongoing")
        if state == "Ongoing":
            self.last_event = "Begin"
        elif outcome == "NONE" and event and (self.age == 0 or event == "Init"):
            self.last_event = event

    def adopt_epoch(self, response: Message) -> Error:
        producer = Producer(response.get("ProducerId", -1), response.get("ProducerEpoch", -1))
        if succeeded(response) and producer not in (NO_PRODUCER, *self.producers):
            self.producers.append(producer)
        return error(response)

    def init(self, producer: Producer = NO_PRODUCER, timeout_ms: int = LONG_MS) -> Error:
        def request() -> Message:
            return self.broker.call(
                "InitProducerId",
                5 if self.is_v2 else 4,
                TransactionalId=self.name,
                TransactionTimeoutMs=timeout_ms,
                ProducerId=producer.id,
                ProducerEpoch=producer.epoch,
            )

        return self.adopt_epoch(poll(request, lambda it: error(it) != "CONCURRENT_TRANSACTIONS"))

    def add(self) -> Error:
        response = self.broker.call(
            "AddPartitionsToTxn",
            3,
            V3AndBelowTransactionalId=self.name,
            V3AndBelowProducerId=self.producer.id,
            V3AndBelowProducerEpoch=self.producer.epoch,
            V3AndBelowTopics=[{"Name": self.topic, "Partitions": [0]}],
        )
        return ERRORS[response.ResultsByTopicV3AndBelow[0].ResultsByPartition[0].PartitionErrorCode]

    def append(self, sequence: int) -> Error:
        batch = encode_batch([str(self.value)], self.producer, sequence, TRANSACTIONAL)
        result = self.broker.produce(
            self.topic, batch, version=12 if self.is_v2 else 9, TransactionalId=self.name
        )
        if succeeded(result):
            key = self.producer, self.topic
            self.sequences[key] = max(self.sequences.get(key, 0), sequence + 1)
        return error(result)

    def restart(self) -> Observations:
        return self.report("Init", self.init(), "Init")

    def bump(self) -> Observations:
        return self.report("Bump", self.init(self.producer), "Bump")

    def add_partition(self) -> Observations:
        return self.report("AddPartitions", self.add())

    def produce(self) -> Observations:
        expected = self.sequences.get((self.producer, self.topic), 0)
        sequence = max(0, expected + self.pick({0: 8, -1: 1, 1: 1}))
        request = {0: "Produce", -1: "Produce retry", 1: "Produce gap"}[sequence - expected]
        return self.report(request, self.append(sequence))

    def end(self) -> Observations:
        request = self.pick({"Commit": 3, "Abort": 2})
        response = self.broker.end_transaction(
            self.name, self.producer, request == "Commit", 5 if self.is_v2 else 3
        )
        return self.report(request, self.adopt_epoch(response), request)

    def send_offsets(self) -> Observations:
        if not self.is_v2 and self.chance(0.8):
            response = self.broker.call(
                "AddOffsetsToTxn",
                3,
                TransactionalId=self.name,
                GroupId=self.group,
                ProducerId=self.producer.id,
                ProducerEpoch=self.producer.epoch,
            )
            yield from self.report("AddOffsets", error(response))
        outcome = self.broker.commit_in_transaction(
            self.name,
            self.producer,
            5 if self.is_v2 else 3,
            GroupId=self.group,
            Topics=offset_topics(self.topic, self.value),
        )
        yield from self.report("TxnOffsetCommit", outcome)

    def commit_offset(self) -> Observations:
        yield Observation(
            "OffsetCommit", self.broker.commit(self.group, self.topic, self.value), self.topic[0]
        )

    def time_out(self) -> Observations:
        """Sends one request after a timeout, and restarts with the long timeout."""
        self.init(timeout_ms=2000)
        self.age, self.producer, self.last_event = 0, self.producers[-1], "Timeout"
        if not self.is_v2:
            self.add()
        self.append(0)
        poll(lambda: self.broker.transaction_state(self.name) == "CompleteAbort")
        yield from self.pick({self.end: 3, self.bump: 1, self.produce: 1, self.send_offsets: 1})()
        yield from self.restart()

    def read(self) -> Observations:
        yield Observation(
            "read_committed",
            self.broker.read_committed(self.topic, self.starts[self.topic]),
            self.topic[0],
        )
        yield Observation(
            "OffsetFetch",
            self.broker.committed(self.group, self.topic, stable=False),
            self.topic[0],
        )
