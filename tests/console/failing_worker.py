"""A share consumer that releases every record. Usage: failing_worker.py BOOTSTRAP GROUP TOPIC"""

import sys

from confluent_kafka import AcknowledgeType, ShareConsumer

bootstrap, group, topic = sys.argv[1:]
settings = {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"}
with ShareConsumer(settings) as consumer:
    consumer.subscribe([topic])
    while True:
        for record in consumer.poll(1.0):
            consumer.acknowledge(record, AcknowledgeType.RELEASE)
        consumer.commit_sync()
