"""A Kafka or drave cluster for one day, and the operator's procedures."""

import ctypes
import os
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from clusters import DRAVE, ROOT, TIMEOUT_SECONDS, Cluster, log, wait_for
from confluent_kafka import (
    Consumer,
    ElectionType,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from workers import EXIT_WITH_PARENT

NODES = (1, 2, 3)
SYS_PIDFD_OPEN = 434
# The two ends of link.py, which exist only in the suite's namespaces.
NEAR, FAR = "10.9.0.1", "10.9.0.2"


@dataclass
class Site:
    """The differences from three neighbouring brokers with default settings."""

    settings: dict[str, int] = field(default_factory=dict)
    # By broker. Limits only syncs. Kafka acknowledges records from the page cache.
    disk_mb_s: dict[int, int] = field(default_factory=dict)
    # Between broker 3 and everything else, including the clients.
    round_trip_ms: int = 0


class Brokers(Cluster):
    def __init__(self, directory: Path, site: Site, cleanup: ExitStack) -> None:
        super().__init__(type(self).__name__, directory, {it: it * 1000 + 18092 for it in (*NODES, 4)})
        self.site = site
        self.hosts = dict.fromkeys(self.ports, NEAR if site.round_trip_ms else "127.0.0.1")
        self.wrappers = {it: [*EXIT_WITH_PARENT] for it in self.ports}
        for node, rate in site.disk_mb_s.items():
            self.wrappers[node] += ["env", f"LD_PRELOAD={os.environ['BUILT']}/slow_disk.so", f"SLOW_DISK_MB_S={rate}"]
        if site.round_trip_ms:
            self.move_away(3, cleanup)
        self.bootstrap = ",".join(map(self.address, NODES))
        cleanup.callback(self.stop)
        # The distant broker is the oldest process, so a choice by uptime is the worst choice.
        for node in reversed(NODES):
            self.add(node)
            time.sleep(1.5 if self.hosts[node] == FAR else 0)
        self.await_in_sync()
        # Kafka creates its internal topics at their first use, which must not count as a delay.
        Producer(self.client_config() | {"transactional.id": "first"}).init_transactions(TIMEOUT_SECONDS)
        with closing(Consumer(self.client_config() | {"group.id": "first"})) as consumer, suppress(KafkaException):
            consumer.committed([TopicPartition("first", 0)], TIMEOUT_SECONDS)

    def server_command(self, node: int) -> list[str]:
        raise NotImplementedError

    def decommission(self, node: int) -> None:
        raise NotImplementedError

    def http_addresses(self) -> str:
        """Kafka has none."""
        return ""

    def is_ready(self, node: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.hosts[node], self.ports[node])) == 0

    def move_away(self, node: int, cleanup: ExitStack) -> None:
        command = [sys.executable, str(Path(__file__).with_name("link.py")), NEAR, FAR, str(self.site.round_trip_ms)]
        link = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert link.stdout and link.stdout.readline(), "link.py has failed"
        self.hosts[node] = FAR
        self.wrappers[node] += ["nsenter", "--net", f"--target={link.pid}"]

    def address(self, node: int, listener: int = 0) -> str:
        return f"{self.hosts[node]}:{self.ports[node] + listener}"

    def peers(self, *nodes: int) -> str:
        return ",".join(f"{it}@{self.address(it, 1)}" for it in sorted({*NODES, *nodes}))

    def client_config(self) -> dict[str, Any]:
        return {"bootstrap.servers": self.bootstrap, "log_level": 0}

    def add(self, node: int) -> None:
        self.commands[node] = self.wrappers[node] + self.server_command(node)
        self.start(node)

    def kill(self, node: int, how: int = signal.SIGKILL) -> None:
        # Python lacks `os.pidfd_open` if it was built with old kernel headers, as conda-forge's is.
        pidfd = ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, self.pids[node], 0)
        if pidfd >= 0:
            with open(pidfd) as process, suppress(ProcessLookupError):
                os.kill(self.pids[node], how)
                assert select.select([process], [], [], TIMEOUT_SECONDS)[0], f"broker {node} does not exit"
        del self.pids[node]

    def await_in_sync(self, *topics: str) -> None:
        wait_for("the brokers to be ready", lambda: all(map(self.is_ready, self.pids)))
        self.admin = AdminClient(self.client_config())
        self.await_full_isr(*topics)

    def await_full_isr(self, *topics: str) -> None:
        def is_in_sync() -> bool:
            with suppress(KafkaException):
                metadata = self.admin.list_topics(timeout=5)
                partitions = [it for topic in metadata.topics.values() for it in topic.partitions.values()]
                is_complete = set(metadata.brokers) == set(self.pids) and set(topics) <= set(metadata.topics)
                return is_complete and all(it.leader > 0 and len(it.isrs) == len(it.replicas) for it in partitions)
            return False

        wait_for("all replicas to be in sync", is_in_sync)

    def restart(self, node: int) -> None:
        log(f"restarting broker {node}")
        self.kill(node, signal.SIGTERM)
        # A JVM needs seconds to start. Without a pause, clients might not notice drave's restart.
        time.sleep(3)
        self.start(node)
        self.await_in_sync()
        self.elect_preferred_leaders()

    def elect_preferred_leaders(self) -> None:
        """drave does this automatically."""

    def create(self, topic: str, partitions: int, replicas: list[int] | None, config: dict[str, str]) -> None:
        """Both clusters get the same placement, so that a reassignment moves the same leaders."""
        placement = [replicas or [*NODES[it % 3 :], *NODES[: it % 3]] for it in range(partitions)]
        self.admin.create_topics([NewTopic(topic, partitions, replica_assignment=placement, config=config)])[topic].result()
        self.await_in_sync(topic)

    def reassign(self, topic: str, nodes: str) -> None:
        log(f"reassigning {topic} to brokers {nodes}")
        self.run("topic", "reassign", topic, "--brokers", nodes)
        self.elect_preferred_leaders()

    def configure_group(self, group: str, name: str, value: str) -> None:
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("group", group, incremental_configs=[entry])
        self.admin.incremental_alter_configs([resource])[resource].result()


