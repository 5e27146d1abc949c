"""The workers of librdkafka, aiokafka and HTTP. ../workers.py describes the commands and events."""

import asyncio
import json
import os
import select
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import Any

import aiokafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

CLIENT, BOOTSTRAP = sys.argv[1:]
OUTPUT = threading.Lock()


class Worker(threading.Thread):
    def __init__(self, name: str, role: str, topic: str, group: str, option: str) -> None:
        super().__init__(name=name, daemon=True)
        self.role, self.topic, self.group, self.option = role, topic, group, option
        self.sent = self.requested = self.size = 0
        self.is_running = True

    def run(self) -> None:
        try:
            if coroutine := getattr(self, self.role)():
                asyncio.run(coroutine)
        except (KafkaException, aiokafka.errors.KafkaError) as error:
            self.report("error", repr(error))
        finally:
            self.report("stopped")

    def report(self, *words: object) -> None:
        with OUTPUT:
            print(self.name, *words, flush=True)

    def report_read(self, partition: int, key: bytes) -> None:
        self.report("read", partition, key.decode())

    def pending(self) -> Iterator[tuple[int, bytes, bytes]]:
        while self.sent < self.requested:
            yield self.sent, f"{self.name}:{self.sent}".encode(), bytes(self.size)
            self.sent += 1

    def delivered(self, sequence: int, error: object, *_: object) -> None:
        if error:
            self.report("failed", sequence, repr(error))
        else:
            self.report("acked", sequence)


class Librdkafka(Worker):
    def config(self, option: str = "") -> dict[str, Any]:
        chosen = {option: self.option} if option and self.option != "default" else {}
        return {"bootstrap.servers": BOOTSTRAP, "client.id": self.name, **chosen}

    def produce(self) -> None:
        producer = Producer(self.config("acks"))
        while self.is_running:
            for sequence, key, value in self.pending():
                producer.produce(self.topic, value, key, on_delivery=partial(self.delivered, sequence))
            producer.poll(0.05)

    def transact(self) -> None:
        consumer = Consumer(self.config() | {"group.id": self.name})
        group = consumer.consumer_group_metadata()
        consumer.close()
        producer = Producer(self.config() | {"transactional.id": self.name})
        producer.init_transactions()
        while self.is_running:
            time.sleep(1)
            records = list(self.pending())
            producer.begin_transaction()
            for _, key, value in records:
                producer.produce(self.topic, value, key)
            began = time.monotonic()
            producer.send_offsets_to_transaction([TopicPartition(self.topic, 0, self.sent)], group)
            # The call would ignore a timeout.
            if time.monotonic() - began > 10:
                self.report("error", "send_offsets_to_transaction blocked for over 10 s")
            producer.commit_transaction()
            for sequence, _, _ in records:
                self.report("acked", sequence)

    def subscribe(self, config: dict[str, Any]) -> Any:
        group = {"group.id": self.group, "auto.offset.reset": "earliest"}
        consumer = Consumer(self.config("group.protocol") | group | config)

        def changed(event: str, _: object, partitions: list[Any]) -> None:
            self.report(event, *(it.partition for it in partitions))

        consumer.subscribe([self.topic], on_assign=partial(changed, "assigned"), on_revoke=partial(changed, "revoked"))
        return consumer

    def poll(self, consumer: Any) -> Iterator[Any]:
        for record in consumer.consume(500, 0.2):
            if record.error():
                self.report("error", record.error())
            else:
                self.report_read(record.partition(), record.key())
                yield record

    def replay(self) -> None:
        self.consume("latest")

    def consume(self, reset: str = "earliest") -> None:
        consumer = self.subscribe({"auto.offset.reset": reset})
        while self.is_running:
            list(self.poll(consumer))
        consumer.close()

    def copy(self) -> None:
        """After an error, new clients continue at the committed offsets."""
        while self.is_running:
            producer = Producer(self.config() | {"transactional.id": self.name})
            consumer = self.subscribe({"enable.auto.commit": False})
            try:
                producer.init_transactions()
                while self.is_running:
                    if records := list(self.poll(consumer)):
                        producer.begin_transaction()
                        for it in records:
                            producer.produce(self.group, it.value(), it.key(), it.partition())
                        positions = consumer.position(consumer.assignment())
                        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata())
                        producer.commit_transaction()
            except KafkaException as error:
                self.report("error", error)
                time.sleep(0.1)
            consumer.close()


