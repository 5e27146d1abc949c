#!/usr/bin/python3
"""Writes numbers with acks=all until a file exists, then checks that every acknowledged one can be read, once.

usage: client BOOTSTRAP TOPIC FILE
"""

import sys
import time
import uuid
from collections import Counter
from functools import partial
from pathlib import Path

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)

WRITE_SECONDS_MAX = 1800
READ_SECONDS_MAX = 120


def write(bootstrap: str, topic: str, stop: Path) -> tuple[list[bytes], int, float]:
    """Returns what was acknowledged, how many records were not, and the longest wait."""
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": True})
    waits: dict[bytes, float] = {}

    def delivered(value: bytes, sent: float, error: KafkaError | None, _: Message) -> None:
        if error is None:
            waits[value] = time.monotonic() - sent

    run, count = uuid.uuid4().hex, 0
    end = time.monotonic() + WRITE_SECONDS_MAX
    while not stop.exists() and time.monotonic() < end:
        value = f"{run}-{count}".encode()
        producer.produce(topic, key=value, value=value, on_delivery=partial(delivered, value, time.monotonic()))
        count += 1
        producer.poll(0)
        time.sleep(0.02)
    producer.flush(READ_SECONDS_MAX)
    return list(waits), count - len(waits), max(waits.values(), default=0)


def read(bootstrap: str, topic: str) -> Counter[bytes | None]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "check", "enable.partition.eof": True})
    left = set(consumer.list_topics(topic, timeout=READ_SECONDS_MAX).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in left])
    found: Counter[bytes | None] = Counter()
    end = time.monotonic() + READ_SECONDS_MAX
    while left and time.monotonic() < end:
        if (message := consumer.poll(1)) is None:
            continue
        if (error := message.error()) is None:
            found[message.value()] += 1
        elif error.code() == KafkaError._PARTITION_EOF:
            left.discard(message.partition())
    consumer.close()
    return found


def main(bootstrap: str, topic: str, stop: str) -> int:
    acknowledged, failed, longest = write(bootstrap, topic, Path(stop))
    found = read(bootstrap, topic)
    lost = sum(found[value] == 0 for value in acknowledged)
    twice = sum(found[value] > 1 for value in acknowledged)
    print(f"{len(acknowledged)} acknowledged, {failed} failed, {lost} lost, {twice} twice; longest wait {longest:.1f} s")
    return int(not acknowledged or failed + lost + twice > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
