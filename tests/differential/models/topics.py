"""A topic that is deleted, recreated and expanded, and clients that use its name or an old id."""

import uuid
from typing import Any

from client import TOPIC_RESOURCE, config_list, error, succeeded, unique
from model import Model, Observation, Observations, Operations
from wire import decode_batches, encode_batch

MANUAL_ASSIGNMENT = {"NumPartitions": -1, "ReplicationFactor": -1}
INVALID_TOPICS: dict[str, dict[str, Any]] = {
    "0 partitions": {"NumPartitions": 0},
    "0 replicas": {"ReplicationFactor": 0},
    "too many replicas": {"ReplicationFactor": 2},
    "an invalid name": {"Name": "a b"},
    "an unknown config": {"Configs": config_list({"unknown": "1"})},
    "a null config": {"Configs": [{"Name": "retention.ms", "Value": None}]},
    "counts and an assignment": {"Assignments": [{"BrokerIds": [1]}]},
    "an unknown broker": {**MANUAL_ASSIGNMENT, "Assignments": [{"BrokerIds": [9]}]},
    "a duplicate replica": {**MANUAL_ASSIGNMENT, "Assignments": [{"BrokerIds": [1, 1]}]},
    "no partition 0": {
        **MANUAL_ASSIGNMENT,
        "Assignments": [{"PartitionIndex": 1, "BrokerIds": [1]}],
    },
}