class Aiokafka(Worker, aiokafka.ConsumerRebalanceListener):  # type: ignore[misc]
    async def produce(self) -> None:
        def done(sequence: int, future: asyncio.Future[object]) -> None:
            self.delivered(sequence, future.exception())

        acks = {} if self.option == "default" else {"acks": int(self.option)}
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, client_id=self.name, **acks) as producer:
            while self.is_running:
                for sequence, key, value in self.pending():
                    try:
                        (await producer.send(self.topic, value, key)).add_done_callback(partial(done, sequence))
                    except aiokafka.errors.KafkaError as error:
                        self.delivered(sequence, error)
                await asyncio.sleep(0.05)

    def on_partitions_assigned(self, partitions: list[Any]) -> None:
        self.report("assigned", *(it.partition for it in partitions))

    def on_partitions_revoked(self, partitions: list[Any]) -> None:
        self.report("revoked", *(it.partition for it in partitions))

    async def consume(self) -> None:
        consumer = aiokafka.AIOKafkaConsumer(
            bootstrap_servers=BOOTSTRAP, client_id=self.name, group_id=self.group, auto_offset_reset="earliest"
        )
        consumer.subscribe([self.topic], listener=self)
        async with consumer:
            while self.is_running:
                try:
                    for records in (await consumer.getmany(timeout_ms=200)).values():
                        for it in records:
                            self.report_read(it.partition, it.key)
                except aiokafka.errors.KafkaError as error:
                    self.report("error", repr(error))


class Http(Worker):
    """Reads only the status, and moves to the next broker only if its connection is refused."""

    def produce(self) -> None:
        self.connections = [HTTPConnection(it, timeout=90) for it in BOOTSTRAP.split(",")]
        # The workers of a flood share a broker, to fill its queue.
        self.broker = 0 if self.option == "retry" else int(self.name.rpartition(".")[2])
        while self.is_running:
            if batch := range(self.sent, min(self.requested, self.sent + 100)):
                records = [{"key": f"{self.name}:{it}", "value": "x" * self.size} for it in batch]
                error, self.sent = self.post(json.dumps({"records": records}).encode()), batch.stop
                for sequence in batch:
                    self.delivered(sequence, error)
            else:
                time.sleep(0.02)

    def post(self, body: bytes) -> object:
        """Returns the error, if any."""
        while True:
            connection = self.connections[self.broker % len(self.connections)]
            # Like any connection pool, this notices that the broker has closed an idle connection.
            if connection.sock and select.select([connection.sock], [], [], 0)[0]:
                connection.close()
            try:
                connection.request("POST", f"/topics/{self.topic}", body, {"Content-Type": "application/vnd.kafka.string.v2+json"})
                response = connection.getresponse()
                response.read()
            except (OSError, HTTPException) as error:
                connection.close()
                if not isinstance(error, ConnectionRefusedError):
                    return error
                self.broker += 1
                continue
            if self.option != "retry" or response.status != 503 or "Retry-After" not in response.headers:
                return None if response.status == 200 else f"status {response.status}"
            time.sleep(int(response.headers["Retry-After"]))


def main() -> None:
    workers: dict[str, Worker] = {}
    for command, name, *words in map(str.split, sys.stdin):
        if command == "start":
            workers[name] = {"librdkafka": Librdkafka, "aiokafka": Aiokafka, "http": Http}[CLIENT](name, *words)
            workers[name].start()
        elif command == "send":
            workers[name].size, workers[name].requested = map(int, words)
        else:
            workers[name].is_running = False
    os._exit(0)


main()
