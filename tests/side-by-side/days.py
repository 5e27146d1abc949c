"""What happens on each day. After changing a day, measure it again with `run --kafka 3 DAY`."""

import signal
import time
from collections.abc import Callable

from brokers import NODES, Site
from clusters import wait_for
from confluent_kafka import Producer
from programs import (
    ConsoleConsumer,
    Day,
    Group,
    HttpProducers,
    NewShareGroup,
    Producers,
    Replay,
    ShareGroup,
    SlowConsumers,
    Streams,
    Topic,
    TransactionalProducers,
    Transactions,
)

CLIENTS = ("java", "librdkafka", "franz-go", "sarama", "kafkajs", "aiokafka")
# The default of sarama and aiokafka is acks=1.
PRODUCERS = [(it, acks) for it in CLIENTS for acks in ("default", "0", "1") if acks != "1" or it not in ("sarama", "aiokafka")]


def start_every_program(day: Day) -> list[Topic]:
    """The groups have their own topic, so that a slow producer does not count as their delay."""
    written, read = Topic(day, "out", 12), Topic(day, "in", 12)
    for client, acks in PRODUCERS:
        Producers(written, client, acks).send(50)
    Producers(read, "java").send(2000)
    day.flush()
    for client in ("java", "librdkafka"):
        Transactions(read, client)
    start_groups(read, workers=2)
    ShareGroup(read, "java", workers=2)
    for protocol in ("default", "streams"):
        Streams(read, "java", protocol, workers=2)
    day.settle()
    day.catch_up()
    return [written, read]


def start_groups(topic: Topic, workers: int) -> None:
    for client in CLIENTS:
        Group(topic, client, workers=workers)
    for client in ("java", "librdkafka"):
        Group(topic, client, "consumer", workers)


def flood(day: Day) -> None:
    """Producers write records of 10 kB to one partition, faster than the disks."""
    Producers(Topic(day, "one", 1), "librdkafka", "0").send(20_000, 10_000)
    day.catch_up()
    four = Topic(day, "four", 1)
    Producers(four, "librdkafka", workers=4).send(6_000, 10_000)
    day.flush()
    topic = Topic(day, "all", 1)
    for client, acks in PRODUCERS:
        Producers(topic, client, acks).send(2_500 if acks == "0" else 1_000, 10_000)
    if day.brokers.http_addresses():
        HttpProducers(topic, "http", "retry", workers=40).send(100, 10_000)
    # Reading now, while the producers wait for the disks, shortens the day.
    four.read_to_end()


def rolling_restart(day: Day) -> None:
    """librdkafka hangs if its group coordinator leaves the metadata before it has returned NOT_COORDINATOR."""
    topic = Topic(day, "offsets", 3)
    TransactionalProducers(topic, "librdkafka", workers=4)
    written, read = start_every_program(day)
    if day.brokers.http_addresses():
        HttpProducers(written, "http", workers=3)
    with day.steady_load(topic, written, read):
        for node in NODES:
            day.brokers.restart(node)
            time.sleep(8)


def workers_change(day: Day) -> None:
    """Each group grows from 3 to 4 workers, and then its oldest worker leaves."""
    topic = Topic(day, "in", 12)
    Producers(topic, "java").send(10_000)
    day.flush()
    start_groups(topic, workers=3)
    Transactions(topic, "java", workers=3)
    ShareGroup(topic, "java", workers=3)
    for protocol in ("default", "streams"):
        Streams(topic, "java", protocol, workers=3)
    day.settle()
    day.catch_up()
    with day.steady_load(topic):
        for it in day.all(Group):
            it.add(1)
        day.settle()
        for it in day.all(Group):
            it.remove_oldest()
        day.settle()


GROUP_TIMERS_MS = {
    **{f"group.{it}.heartbeat.interval.ms": 1000 for it in ("share", "share.min", "streams", "streams.min")},
    **{f"group.{it}.session.timeout.ms": 10_000 for it in ("streams", "streams.min")},
}


def share_groups(day: Day) -> None:
    """A new group starts on a busy topic. Another group grows from 20 to 24 workers."""
    # With one leader, the first delivery follows the first fetch of every partition.
    busy, jobs = Topic(day, "busy", 48, replicas=[1, 2, 3]), Topic(day, "jobs", 100)
    Producers(busy, "franz-go").send(500)
    Producers(jobs, "java").send(1000)
    day.flush()
    with day.steady_load(busy, rate=2000):
        day.wait([NewShareGroup(busy, "java", "10")], "start", lambda it: it.reads())
    day.catch_up()
    growing = ShareGroup(jobs, "java", workers=20)
    growing.calm_seconds = 4
    day.settle()
    day.catch_up()
    with day.steady_load(jobs):
        growing.add(4)
        day.settle()