class Topics(Model):
    steps = 120

    def set_up(self) -> None:
        self.name, self.group = unique("topic"), unique("group")
        self.id = self.old_id = uuid.uuid4().bytes
        self.partitions = 0

    def tear_down(self) -> None:
        self.broker.delete_topics(self.name)

    def operations(self) -> Operations:
        return {
            self.create: 3,
            self.create_invalid: 1,
            self.delete: 0.8,
            self.expand: 0.7,
            self.describe: 2,
            self.produce: 4,
            self.fetch: 3,
            self.commit: 3,
            self.fetch_offset: 3,
            self.fetch_all_offsets: 1,
            self.delete_offset: 1,
        }

    def step(self) -> Observations:
        self.partition = self.pick({0: 6, 1: 2, 3: 1})
        self.by_id = self.chance(0.5)
        topic_id = self.old_id if self.chance(0.25) else self.id
        self.key = topic_id if self.by_id else self.name
        self.reference = {"Name": None, "TopicId": topic_id} if self.by_id else {"Name": self.name}
        self.existence = "an existing topic" if self.partitions else "a missing topic"
        if self.key == self.old_id:
            self.target = "an old id"
        elif 0 < self.partitions <= self.partition:
            self.target = "a missing partition"
        else:
            self.target = self.existence + " by id" * self.by_id
        return super().step()

    def create(self) -> Observations:
        count, validates = self.rng.randint(1, 2), self.chance(0.2)
        configs = config_list(self.rng.choice([{}, {"retention.ms": "86400000"}]))
        topic = {
            "Name": self.name,
            "NumPartitions": count,
            "ReplicationFactor": -1,
            "Configs": configs,
        }
        result = self.broker.call("CreateTopics", 7, Topics=[topic], validateOnly=validates).Topics[
            0
        ]
        outcome = (
            (result.NumPartitions, result.ReplicationFactor) if succeeded(result) else error(result)
        )
        yield Observation(f"CreateTopics{' validation' * validates} of {self.existence}", outcome)
        if succeeded(result) and not validates:
            self.id, self.partitions = result.TopicId, count
            self.broker.await_leaders(self.name)

    def create_invalid(self) -> Observations:
        problem, values = self.rng.choice(list(INVALID_TOPICS.items()))
        topic = {"Name": self.name, "NumPartitions": 1, "ReplicationFactor": 1, **values}
        result = self.broker.call("CreateTopics", self.rng.randint(2, 7), Topics=[topic]).Topics[0]
        yield Observation(f"CreateTopics of {self.existence} with {problem}", error(result))

    def delete(self) -> Observations:
        result = self.broker.call(
            "DeleteTopics", 6, Topics=[self.reference], TimeoutMs=60_000
        ).Responses[0]
        yield Observation("DeleteTopics", error(result), self.target)
        if succeeded(result):
            self.old_id, self.partitions = self.id, 0
            self.broker.await_metadata()

    def expand(self) -> Observations:
        added, validates = self.pick({1: 3, 0: 1, -1: 1}), self.chance(0.2)
        replicas = self.rng.choice([None, None, [[1]], [[9]], [[1], [1]]])
        topic = {
            "Name": self.name,
            "Count": self.partitions + added,
            "Assignments": replicas and [{"BrokerIds": it} for it in replicas],
        }
        result = self.broker.call(
            "CreatePartitions", 3, Topics=[topic], TimeoutMs=60_000, ValidateOnly=validates
        ).Results[0]
        yield Observation(
            f"CreatePartitions {added:+} of {self.existence}", error(result), (replicas, validates)
        )
        if succeeded(result) and not validates:
            self.partitions += added
            self.broker.await_leaders(self.name)

    def describe(self) -> Observations:
        topic = self.broker.call(
            "Metadata", 12, Topics=[self.reference], AllowAutoTopicCreation=False
        ).Topics[0]
        outcome = (
            error(topic),
            len(topic.Partitions),
            topic.TopicId == self.id,
            topic.Name == self.name,
        )
        yield Observation(f"Metadata of {self.target}", outcome, read_only=True)
        result = self.broker.describe_config(TOPIC_RESOURCE, self.name, "retention.ms")
        yield Observation(
            f"DescribeConfigs of {self.existence}",
            (error(result), [it.Value for it in result.Configs]),
            read_only=True,
        )

    def produce(self) -> Observations:
        batch = encode_batch([str(self.rng.randrange(1000))])
        result = self.broker.produce(
            self.key, batch, self.partition, 13 if self.by_id else self.rng.randint(3, 12)
        )
        yield Observation(
            f"Produce to {self.target}",
            result.BaseOffset if succeeded(result) else error(result),
            self.partition,
        )

    def fetch(self) -> Observations:
        version = self.rng.randint(13, 18) if self.by_id else self.rng.randint(4, 12)
        offset = self.pick({0: 3, 1: 1, 4: 1})
        result = self.broker.fetch(self.key, offset, self.partition, version)
        values = [it.values for it in decode_batches(result.Records)]
        outcome = (result.HighWatermark, values) if succeeded(result) else error(result)
        yield Observation(
            f"Fetch from {self.target}", outcome, (version, self.partition, offset), read_only=True
        )

    def commit(self) -> Observations:
        version = 10 if self.by_id else self.rng.randint(2, 9)
        partition = {
            "PartitionIndex": self.partition,
            "CommittedOffset": self.rng.randrange(1000),
            "CommittedLeaderEpoch": self.rng.choice([-1, 0]),
            "CommittedMetadata": self.pick({None: 4, "": 4, "text": 4, "x" * 4097: 1}),
        }
        response = self.broker.call(
            "OffsetCommit",
            version,
            GroupId=self.group,
            Topics=[{**self.reference, "Partitions": [partition]}],
        )
        yield Observation(
            f"OffsetCommit to {self.target}",
            error(response.Topics[0].Partitions[0]),
            (version, self.partition),
        )

    def offsets(self, version: int, topics: list[dict[str, Any]] | None) -> object:
        request = {"GroupId": self.group, "Topics": topics}
        response = self.broker.call("OffsetFetch", version, Groups=[request], **request)
        group = response.Groups[0] if version >= 8 else response
        return group.get("ErrorCode"), [
            sorted(tuple(it.values()) for it in topic.Partitions) for topic in group.Topics
        ]

    def fetch_offset(self) -> Observations:
        version = 10 if self.by_id else self.rng.randint(1, 9)
        outcome = self.offsets(version, [{**self.reference, "PartitionIndexes": [self.partition]}])
        yield Observation(f"OffsetFetch of {self.target}", outcome, version, read_only=True)

    def fetch_all_offsets(self) -> Observations:
        version = self.rng.randint(2, 10)
        yield Observation(
            "OffsetFetch of all topics", self.offsets(version, None), version, read_only=True
        )

    def delete_offset(self) -> Observations:
        has_offsets = bool(
            self.broker.call("OffsetFetch", 7, GroupId=self.group, Topics=None).Topics
        )
        topics = [{"Name": self.name, "Partitions": [{"PartitionIndex": self.partition}]}]
        response = self.broker.call("OffsetDelete", 0, GroupId=self.group, Topics=topics)
        result = response.Topics[0].Partitions[0] if succeeded(response) else response
        yield Observation(
            f"OffsetDelete in a group {'with' if has_offsets else 'without'} offsets",
            error(result),
            self.partition,
            read_only=not has_offsets,
        )
