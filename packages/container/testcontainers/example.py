"""A broker for one test, by Testcontainers. requirements.txt has the libraries, `make container` makes the image."""

import socket

from confluent_kafka import Producer
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HttpWaitStrategy


def report(error, record):
    print(error or f"written at offset {record.offset()}")


# The broker tells clients its port, so that has to be known before the start.
with socket.socket() as free:
    free.bind(("127.0.0.1", 0))
    port = free.getsockname()[1]
broker = (
    DockerContainer("drave")
    .with_bind_ports(9092, port)
    .with_env("DRAVE_ADVERTISE", f"localhost:{port}")
    .with_exposed_ports(9644)
    .waiting_for(HttpWaitStrategy(9644, "/health"))
)
with broker, Producer({"bootstrap.servers": f"localhost:{port}"}) as producer:
    producer.produce("orders", "hello", on_delivery=report)
    producer.flush(30)
