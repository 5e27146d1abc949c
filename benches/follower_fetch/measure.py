"""Compares end-to-end latency and the bytes served in the rack, with and without client.rack.

Broker N is in rack N, and the consumer in rack 1. Each row uses a new topic. The bytes come from
the brokers' metrics and include the warm-up, which the latencies exclude.
"""

import multiprocessing
import os
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

BROKERS = (1, 2, 3)
CLIENT = {"bootstrap.servers": "127.0.0.1:29191"}
PARTITIONS = 6
RECORD_BYTES = 1000
RECORDS_PER_SECOND = (50, 5000)
WARM_UP_SECONDS = 2


def start_broker(broker, directory):
    peers = ",".join(f"{peer}@127.0.0.1:2929{peer}" for peer in BROKERS)
    flags = [
        f"--node-id={broker}",
        f"--rack={broker}",
        f"--data={directory}/{broker}",
        f"--listen=127.0.0.1:2919{broker}",
        f"--peer-listen=127.0.0.1:2929{broker}",
        f"--http-listen=127.0.0.1:2939{broker}",
        f"--peers={peers}",
        "--replica-selector-class=org.apache.kafka.common.replica.RackAwareReplicaSelector",
        "--log=error",
    ]
    return subprocess.Popen([os.environ["DRAVE"], "server", *flags], stdout=sys.stderr)


def get(broker, path):
    """Retries while the broker starts."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for _ in range(300):
        try:
            with opener.open(f"http://127.0.0.1:2939{broker}/{path}", timeout=10) as response:
                return response.read().decode()
        except OSError:
            time.sleep(0.1)
    sys.exit(f"broker {broker} is not ready")


def sent_bytes(broker, topic):
    lines = get(broker, "metrics").splitlines()
    sent = (line for line in lines if line.startswith("drave_partition_sent_bytes_total"))
    return sum(float(line.split()[-1]) for line in sent if f'topic="{topic}"' in line)


def produce(topic, rate, count):
    producer = Producer({**CLIENT, "enable.idempotence": True, "linger.ms": 1})
    start = time.monotonic()
    for number in range(count):
        time.sleep(max(0, start + number / rate - time.monotonic()))
        value = struct.pack("qd", number, time.monotonic()).ljust(RECORD_BYTES)
        producer.produce(topic, value, partition=number % PARTITIONS)
        producer.poll(0)
    producer.flush(30)


def measure(rate, rack, seconds):
    topic = f"rate-{rate}-rack-{rack}"
    admin = AdminClient(CLIENT)
    admin.create_topics([NewTopic(topic, PARTITIONS, len(BROKERS))])[topic].result()
    consumer = Consumer({**CLIENT, "group.id": topic, "enable.auto.commit": False, "client.rack": rack})
    consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
    count = rate * (WARM_UP_SECONDS + seconds)
    producer = multiprocessing.Process(target=produce, args=(topic, rate, count), daemon=True)
    producer.start()
    latencies_ms = []
    for _ in range(count):
        message = consumer.poll(30)
        if message is None:
            sys.exit(f"no record of {topic} for 30 s")
        if message.error():
            raise KafkaException(message.error())
        number, sent_at = struct.unpack_from("qd", message.value())
        if number >= rate * WARM_UP_SECONDS:
            latencies_ms.append((time.monotonic() - sent_at) * 1000)
    producer.join()
    consumer.close()
    latencies_ms.sort()
    p50, p99 = (latencies_ms[len(latencies_ms) * percent // 100] for percent in (50, 99))
    sent = [sent_bytes(broker, topic) for broker in BROKERS]
    print(f"{rate:9} {rack or '-':>12} {sent[0] / sum(sent):8.1%} {p50:7.1f} {p99:7.1f}", flush=True)


def main():
    seconds = int(sys.argv[1]) if len(sys.argv) > 1 else 12
    multiprocessing.set_start_method("spawn")
    with tempfile.TemporaryDirectory() as directory, ExitStack() as brokers:
        for broker in BROKERS:
            brokers.callback(brokers.enter_context(start_broker(broker, directory)).kill)
        for broker in BROKERS:
            get(broker, "health")
        print("RECORDS/S  CLIENT.RACK  IN RACK  P50 MS  P99 MS")
        for rate in RECORDS_PER_SECOND:
            for rack in ("", "1"):
                measure(rate, rack, seconds)


if __name__ == "__main__":
    main()
