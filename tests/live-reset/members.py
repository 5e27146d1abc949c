"""The driver of librdkafka; see main.py."""

import os
import sys
import threading
import time

from confluent_kafka import ShareConsumer

BOOTSTRAP, GROUP = sys.argv[1:]


def consume() -> None:
    consumer = ShareConsumer({"bootstrap.servers": BOOTSTRAP, "group.id": GROUP})
    consumer.subscribe(["orders"])
    while True:
        for record in consumer.poll(1):
            if record.error():
                print(GROUP, record.error(), file=sys.stderr)
                continue
            os.write(1, f"{GROUP} {record.partition()} {record.offset()}\n".encode())
            time.sleep(max(0, int(record.value() or 0) - time.time()))


for _ in range(2):
    threading.Thread(target=consume).start()
threading.Event().wait()