def workers_exit(day: Day) -> None:
    """Console consumers leave their groups, and then one of four Streams instances is killed."""
    browsed, topic = Topic(day, "browsed", 1), Topic(day, "in", 4)
    Producers(browsed, "java").send(10)
    consoles = [ConsoleConsumer(browsed, "java", it) for it in ("default", "consumer")]
    streams = Streams(topic, "java", "streams", workers=3)
    streams.add(1, process="killed")
    day.settle()
    # The stores are empty until now, so only the failure can cause a restore.
    Producers(topic, "java").send(10_000)
    day.catch_up()
    for it in consoles:
        it.remove_oldest()
    day.wait(consoles, "stop", lambda it: it.workers[0].has_stopped)
    with day.steady_load(topic):
        streams.active.pop().driver.process.kill()
        day.settle()


def brokers_change(day: Day) -> None:
    """A fourth broker joins, gets replicas, and is decommissioned."""
    topics = start_every_program(day)
    day.brokers.add(4)
    day.brokers.await_in_sync()
    with day.steady_load(*topics):
        for nodes in ("2,3,4", "1,2,3"):
            for it in topics:
                day.brokers.reassign(it.name, nodes)
            time.sleep(5)
        day.brokers.decommission(4)


def distant_broker(day: Day) -> None:
    """Consumers also start on many partitions whose leader has a near and a distant follower."""
    wide = Topic(day, "wide", 300, replicas=[1, 2, 3])
    Producers(wide, "franz-go").send(3000)
    day.flush()
    # These clients look up the offset of each partition in a separate request. They start alone,
    # so that their times measure round trips and not the CPU.
    for client in ("librdkafka", "sarama"):
        Group(wide, client)
    day.catch_up()
    with day.steady_load(*start_every_program(day)):
        time.sleep(5)


def stopped_reader(day: Day) -> None:
    """Consumers are suspended in the middle of a backlog, while the other programs continue."""
    backlog, live = Topic(day, "backlog", 48), Topic(day, "live", 12)
    Producers(backlog, "librdkafka").send(2_000, 100_000)
    for client in CLIENTS:
        Producers(live, client).send(100)
    day.flush()
    start_groups(live, workers=1)
    day.settle()
    day.catch_up()

    def suspend_if_reading(group: Group) -> bool:
        if is_reading := bool(group.workers[0].reads):
            group.driver.process.send_signal(signal.SIGSTOP)
        return is_reading

    # The sessions of the other clients would expire on any cluster.
    readers = [Group(backlog, it, process="suspended") for it in ("java", "librdkafka", "franz-go", "kafkajs")]
    day.wait(readers, "start", suspend_if_reading)
    with day.steady_load(live):
        time.sleep(15)
    for it in readers:
        it.driver.process.send_signal(signal.SIGCONT)


SPEEDUP = 80
TIMERS_MS = {
    "connections.max.idle.ms": 600_000,
    "log.retention.check.interval.ms": 300_000,
    "transactional.id.expiration.ms": 604_800_000,
    "replica.park.after.ms": 30_000,
}


def idle_hour(day: Day) -> None:
    """The brokers' timers and the hour are shortened by the same factor."""
    topics = start_every_program(day)
    time.sleep(3600 / SPEEDUP)
    with day.steady_load(*topics):
        time.sleep(2)


def many_partitions(day: Day) -> None:
    topic = Topic(day, "wide", 1000)
    for client in CLIENTS:
        Producers(topic, client).send(2000)
        # Kafka needs seconds to open the new logs. The first client waits, whereas sarama would fail.
        day.flush()
    start_groups(topic, workers=2)
    ShareGroup(topic, "java", workers=2)
    day.settle()
    day.catch_up()
    with day.steady_load(topic):
        time.sleep(2)


def many_writers(day: Day) -> None:
    """kafka-go fails a record without a retry if its cached metadata has no leader for the partition."""
    topic = Topic(day, "out", 48)
    Producers(topic, "kafka-go", "all", workers=100).send(10)
    day.flush()
    with day.steady_load(topic):
        for node in NODES:
            day.brokers.restart(node)
            time.sleep(5)


