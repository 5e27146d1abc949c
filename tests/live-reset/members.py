"""The driver of the Python clients; see main.py."""

import asyncio
import logging
import os
import sys
import threading
import time
from contextlib import suppress

from aiokafka import AIOKafkaConsumer
from aiokafka.errors import KafkaError
from confluent_kafka import Consumer, ShareConsumer
from kafka import KafkaConsumer
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor

BOOTSTRAP, CLIENT, *MODES = sys.argv[1:]
TOPIC = "orders"


def report(group: str, partition: int | None, offset: int | None) -> None:
    os.write(1, f"{group} {partition} {offset}\n".encode())


def seconds_left(value: bytes | None) -> float:
    return max(0, int(value or 0) - time.time())


def librdkafka(group: str, instance: str | None) -> None:
    settings = {"bootstrap.servers": BOOTSTRAP, "group.id": group}
    if instance:
        settings["group.instance.id"] = instance
    if "cooperative" in group:
        settings["partition.assignment.strategy"] = "cooperative-sticky"
    if "consumer" in group:
        settings["group.protocol"] = "consumer"
    is_share = "share" in group
    consumer = ShareConsumer(settings) if is_share else Consumer(settings)
    consumer.subscribe([TOPIC])
    while True:
        for record in consumer.poll(1) if is_share else [consumer.poll(1)]:
            if record is not None and record.error():
                print(group, record.error(), file=sys.stderr)
            elif record is not None:
                report(group, record.partition(), record.offset())
                time.sleep(seconds_left(record.value()))


def kafka_python(group: str, instance: str | None) -> None:
    cooperative = {"partition_assignment_strategy": [CooperativeStickyAssignor]}
    for record in KafkaConsumer(
        TOPIC,
        bootstrap_servers=BOOTSTRAP.split(","),
        group_id=group,
        group_instance_id=instance,
        **(cooperative if "cooperative" in group else {}),
    ):
        report(group, record.partition, record.offset)
        time.sleep(seconds_left(record.value))


def aiokafka(group: str, instance: str | None) -> None:
    async def consume() -> None:
        async with AIOKafkaConsumer(
            TOPIC,
            bootstrap_servers=BOOTSTRAP,
            group_id=group,
            group_instance_id=instance,
            enable_auto_commit="manual" not in group,
        ) as consumer:
            while True:
                for partition, records in (await consumer.getmany(timeout_ms=1000)).items():
                    for record in records:
                        report(group, record.partition, record.offset)
                    await asyncio.sleep(seconds_left(records[-1].value))
                    if "manual" in group:
                        with suppress(KafkaError):
                            await consumer.commit({partition: records[-1].offset + 1})

    asyncio.run(consume())


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(threadName)s %(message)s")
member = {"librdkafka": librdkafka, "kafka-python": kafka_python, "aiokafka": aiokafka}[CLIENT]
for argument in MODES:
    # MODE:NAME selects one of the two members.
    mode, _, only = argument.partition(":")
    for name in only or "ab":
        arguments = [f"{CLIENT}.{mode}", name if "static" in mode else None]
        threading.Thread(target=member, args=arguments, name=f"{mode}-{name}").start()
threading.Event().wait()
