"""Starts one Kafka broker and one drave broker on loopback, with equivalent settings."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from client import GROUP_RESOURCE, LONG_MS, Client, config_list, poll, succeeded, unique
from wire import LIBS, encode_batch

GROUP_TYPES = ("consumer", "share", "streams")
COMMON_SETTINGS = {
    # Otherwise the heartbeat that receives a new assignment depends on timing.
    **{f"group.{kind}.assignment.interval.ms": 0 for kind in GROUP_TYPES},
    "group.initial.rebalance.delay.ms": 0,
    "group.streams.initial.rebalance.delay.ms": 0,
    **{
        f"group.{kind}.{bound}session.timeout.ms": LONG_MS
        for kind in GROUP_TYPES
        for bound in ("", "max.")
    },
}
KAFKA_SETTINGS = {
    "process.roles": "broker,controller",
    "node.id": 1,
    "controller.listener.names": "CONTROLLER",
    "controller.quorum.append.linger.ms": 0,
    "broker.session.timeout.ms": LONG_MS,
    "offsets.topic.replication.factor": 1,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 300,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    **{f"group.{kind}.assignor.offload.enable": "false" for kind in GROUP_TYPES},
}
JAVA = [
    "java",
    "-Xmx768m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    "-cp",
    f"{LIBS}/*",
]


class Broker(Client):
    """A worker's connection, with two non-empty topics that the worker's sequences reuse."""

    def __init__(self, port: int, is_kafka: bool) -> None:
        super().__init__(port)
        self.is_kafka = is_kafka
        self.barrier_group, self.barriers = unique("barrier"), 0
        self.transactional_id = unique("transaction")
        self.topics = [unique("a"), unique("b")]
        self.topic_ids = [self.create_topic(it) for it in self.topics]
        for topic in self.topics:
            self.produce(topic, encode_batch(["first"]))

    def await_metadata(self) -> None:
        """Waits until Kafka has applied all acknowledged metadata changes.

        Kafka serves a metadata image before its partitions and coordinators have seen the image.
        They have seen it once the next image is served. drave must not need this barrier.
        """
        for _ in range(2 if self.is_kafka else 0):
            self.publish_metadata_image()

    def publish_metadata_image(self) -> None:
        self.barriers += 1
        group, key, value = (
            self.barrier_group,
            "consumer.session.timeout.ms",
            str(LONG_MS - self.barriers),
        )
        self.configure_group(group, {key: value})
        poll(lambda: self.describe_config(GROUP_RESOURCE, group, key).Configs[0].Value == value)

    def await_leaders(self, topic: str) -> None:
        self.await_metadata()
        partitions = range(len(self.metadata(topic).Partitions))
        poll(lambda: all(succeeded(self.list_offset(topic, partition=it)) for it in partitions))

    def create_topic(
        self, name: str, partitions: int = 1, configs: dict[str, str] | None = None
    ) -> bytes:
        topic = {
            "Name": name,
            "NumPartitions": partitions,
            "ReplicationFactor": 1,
            "Configs": config_list(configs or {}),
        }
        created = self.call("CreateTopics", 7, Topics=[topic]).Topics[0]
        assert succeeded(created), created
        self.await_leaders(name)
        return created.TopicId

    def add_partition(self, topic: str) -> None:
        wanted = {
            "Name": topic,
            "Count": len(self.metadata(topic).Partitions) + 1,
            "Assignments": None,
        }
        self.call("CreatePartitions", 3, Topics=[wanted], TimeoutMs=60_000)
        self.await_leaders(topic)

    def delete_topics(self, *names: str) -> None:
        self.call("DeleteTopics", 5, TopicNames=names, TimeoutMs=60_000)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [it.getsockname()[1] for it in sockets]


def has_coordinators(port: int) -> bool:
    with contextlib.suppress(OSError):
        client = Client(port)
        keys = ["group", "transaction", f"group:{'A' * 22}:0"]
        found = [
            client.call("FindCoordinator", 6, KeyType=kind, CoordinatorKeys=[key])
            for kind, key in enumerate(keys)
        ]
        # The share coordinator is requested only so that Kafka creates its topic.
        return all(succeeded(it.Coordinators[0]) for it in found[:2]) and all(
            succeeded(client.call(api, 0)) for api in ("ListGroups", "ListTransactions")
        )
    return False


@contextlib.contextmanager
def running(command: list[str], port: int, log: Path) -> Iterator[int]:
    with (
        log.open("w") as output,
        subprocess.Popen(command, stdout=output, stderr=output) as process,
    ):
        try:
            poll(lambda: process.poll() is not None or has_coordinators(port), seconds=300)
            assert process.poll() is None, f"{command[0]} did not start:\n{log.read_text()}"
            yield port
        finally:
            process.kill()


def kafka(directory: Path) -> contextlib.AbstractContextManager[int]:
    port, controller_port = free_ports(2)
    settings = {
        **COMMON_SETTINGS,
        **KAFKA_SETTINGS,
        "log.dirs": directory / "kafka",
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}",
    }
    properties = directory / "kafka.properties"
    properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    subprocess.check_output(
        [*JAVA, "kafka.tools.StorageTool", "format", "-t", "a" * 21 + "g", "-c", properties]
    )
    return running([*JAVA, "kafka.Kafka", str(properties)], port, directory / "kafka.log")


def drave(directory: Path) -> contextlib.AbstractContextManager[int]:
    port, peer_port, http_port = free_ports(3)
    settings = {
        **COMMON_SETTINGS,
        "node.id": 1,
        "data": directory / "drave",
        "listen": f"127.0.0.1:{port}",
        "cluster.id.file": "",
        "peer.listen": f"127.0.0.1:{peer_port}",
        "http.listen": f"127.0.0.1:{http_port}",
        "peers": f"1@127.0.0.1:{peer_port}",
    }
    flags = [f"--{name.replace('.', '-')}={value}" for name, value in settings.items()]
    return running([os.environ["DRAVE"], "server", *flags], port, directory / "drave.log")