def slow_consumers(day: Day) -> None:
    """Each slow consumer leaves a large response unread while it processes the previous one."""
    backlog, live = Topic(day, "backlog", 4, replicas=[1, 2, 3]), Topic(day, "live", 12)
    Producers(backlog, "librdkafka").send(1000, 100_000)
    Producers(live, "java").send(100)
    for client in ("java", "librdkafka"):
        Group(live, client)
    day.settle()
    day.catch_up()
    with day.steady_load(live):
        slow = SlowConsumers(backlog, "java", str(10 << 20), workers=16, process="slow")
        day.wait([slow], "catch up", lambda it: it.has_caught_up())


def fill_week(topic: Topic, expiry: float) -> None:
    """Writes a batch for each hour of the default retention. The oldest expires at `expiry`."""
    producer = Producer(topic.day.brokers.client_config() | {"linger.ms": 0, "batch.num.messages": 1, "enable.idempotence": True})
    hours = 7 * 24
    for hour in range(hours):
        producer.produce(topic.name, key=f"history:{hour}", timestamp=int(1000 * (expiry - 3600 * (hours - hour))))
    producer.flush()
    topic.read_to_end()
    assert len(topic.records) == hours, f"{topic.name} has {len(topic.records)} of {hours} records"


def replay(day: Day) -> None:
    """Groups are reset to the earliest offset, which passes the retention limit before they start."""
    by_size = Topic(day, "by-size", 1, config={"retention.bytes": "32000000", "segment.bytes": "8000000"})
    by_time = Topic(day, "by-time", 1)
    writer = Producers(by_size, "java")
    Producers(by_time, "java")
    # The topic's own consumer must see the first records before they are deleted.
    for count in (3000, 1200):
        writer.send(count, 10_000)
        day.catch_up()
    wait_for("retention to delete the first segment", by_size.log_start)
    expiry = time.time() + 10
    fill_week(by_time, expiry)
    groups = [Replay(topic, client, workers=0) for topic in (by_size, by_time) for client in ("java", "librdkafka")]
    assert time.time() < expiry, "the oldest record expired before the resets"
    writer.send(300, 10_000)
    day.flush()
    time.sleep(max(0, expiry - time.time()) + 4)
    for it in groups:
        it.start()
    day.settle()
    with day.steady_load(by_size, by_time):
        time.sleep(1)


def uneven_disks(day: Day) -> None:
    """The load exceeds the rate of broker 3's disk. The other follower stops while the ISR is full."""
    topic = Topic(day, "out", 1)
    for client in ("java", "librdkafka"):
        Producers(topic, client).send(10)
    day.flush()
    # The bulk producer is not part of the steady load, because a cluster may slow it down.
    with day.steady_load(topic), Producers(topic, "franz-go").bulk_load(mb_s=4):
        time.sleep(35)
        day.brokers.await_full_isr()
        day.brokers.kill(2, signal.SIGTERM)
        time.sleep(12)
    day.brokers.start(2)
    day.brokers.await_in_sync()


DAYS: dict[str, tuple[Callable[[Day], None], Site]] = {
    # The requests of the HTTP producers exceed their share of this memory.
    "flood": (flood, Site({"memory.max.bytes": 512 << 20}, disk_mb_s=dict.fromkeys(NODES, 20))),
    "rolling-restart": (rolling_restart, Site()),
    "workers-change": (workers_change, Site()),
    "share-groups": (share_groups, Site(GROUP_TIMERS_MS)),
    "workers-exit": (workers_exit, Site(GROUP_TIMERS_MS | {"offsets.retention.check.interval.ms": 3000})),
    "brokers-change": (brokers_change, Site()),
    "distant-broker": (distant_broker, Site(round_trip_ms=100)),
    "stopped-reader": (stopped_reader, Site()),
    "idle-hour": (idle_hour, Site({name: value // SPEEDUP for name, value in TIMERS_MS.items()})),
    "many-partitions": (many_partitions, Site()),
    "many-writers": (many_writers, Site()),
    # The default of the Helm chart.
    "slow-consumers": (slow_consumers, Site({"memory.max.bytes": 512 << 20})),
    "replay": (replay, Site({"log.retention.check.interval.ms": 1000})),
    "uneven-disks": (uneven_disks, Site(disk_mb_s={1: 5, 2: 5, 3: 3})),
}
