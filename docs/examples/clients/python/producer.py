"""Writes ten orders, and fails unless all of them are acknowledged."""

import sys

from confluent_kafka import KafkaError, Message, Producer

errors: list[KafkaError] = []


def on_delivery(error: KafkaError | None, _message: Message) -> None:
    if error is not None:
        errors.append(error)


producer = Producer(
    {
        "bootstrap.servers": "127.0.0.1:9092",
        "acks": "all",
        "enable.idempotence": True,
        # Maps each key to the same partition as the Java client does.
        "partitioner": "murmur2_random",
    }
)
for order in range(10):
    key, value = f"customer-{order % 5}", f"order {order} from Python"
    producer.produce("orders", key=key, value=value, on_delivery=on_delivery)
    producer.poll(0)  # Runs the callbacks of earlier records.

pending = producer.flush(30)
if errors or pending:
    sys.exit(f"delivery failed: {pending} orders are still pending, errors: {errors}")
print("delivered 10 orders")
