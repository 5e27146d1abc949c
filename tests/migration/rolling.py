"""Follows the rolling cutover in docs/MIGRATING.md, in its order and with its commands.

An application with the client's default settings writes a receipt for each order, and ignores
delivery errors. Start it with tests/migration/run.

These producers are not idempotent, so they can repeat records if an overloaded machine causes a
leader change. That fails the test too. producers.log then shows the error that they have retried.
"""

import logging
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from clients import PARTITIONS, read
from clusters import (
    ROOT,
    TIMEOUT_SECONDS,
    Cluster,
    drave_cluster,
    kafka_cluster,
    log,
    wait_for,
    work_directory,
)
from confluent_kafka import Consumer, Producer

ORDERS, RECEIPTS = "orders", "receipts"
Work = Callable[[Cluster, Producer, list[bytes], threading.Event], None]


def order(_: Cluster, producer: Producer, sent: list[bytes], stop: threading.Event) -> None:
    while not stop.is_set():
        sent.append(b"%d" % len(sent))
        producer.produce(ORDERS, sent[-1])
        time.sleep(0.02)


def mail(cluster: Cluster, producer: Producer, sent: list[bytes], stop: threading.Event) -> None:
    config = {"group.id": "mailer", "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": cluster.bootstrap, **config})) as consumer:
        consumer.subscribe([ORDERS])
        while not stop.is_set():
            if (record := consumer.poll(0.1)) and not record.error():
                sent.append(record.value())
                producer.produce(RECEIPTS, sent[-1])


class Application:
    """A client that runs against one cluster at a time."""

    def __init__(self, work: Work) -> None:
        self.work, self.running = work, ExitStack()
        self.sent: list[bytes] = []

    def deploy(self, cluster: Cluster) -> None:
        """Restarts the client, and waits until it has sent more records."""
        self.close()
        logger = logging.getLogger(f"{self.work.__name__} in {cluster.name}")
        config = {"bootstrap.servers": cluster.bootstrap, "debug": "msg", "logger": logger}
        producer, stop = Producer(config), threading.Event()
        self.running.callback(producer.flush, TIMEOUT_SECONDS)
        pool, before = self.running.enter_context(ThreadPoolExecutor(1)), len(self.sent)
        self.running.callback(pool.submit(self.work, cluster, producer, self.sent, stop).result)
        self.running.callback(stop.set)
        wait_for(f"records for {cluster.name}", lambda: len(self.sent) > before + 100)

    def close(self) -> None:
        self.running.close()


def steps() -> list[str]:
    manual = (ROOT / "docs/MIGRATING.md").read_text()
    section = manual.split("\n### Rolling cutover\n")[1].split("\n#")[0]
    return [" ".join(it.split()) for it in re.split(r"\n\d\. ", section)[1:]]


def check_each_once(kafka: Cluster, drave: Cluster, topic: str, values: list[bytes]) -> None:
    """A failure names the cluster that has accepted each copy of a repeated record."""
    copied, records = read(kafka, [topic]), read(drave, [topic])
    counts = Counter(it.value for it in records.values())
    repeats = [
        f"{it.value!r} at {at.partition}:{at.offset} in {(kafka if at in copied else drave).name}"
        for at, it in records.items()
        if counts[it.value] > 1
    ]
    missing = set(values) - counts.keys()
    assert counts == Counter(values), f"{topic} lacks {len(missing)} records, and repeats {repeats}"


def cut_over(kafka: Cluster, drave: Cluster) -> None:
    create = ["topic", "create", "--if-not-exists", f"--partitions={PARTITIONS}", ORDERS, RECEIPTS]
    wait_for("three Kafka brokers", lambda: kafka.run(*create))
    with closing(Application(order)) as shop, closing(Application(mail)) as mailer:
        shop.deploy(kafka)
        mailer.deploy(kafka)
        drave.run("mirror", "create", "old", "--from", kafka.bootstrap)
        drave.run("mirror", "describe", "old", "--wait")
        # The default delivery.timeout.ms of 5 minutes satisfies the first step.
        actions: dict[str, Callable[[], None]] = {
            "Stop the consumers": mailer.close,
            "Start the consumers": lambda: mailer.deploy(drave),
            "Redeploy the other producers": lambda: shop.deploy(drave),
        }
        for step in steps():
            log(step.split(". ")[0])
            for words in [it for it in actions if step.startswith(it)]:
                actions.pop(words)()
            for command in re.findall(r"`drave ([^`]+)`", step):
                drave.run(*command.split())
        assert not actions, f"the manual lacks these steps: {list(actions)}"
        shop.close()
        wait_for("the last order", lambda: set(mailer.sent) == set(shop.sent))
    check_each_once(kafka, drave, ORDERS, shop.sent)
    repeated = Counter(mailer.sent) - Counter(shop.sent)
    assert not repeated, f"the group has read these orders again: {list(repeated)}"
    check_each_once(kafka, drave, RECEIPTS, shop.sent)
    account = drave.query("mirror", "describe", "old", "--wait")["account"]
    assert account == [], f"the cutover was exact, but its account is {account}"
    log(f"{len(shop.sent)} orders have one receipt each, and the account is empty")


def main() -> None:
    os.environ.update(HEAP="400m", JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1")
    with (
        work_directory("rolling") as work,
        kafka_cluster(work / "kafka") as kafka,
        drave_cluster(work / "drave") as drave,
    ):
        logging.basicConfig(filename=work / "producers.log", level=logging.DEBUG)
        cut_over(kafka, drave)
    log("rolling cutover: passed")


if __name__ == "__main__":
    main()