class Drave(Brokers):
    def server_command(self, node: int) -> list[str]:
        settings = {
            "node.id": node,
            "data": self.directory / f"data{node}",
            "cluster.id.file": "",
            "listen": self.address(node),
            "peer.listen": self.address(node, 1),
            "http.listen": self.address(node, 2),
            "rest.listen": self.address(node, 4),
            "peers": self.peers(node),
            **self.site.settings,
        }
        return [DRAVE, "server", *(f"--{name.replace('.', '-')}={value}" for name, value in settings.items())]

    def http_addresses(self) -> str:
        return ",".join(self.address(it, 4) for it in NODES)

    def is_ready(self, node: int) -> bool:
        with suppress(OSError), closing(HTTPConnection(self.address(node, 2), timeout=5)) as connection:
            connection.request("GET", "/health?in-sync")
            return connection.getresponse().status == 200
        return False

    def decommission(self, node: int) -> None:
        self.run("cluster", "drain", node)
        self.kill(node, signal.SIGTERM)
        self.run("cluster", "remove", node)


class Kafka(Brokers):
    def server_command(self, node: int) -> list[str]:
        is_voter = node in NODES
        settings = {
            "node.id": node,
            "log.dirs": self.directory / f"data{node}",
            "process.roles": "broker,controller" if is_voter else "broker",
            "listeners": f"PLAINTEXT://{self.address(node)}" + (f",CONTROLLER://{self.address(node, 1)}" if is_voter else ""),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": self.peers(),
            "default.replication.factor": 3,
            "min.insync.replicas": 2,
            # With 50 partitions each, a restart would starve the clients on a small machine.
            **{f"{it}.num.partitions": 6 for it in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")},
            **self.site.settings,
        }
        file = self.directory / f"{node}.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        # On a small machine, the optimizing compiler would take most of a short day's CPU time.
        java = [str(ROOT / "benches/kafka/cluster"), "java", "-XX:TieredStopAtLevel=1"]
        subprocess.check_output([*java, "kafka.tools.StorageTool", "format", "-t", "a" * 21 + "g", "-c", file], stderr=subprocess.STDOUT)
        return [*java, "kafka.Kafka", str(file)]

    def elect_preferred_leaders(self) -> None:
        """Kafka would do this within 5 minutes. Both clusters must have the same leader changes."""
        self.admin.elect_leaders(ElectionType.PREFERRED).result()

    def decommission(self, node: int) -> None:
        self.kill(node, signal.SIGTERM)
