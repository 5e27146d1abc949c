"""Starts one librdkafka producer after another, until the standard input is closed. For librdkafka.rs.

usage: librdkafka_producers.py BOOTSTRAP REQUEST_TIMEOUT_MS TOPIC...

Prints `TOPIC PRODUCER-NUMBER OUTCOME` for each record. The outcome is `delivered`, `aborted`, `unknown` after a
failed commit, or the name of an error.
"""

import itertools
import random
import select
import sys
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import KafkaError, KafkaException, Message, Producer

BOOTSTRAP, REQUEST_TIMEOUT_MS, TOPICS = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
# The pause between two producers, and the mean pause between two records of a producer.
PAUSE_SECONDS = REQUEST_TIMEOUT_MS / 1000 / 5
RECORDS = 12
TIMEOUT_SECONDS = 40 + 6 * REQUEST_TIMEOUT_MS // 1000
ONE_TRANSACTION_IN = 4

Outcomes = dict[tuple[str, str], str]


def is_stopped(wait_seconds: float) -> bool:
    return bool(select.select([sys.stdin], [], [], wait_seconds)[0])


def send(producer: Producer, name: int, outcomes: Outcomes) -> None:
    def report(error: KafkaError | None, message: Message) -> None:
        outcomes[str(message.topic()), (message.value() or b"").decode()] = error.name() if error else "delivered"

    rng = random.Random(name)
    for number in range(RECORDS):
        topic, value = rng.choice(TOPICS), f"{name}-{number}"
        outcomes[topic, value] = "unreported"
        producer.produce(topic, value, partition=0, on_delivery=report)
        if is_stopped(rng.uniform(0, 2 * PAUSE_SECONDS)):
            break
    producer.flush(TIMEOUT_SECONDS)


def transact(producer: Producer, name: int, outcomes: Outcomes) -> str:
    outcome = "aborted"
    try:
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
        send(producer, name, outcomes)
        outcome = "unknown"
        producer.commit_transaction(TIMEOUT_SECONDS)
    except KafkaException as error:
        print(f"transaction {name}: {error}", file=sys.stderr)
        # A new producer with the same id ends the transaction.
        create(name).init_transactions(TIMEOUT_SECONDS)
        return outcome
    return "delivered"


def create(name: int) -> Producer:
    settings: dict[str, str | int | bool] = {
        "bootstrap.servers": BOOTSTRAP,
        "enable.idempotence": True,
        "request.timeout.ms": REQUEST_TIMEOUT_MS,
        "log_level": 0,
    }
    if name % ONE_TRANSACTION_IN == 0:
        settings |= {"transactional.id": str(name), "transaction.timeout.ms": TIMEOUT_SECONDS * 1000}
    producer = Producer(settings)
    # librdkafka would otherwise send its first records in one batch, once it has a connection.
    producer.list_topics(timeout=TIMEOUT_SECONDS)
    return producer


def run(name: int) -> Outcomes:
    outcomes: Outcomes = {}
    if name % ONE_TRANSACTION_IN == 0:
        outcome = transact(create(name), name, outcomes)
        return dict.fromkeys(outcomes, outcome)
    try:
        send(create(name), name, outcomes)
    except KafkaException as error:
        print(f"producer {name}: {error}", file=sys.stderr)
        outcomes[TOPICS[0], f"{name}-{RECORDS}"] = "fatal"
    return outcomes


def main() -> None:
    with ThreadPoolExecutor(max_workers=100) as threads:
        names = itertools.takewhile(lambda _: not is_stopped(PAUSE_SECONDS), itertools.count(1))
        for outcomes in threads.map(run, names):
            for (topic, value), outcome in outcomes.items():
                print(topic, value, outcome)


if __name__ == "__main__":
    main()
