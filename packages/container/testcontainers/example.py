"""A broker for one test, by Testcontainers. The argument `kraft` selects the module's KRaft mode.

requirements.txt has the libraries, `make container` makes the image.
"""

import sys

from confluent_kafka import Consumer, Producer
from testcontainers.community.kafka import KafkaContainer

broker = KafkaContainer("drave-testcontainers:8.0.0")
if "kraft" in sys.argv[1:]:
    broker.with_kraft()
with broker:
    common = {"bootstrap.servers": broker.get_bootstrap_server()}
    with Producer(common) as producer:
        producer.produce("orders", "hello")
        producer.flush(30)
    with Consumer(common | {"group.id": "readers", "auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(["orders"])
        record = consumer.poll(60)
        consumer.commit(asynchronous=False)
        print("consumed", record.value().decode())
