"""Prints orders until Ctrl-C, and commits their offsets after it has processed them."""

import sys

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition


def text(data: bytes | None) -> str:
    return (data or b"").decode(errors="replace")


def on_commit(error: KafkaError | None, partitions: list[TopicPartition]) -> None:
    for failure in filter(None, [error, *(partition.error for partition in partitions)]):
        print(f"commit failed: {failure}", file=sys.stderr)


consumer = Consumer(
    {
        "bootstrap.servers": "127.0.0.1:9092",
        "group.id": "billing-python",
        "auto.offset.reset": "earliest",
        # The client commits in the background, but only the offsets that the loop has stored.
        "enable.auto.offset.store": False,
        "on_commit": on_commit,
    }
)
try:
    consumer.subscribe(["orders"])
    while True:
        message = consumer.poll(1.0)
        if message is None:
            continue
        if error := message.error():
            if error.fatal():
                raise KafkaException(error)
            print(f"consume failed: {error}", file=sys.stderr)
            continue
        print(f"{text(message.key())}: {text(message.value())}", flush=True)
        consumer.store_offsets(message)
except KeyboardInterrupt:
    pass
finally:
    consumer.close()  # Commits the stored offsets, and leaves the group.
