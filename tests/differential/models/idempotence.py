"""The sequence numbers and epochs of one producer, on an empty or a used partition."""

from client import error, succeeded, unique
from model import Model, Observation, Observations, Operations
from wire import Producer, encode_batch

SEQUENCES = 2**31


class Idempotence(Model):
    def set_up(self) -> None:
        self.partition = self.pick({"a used": 9, "an empty": 1})
        self.topic = self.broker.topics[0]
        if self.partition == "an empty":
            self.topic = unique("empty")
            self.broker.create_topic(self.topic)
        self.start = self.broker.list_offset(self.topic).Offset
        self.producer_id, self.epoch = self.broker.init_producer()
        self.sequence = self.rng.choice([0, 0, 3, SEQUENCES - 4])
        self.accepted: list[tuple[int, int, int]] = []

    def tear_down(self) -> None:
        if self.topic not in self.broker.topics:
            self.broker.delete_topics(self.topic)

    def operations(self) -> Operations:
        return {self.produce: 1}

    def produce(self) -> Observations:
        epoch, sequence, count = self.epoch, self.sequence, self.rng.randint(1, 3)
        kind, request = self.pick(
            {
                ("next", (epoch, sequence, count)): 8,
                # A broker remembers five batches.
                ("retry", self.rng.choice(self.accepted[-7:] or [(epoch, sequence, count)])): 4,
                ("gap", (epoch, (sequence + 1) % SEQUENCES, count)): 1,
                ("overlap", (epoch, (sequence - 1) % SEQUENCES, 4)): 1,
                ("new epoch", (epoch + 1, 0, count)): 1,
                ("new epoch with a gap", (epoch + 1, 2, count)): 1,
                ("old epoch", (max(epoch - 1, 0), sequence, count)): 1,
            }
        )
        epoch, sequence, count = request
        result = self.broker.produce(
            self.topic, encode_batch(["v"] * count, Producer(self.producer_id, epoch), sequence)
        )
        if not self.accepted:
            kind = f"first batch {'with' if sequence else 'without'} a gap to {self.partition} partition"
        yield Observation(f"Produce {kind}", error(result), request)
        if succeeded(result):
            yield Observation("base offset", result.BaseOffset - self.start)
            if request not in self.accepted:
                self.accepted.append(request)
                self.epoch, self.sequence = epoch, (sequence + count) % SEQUENCES
