"""A pytest fixture that starts a temporary broker, and a test that uses it.

`drave` must be on the PATH. requirements.txt has the libraries.
"""

import json
import subprocess
from collections.abc import Iterator

import pytest
from confluent_kafka import Consumer, Producer


@pytest.fixture(scope="session")
def bootstrap_servers() -> Iterator[str]:
    with subprocess.Popen(["drave", "up", "--temporary"], stdout=subprocess.PIPE) as drave:
        try:
            line = drave.stdout.readline()
            assert line, "drave exited before it was ready: see its standard error"
            yield json.loads(line)["bootstrap_servers"]
        finally:
            drave.terminate()


def test_a_consumer_group_receives_an_order(bootstrap_servers: str) -> None:
    common = {"bootstrap.servers": bootstrap_servers}
    with Producer(common) as producer:
        producer.produce("orders", b"hello")
        assert producer.flush(30) == 0

    with Consumer(common | {"group.id": "readers", "auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(["orders"])
        record = consumer.poll(30)
        assert record is not None
        assert record.value() == b"hello"
