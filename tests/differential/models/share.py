"""Two share group members that fetch, accept, release, reject, renew and disconnect.

The brokers divide redeliveries among responses differently. The model therefore compares all the
records that a member can acquire, and whether a record was alone on its last attempt.
"""

import uuid
from typing import Any

from client import Client, error, poll, succeeded, unique
from model import Model, Observation, Observations, Operations
from wire import Error, Message, encode_batch

ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
DELIVERY_LIMIT = 5


class Member:
    """A member with a share session for one partition."""

    def __init__(self, port: int, group: str, topic: str, topic_id: bytes, partition: int) -> None:
        self.client, self.topic, self.topic_id, self.partition = (
            Client(port),
            topic,
            topic_id,
            partition,
        )
        self.identity = {"GroupId": group, "MemberId": uuid.uuid4().hex[:21] + "A"}
        self.member_epoch = self.session_epoch = 0
        self.acquired: dict[int, int] = {}
        poll(self.heartbeat, lambda it: it.Assignment and it.Assignment.TopicPartitions)

    def heartbeat(self) -> Message:
        response = self.client.call(
            "ShareGroupHeartbeat",
            1,
            MemberEpoch=self.member_epoch,
            SubscribedTopicNames=[self.topic],
            **self.identity,
        )
        self.member_epoch = response.MemberEpoch
        return response

    def request(self, api: str, acknowledgements: dict[int, int], **values: Any) -> list[Message]:
        batches = [
            {"FirstOffset": offset, "LastOffset": offset, "AcknowledgeTypes": [kind]}
            for offset, kind in sorted(acknowledgements.items())
        ]
        topic = {
            "TopicId": self.topic_id,
            "Partitions": [{"PartitionIndex": self.partition, "AcknowledgementBatches": batches}],
        }
        response = self.client.call(
            api, 2, ShareSessionEpoch=self.session_epoch, Topics=[topic], **self.identity, **values
        )
        assert succeeded(response), response
        self.session_epoch += 1
        return [partition for it in response.Responses for partition in it.Partitions]

    def fetch(self) -> dict[int, int]:
        """The delivery count of each acquired offset."""
        partitions = self.request(
            "ShareFetch", {}, MaxWaitMs=100, MinBytes=1, MaxRecords=500, BatchSize=500
        )
        counts = {
            offset: it.DeliveryCount
            for partition in partitions
            for it in partition.AcquiredRecords
            for offset in range(it.FirstOffset, it.LastOffset + 1)
        }
        self.acquired |= counts
        return counts

    def acknowledge(self, acknowledgements: dict[int, int]) -> Error:
        result = self.request(
            "ShareAcknowledge", acknowledgements, IsRenewAck=RENEW in acknowledgements.values()
        )[0]
        if succeeded(result):
            self.acquired = {
                offset: count
                for offset, count in self.acquired.items()
                if acknowledgements.get(offset, RENEW) == RENEW
            }
        return error(result)

    def leave(self, closes_session: bool = True) -> None:
        if closes_session:
            self.client.call("ShareAcknowledge", 2, ShareSessionEpoch=-1, **self.identity)
        self.member_epoch = -1
        self.heartbeat()
        self.client.socket.close()


class Share(Model):
    steps = 100

    def set_up(self) -> None:
        broker, self.group, self.topic = self.broker, unique("group"), unique("topic")
        broker.configure_group(
            self.group,
            {
                "share.record.lock.duration.ms": "60000",
                "share.renew.acknowledge.enable": self.pick({"true": 4, "false": 1}),
            },
        )
        self.topic_id = broker.create_topic(self.topic)
        broker.produce(self.topic, encode_batch(["before the group"]))
        self.members = [self.join(), self.join()]
        self.partitions = 1
        self.base = self.probe(self.members[0])
        assert 0 not in self.members[0].acquired, "the group did not start at the latest offset"
        self.members[0].acknowledge(dict.fromkeys(self.members[0].acquired, ACCEPT))
        self.members[1].fetch()

    def probe(self, member: Member) -> int:
        """Produces until the member receives the last record, and returns the end offset.

        Kafka chooses the start offset some time after the first fetch, without revealing when.
        """

        def attempt() -> int:
            offset = self.broker.produce(
                self.topic, encode_batch(["probe"]), member.partition
            ).BaseOffset
            return offset + 1 if offset in member.fetch() else 0

        return poll(attempt)

    def join(self, partition: int = 0) -> Member:
        return Member(self.broker.port, self.group, self.topic, self.topic_id, partition)

    def tear_down(self) -> None:
        for member in self.members:
            member.leave()
        self.broker.delete_topics(self.topic)

    def operations(self) -> Operations:
        return {
            self.produce: 3,
            self.fetch: 5,
            self.acknowledge: 7,
            self.restart: 1,
            self.add_partition: 0.15,
        }

    def step(self) -> Observations:
        self.number = self.rng.randrange(2)
        self.member = self.members[self.number]
        return super().step()

    def produce(self) -> Observations:
        count = self.rng.choice([1, 1, 3, 6])
        yield Observation(
            "Produce",
            self.broker.produce(self.topic, encode_batch(["v"] * count)).BaseOffset - self.base,
            count,
        )

    def fetch(self, released: frozenset[int] = frozenset()) -> Observations:
        """Also waits for `released`, because the end of a session takes effect asynchronously."""
        responses: list[dict[int, int]] = []

        def drain() -> bool:
            responses.extend(iter(self.member.fetch, {}))
            return released <= self.member.acquired.keys()

        poll(drain, seconds=20)
        counts = {offset - self.base: count for it in responses for offset, count in it.items()}
        yield Observation("ShareFetch", counts, self.number)
        if sizes := [len(it) for it in responses if DELIVERY_LIMIT in it.values()]:
            yield Observation("records in a response with a last attempt", max(sizes))

    def restart(self) -> Observations:
        released = frozenset(
            it for it, count in self.member.acquired.items() if count < DELIVERY_LIMIT
        )
        self.member.leave(closes_session=self.chance(0.5))
        self.member = self.members[self.number] = self.join()
        return self.fetch(released)

    def add_partition(self) -> Observations:
        partition, self.partitions = self.partitions, self.partitions + 1
        self.broker.add_partition(self.topic)
        self.broker.produce(self.topic, encode_batch(["before the first fetch"]), partition)
        member = self.join(partition)

        def is_assigned() -> bool:
            assignments = filter(
                None, [it.heartbeat().Assignment for it in (member, *self.members)]
            )
            return any(
                partition in topic.Partitions for it in assignments for topic in it.TopicPartitions
            )

        poll(is_assigned)
        self.probe(member)
        member.leave()
        yield Observation("starts an added partition at 0", 0 in member.acquired, read_only=True)

    def acknowledge(self) -> Observations:
        whose, owner = self.pick({("own", self.number): 6, ("foreign", 1 - self.number): 1})
        if offsets := sorted(self.members[owner].acquired):
            chosen = sorted(self.rng.sample(offsets, self.rng.randint(1, len(offsets))))
            kinds = {it: self.pick({ACCEPT: 2, RELEASE: 6, REJECT: 1, RENEW: 1}) for it in chosen}
            yield Observation(
                f"ShareAcknowledge of {whose} records",
                self.member.acknowledge(kinds),
                (self.number, kinds),
            )
