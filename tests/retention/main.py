"""Stock consumers stop for ten retention periods while brokers are killed, and must miss nothing.

Each group has a local and a tiered topic that name it in retention.groups. The stop is longer than
offsets.retention.minutes. A control group, which no topic names, must lose its records and offsets.
"""

import subprocess
import time

from clusters import (
    TIMEOUT_SECONDS,
    Cluster,
    drave_cluster,
    log,
    wait_for,
    work_directory,
)
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)

RETENTION_SECONDS = 8
PERIODS = 10
PARTITIONS = 2
RECORDS = 100
GROUPS = ["java-classic", "java-consumer", "java-share", "librdkafka-classic", "librdkafka-consumer"]
CONTROL = "control"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
FLAGS = [
    "--log-retention-check-interval-ms=500",
    "--offsets-retention-minutes=1",
    "--offsets-retention-check-interval-ms=2000",
    "--remote-log-manager-task-interval-ms=500",
]


def topics(group: str) -> list[str]:
    return [f"{group}-local", f"{group}-tiered"]


def values(topic: str, period: int) -> list[str]:
    return [f"{topic}/{period}/{number}" for number in range(RECORDS)]


def create(cluster: Cluster, group: str) -> None:
    local, tiered = topics(group)
    options = [f"--partitions={PARTITIONS}", f"--config=retention.ms={RETENTION_SECONDS * 1000}"]
    if group != CONTROL:
        options.append(f"--config=retention.groups={group}")
    cluster.run("topic", "create", local, *options)
    options += ["--config=remote.storage.enable=true", "--config=local.retention.ms=1000"]
    cluster.run("topic", "create", tiered, *options)
    if group.endswith("share"):
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        entry = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("group", group, incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result()
    else:
        for topic in topics(group):
            cluster.run("group", "reset-offsets", group, "--topic", topic, "--to-earliest")


def write(producer: Producer, period: int) -> None:
    for group in [*GROUPS, CONTROL]:
        for topic in topics(group):
            for number, value in enumerate(values(topic, period)):
                producer.produce(topic, value, partition=number % PARTITIONS)
    assert producer.flush(TIMEOUT_SECONDS) == 0


def read(cluster: Cluster, group: str, count: int) -> list[str]:
    client, protocol = group.split("-")
    if client == "java":
        command = [*JAVA, "Read", cluster.bootstrap, group, protocol, str(count)]
        return subprocess.check_output(command + topics(group), text=True, timeout=TIMEOUT_SECONDS).split()
    config = {"group.id": group, "group.protocol": protocol, "auto.offset.reset": "error"}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **config})
    consumer.subscribe(topics(group))
    found: list[str] = []
    while len(found) < count and (message := consumer.poll(TIMEOUT_SECONDS)) is not None:
        if message.error():
            raise KafkaException(message.error())
        found.append(message.value().decode())
    consumer.close()
    return found


def check_reads(cluster: Cluster, periods: range) -> None:
    for group in GROUPS:
        expected = [it for topic in topics(group) for period in periods for it in values(topic, period)]
        assert sorted(read(cluster, group, len(expected))) == sorted(expected), group
        log(f"{group} has read each of {len(expected)} records once")


def wait_for_deletion(cluster: Cluster, groups: list[str], periods: int) -> None:
    """Waits until exactly the records of the first `periods` are deleted."""

    def starts() -> set[int]:
        names = [topic for group in groups for topic in topics(group)]
        return {it["first_offset"] for topic in names for it in cluster.partitions(topic)}

    offset = periods * RECORDS // PARTITIONS
    wait_for(f"the logs of {groups} to start at {offset}", lambda: starts() == {offset})


def run(cluster: Cluster) -> None:
    for group in [*GROUPS, CONTROL]:
        create(cluster, group)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
    write(producer, 0)
    check_reads(cluster, range(1))
    for period in range(1, PERIODS + 1):
        node = period % 3 + 1
        cluster.kill(node)
        write(producer, period)
        time.sleep(RETENTION_SECONDS / 2)
        cluster.start(node)
        time.sleep(RETENTION_SECONDS / 2)
    wait_for_deletion(cluster, [CONTROL], PERIODS + 1)
    wait_for("the control's offsets to expire", lambda: CONTROL not in cluster.run("group", "list"))
    wait_for_deletion(cluster, GROUPS, 1)
    for group in GROUPS:
        evicted = [it["local_start_offset"] for it in cluster.tiers(topics(group)[1])]
        assert min(evicted) > RECORDS // PARTITIONS, f"{group} has no unread records in the bucket only"
    log("\n" + cluster.run("topic", "holds"))
    check_reads(cluster, range(1, PERIODS + 1))
    wait_for_deletion(cluster, GROUPS, PERIODS + 1)
    log("passed")


def main() -> None:
    with work_directory("retention") as work:
        (work / "bucket").mkdir()
        with drave_cluster(work / "drave", f"--remote-log-storage-url=file://{work}/bucket", *FLAGS) as cluster:
            run(cluster)


if __name__ == "__main__":
    main()
