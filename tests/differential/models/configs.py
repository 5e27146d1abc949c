"""Valid and invalid changes to the configs of a topic and of a group."""

from typing import Any

from client import GROUP_RESOURCE, TOPIC_RESOURCE, error, succeeded, unique
from model import Model, Observation, Observations, Operations

OPERATIONS = {"set": 0, "delete": 1, "append": 2, "subtract": 3}
DYNAMIC_SOURCES = {TOPIC_RESOURCE: 1, GROUP_RESOURCE: 8}
# Values on both sides of each bound.
VALUES = {
    TOPIC_RESOURCE: {
        "cleanup.policy": [
            "compact",
            "delete",
            "compact,delete",
            "delete, compact",
            "delete,delete",
            "",
        ],
        "compression.type": ["producer", "uncompressed", "zstd", "gzip", "none", "LZ4"],
        "compression.gzip.level": ["-1", "0", "1", "9", "10"],
        "compression.lz4.level": ["0", "1", "17", "18"],
        "compression.zstd.level": ["-5", "22", "23"],
        "delete.retention.ms": ["-1", "0", "1000"],
        "flush.messages": ["0", "1"],
        "index.interval.bytes": ["-1", "0"],
        "leader.replication.throttled.replicas": ["", "*", "0:1", "0:1,1:1", "0"],
        "max.compaction.lag.ms": ["0", "1", "5000"],
        "min.compaction.lag.ms": ["-1", "0", "9000"],
        "max.message.bytes": ["-1", "0", "2000000", "2147483648"],
        "message.timestamp.type": ["CreateTime", "LogAppendTime", "createtime"],
        "message.timestamp.after.max.ms": ["-1", "0", "1000"],
        "message.timestamp.before.max.ms": ["-1", "0", "1000"],
        "min.cleanable.dirty.ratio": ["-0.1", "0", "0.25", "1", "1.1"],
        "min.insync.replicas": ["0", "1", "3"],
        "preallocate": ["true", "FALSE", "1"],
        "retention.bytes": ["-2", "-1", "0", "1000000"],
        "retention.ms": ["-2", "-1", "0", " 1000 ", "+5", "1.5", "9223372036854775807", ""],
        "segment.bytes": ["1048575", "1048576", "2147483648"],
        "segment.ms": ["0", "1", "60000"],
        "unclean.leader.election.enable": ["false", "true"],
        "unknown": ["1"],
    },
    GROUP_RESOURCE: {
        **{
            f"{kind}.{name}": values
            for kind in ("consumer", "share", "streams")
            for name, values in (
                ("session.timeout.ms", ["44999", "45000", "600000", "600001"]),
                ("heartbeat.interval.ms", ["4999", "5000", "15000", "15001"]),
            )
        },
        "share.auto.offset.reset": [
            "earliest",
            "latest",
            "by_duration:PT1H",
            "by_duration:1",
            "none",
        ],
        "share.delivery.count.limit": ["1", "2", "10", "11"],
        "share.isolation.level": ["read_committed", "read_uncommitted", "READ_COMMITTED"],
        "share.partition.max.record.locks": ["99", "100", "4000", "4001"],
        "share.record.lock.duration.ms": ["14999", "15000", "60000", "60001"],
        "share.renew.acknowledge.enable": ["true", "false"],
        "streams.initial.rebalance.delay.ms": ["-1", "0", "1000"],
        "streams.num.standby.replicas": ["-1", "0", "2", "3"],
        "unknown": ["1"],
    },
}


class Configs(Model):
    steps = 100

    def set_up(self) -> None:
        self.name = unique("resource")
        self.kind = self.pick({TOPIC_RESOURCE: 2, GROUP_RESOURCE: 1})
        # Few keys per sequence, so that the changes affect each other.
        self.keys = self.rng.sample(list(VALUES[self.kind]), 8)
        if self.kind == TOPIC_RESOURCE:
            self.broker.create_topic(self.name)

    def tear_down(self) -> None:
        self.broker.delete_topics(self.name)

    def operations(self) -> Operations:
        return {self.alter: 8, self.replace: 1, self.alter_invalid: 1, self.describe: 2}

    def step(self) -> Observations:
        self.key = self.rng.choice(self.keys)
        self.value = self.pick({self.rng.choice(VALUES[self.kind][self.key]): 10, "text": 1})
        self.config = {"Name": self.key, "Value": self.value}
        return super().step()

    def request(self, api: str, label: str, **values: Any) -> Observations:
        validates = self.chance(0.4)
        resource = {
            "ResourceType": self.kind,
            "ResourceName": self.name,
            "Configs": [self.config],
            **values,
        }
        result = self.broker.call(api, 1, Resources=[resource], ValidateOnly=validates).Responses[0]
        yield Observation(
            label,
            error(result),
            f"{api} of type {self.kind}{', validate only' * validates}",
            read_only=validates,
        )
        if succeeded(result) and not validates:
            self.broker.await_metadata()
        yield from self.describe()

    def alter(self) -> Observations:
        operation = self.pick({"set": 8, "delete": 2, "append": 1, "subtract": 1})
        label = f"{operation} {self.key}" + ("" if operation == "delete" else f"={self.value!r}")
        if (operation, self.key) == ("subtract", "cleanup.policy"):
            policies = self.broker.describe_config(self.kind, self.name, self.key).Configs[0].Value
            if set(policies.split(",")) <= set(self.value.split(",")):
                label = "subtract every cleanup.policy"
        return self.request(
            "IncrementalAlterConfigs",
            label,
            Configs=[{**self.config, "ConfigOperation": OPERATIONS[operation]}],
        )

    def replace(self) -> Observations:
        return self.request("AlterConfigs", f"set {self.key}={self.value!r}")

    def alter_invalid(self) -> Observations:
        api = self.rng.choice(["AlterConfigs", "IncrementalAlterConfigs"])
        problem, values = self.rng.choice(
            [
                ("a duplicate key", {"Configs": [self.config] * 2}),
                ("a null value", {"Configs": [{"Name": self.key, "Value": None}]}),
                ("an empty name", {"ResourceName": "", "Configs": []}),
                ("an unknown resource type", {"ResourceType": 77}),
                (
                    "a missing topic",
                    {"ResourceType": TOPIC_RESOURCE, "ResourceName": "missing", "Configs": []},
                ),
            ]
        )
        return self.request(api, f"{api} with {problem}", **values)

    def describe(self) -> Observations:
        result = self.broker.describe_config(self.kind, self.name, self.key)
        outcome = [
            (it.Value, it.ConfigSource == DYNAMIC_SOURCES[self.kind], it.ConfigType, it.ReadOnly)
            for it in result.Configs
        ]
        yield Observation(
            f"describe {self.key}", outcome if succeeded(result) else error(result), read_only=True
        )
