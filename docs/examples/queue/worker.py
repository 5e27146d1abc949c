"""Processes jobs until none has arrived for 10 s. A job that fails is released for a retry."""

import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer


def process(job: str, attempt: int) -> None:
    """Stands for the real work, which must be safe to repeat."""
    if job == "broken" or (job == "flaky" and attempt < 3):
        raise ConnectionError("the database is down")


settings = {
    "bootstrap.servers": "127.0.0.1:9092",
    "group.id": "workers",
    "share.acknowledgement.mode": "explicit",
    # The locks of all jobs of a poll expire together. Raise this number only if all jobs are fast.
    "max.poll.records": 1,
}
with ShareConsumer(settings) as consumer:
    consumer.subscribe(["jobs"])
    last_job = time.monotonic()
    while time.monotonic() < last_job + 10:
        for record in consumer.poll(1.0):
            key, job = ((it or b"").decode(errors="replace") for it in (record.key(), record.value()))
            attempt = record.delivery_count()
            try:
                process(job, attempt)
                result, acknowledgement = "done", AcknowledgeType.ACCEPT
            except ConnectionError:
                result, acknowledgement = "failed", AcknowledgeType.RELEASE
            consumer.acknowledge(record, acknowledgement)
            print(f"{time.strftime('%T')} {key} {job}: attempt {attempt} {result}", flush=True)
            last_job = time.monotonic()
        for error in filter(None, consumer.commit_sync().values()):
            print(f"acknowledgement failed, so jobs may be repeated: {error}", file=sys.stderr)
