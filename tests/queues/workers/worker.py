"""Workers with librdkafka's share consumer. ../jobs.py describes the arguments and the output."""

import os
import sys
import threading
import time
import traceback

from confluent_kafka import AcknowledgeType, KafkaException, Message, ShareConsumer

INVALID_RECORD_STATE = 121


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def step(record: Message) -> list[str]:
    steps: list[str] = record.value().decode().split()
    return steps[: record.delivery_count()][-1].split(":")


def outcome(error: KafkaException | None) -> str:
    if error is None:
        return "confirmed"
    return "refused" if error.args[0].code() == INVALID_RECORD_STATE else "unknown"


def work(worker: int) -> None:
    _, bootstrap, name, _, records_max = sys.argv
    settings = {"bootstrap.servers": bootstrap, "group.id": name, "max.poll.records": records_max}
    consumer = ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"})
    consumer.subscribe([name])
    while True:
        records, received = list(consumer.poll(1)), now_ms()
        for record in records:
            assert not record.error(), record.error()
            time.sleep(int(step(record)[1]) / 1000)
        sent = now_ms()
        for record in records:
            consumer.acknowledge(record, AcknowledgeType[step(record)[0]])
        outcomes = {at.partition: outcome(error) for at, error in consumer.commit_sync().items()}
        for it in records:
            words = f"librdkafka-{worker} {(it.key() or b'-').decode()} {step(it)[0]} {outcomes.get(it.partition(), 'unknown')}"
            os.write(1, f"{words} {it.partition()} {it.offset()} {it.delivery_count()} {received} {sent} {now_ms()}\n".encode())


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = fail
for number in range(int(sys.argv[3])):
    threading.Thread(target=work, args=[number]).start()
