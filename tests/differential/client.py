"""One connection to a single-broker cluster, and the requests that several models send."""

import select
import socket
import struct
import time
import uuid
from collections.abc import Callable
from io import BytesIO
from typing import Any, Self, TypeVar

from wire import (
    CONTROL,
    ERRORS,
    TRANSACTIONAL,
    Error,
    Message,
    Producer,
    decode,
    decode_batches,
    encode,
    layout,
    schema,
)

T = TypeVar("T")
# Longer than any sequence, so that no session, rebalance or transaction times out unplanned.
LONG_MS = 600_000
TOPIC_RESOURCE, GROUP_RESOURCE = 2, 32


def unique(prefix: str) -> str:
    return f"{prefix}-{uuid.uuid4().hex[:12]}"


def poll(request: Callable[[], T], accept: Callable[[T], object] = bool, seconds: float = 60) -> T:
    """Repeats `request` until its result is accepted."""
    deadline, pause = time.monotonic() + seconds, 0.005
    while not accept(result := request()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"still {result} after {seconds} s")
        time.sleep(pause := min(2 * pause, 0.3))
    return result


def error(message: Message) -> Error:
    return ERRORS[message.ErrorCode]


def succeeded(message: Message) -> bool:
    return message.ErrorCode == 0


def offset_topics(topic: str, offset: int) -> list[dict[str, Any]]:
    return [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "CommittedOffset": offset}]}]


def config_list(configs: dict[str, str]) -> list[dict[str, str]]:
    return [{"Name": name, "Value": value} for name, value in configs.items()]


class Client:
    def __init__(self, port: int) -> None:
        self.port = port
        self.in_flight: list[tuple[str, int]] = []
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=90)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, api: str, version: int, **values: Any) -> Self:
        flexible, fields = layout(api + "Request", version)
        header = struct.pack(">hhih4s", schema(api + "Request")["apiKey"], version, 1, 4, b"test")
        frame = header + b"\0" * flexible + encode("struct", fields, values, flexible)
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        self.in_flight.append((api, version))
        return self

    def has_response(self, seconds: float) -> bool:
        return bool(select.select([self.socket], [], [], seconds)[0])

    def read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (more := self.socket.recv(size - len(data))):
                raise ConnectionError(f"the broker closed the connection after {self.in_flight[0]}")
            data += more
        return data

    def receive(self) -> Message:
        frame = self.read(int.from_bytes(self.read(4)))
        api, version = self.in_flight.pop(0)
        flexible, fields = layout(api + "Response", version)
        return decode("struct", fields, BytesIO(frame[4 + flexible :]), flexible)

    def call(self, api: str, version: int, **values: Any) -> Message:
        return self.send(api, version, **values).receive()

    def metadata(self, topic: str) -> Message:
        return self.call(
            "Metadata", 12, Topics=[{"Name": topic}], AllowAutoTopicCreation=False
        ).Topics[0]

    def configure_group(self, group: str, configs: dict[str, str]) -> None:
        resource = {
            "ResourceType": GROUP_RESOURCE,
            "ResourceName": group,
            "Configs": config_list(configs),
        }
        result = self.call("IncrementalAlterConfigs", 1, Resources=[resource]).Responses[0]
        assert succeeded(result), result

    def describe_config(self, kind: int, name: str, key: str) -> Message:
        resource = {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": [key]}
        return self.call("DescribeConfigs", 4, Resources=[resource], IncludeSynonyms=True).Results[
            0
        ]

    def init_producer(self, transactional_id: str | None = None) -> Producer:
        request = {"TransactionalId": transactional_id, "TransactionTimeoutMs": LONG_MS}
        response = poll(lambda: self.call("InitProducerId", 4, **request), succeeded)
        return Producer(response.ProducerId, response.ProducerEpoch)

    def end_transaction(
        self, name: str, producer: Producer, commit: bool, version: int = 5
    ) -> Message:
        return self.call(
            "EndTxn",
            version,
            TransactionalId=name,
            ProducerId=producer.id,
            ProducerEpoch=producer.epoch,
            Committed=commit,
        )

    def transaction_state(self, name: str) -> str:
        """The state once all markers are written."""

        def state() -> str:
            response = self.call("DescribeTransactions", 0, TransactionalIds=[name])
            return response.TransactionStates[0].TransactionState

        return poll(state, lambda it: not it.startswith("Prepare"))

    def produce(
        self, topic: str | bytes, batch: bytes, partition: int = 0, version: int = 12, **values: Any
    ) -> Message:
        """`topic` is an id from version 13."""
        data = {
            "Name": topic,
            "TopicId": topic,
            "PartitionData": [{"Index": partition, "Records": batch}],
        }
        response = self.call(
            "Produce", version, Acks=-1, TimeoutMs=60_000, TopicData=[data], **values
        )
        return response.Responses[0].PartitionResponses[0]

    def fetch(
        self, topic: str | bytes, offset: int, partition: int = 0, version: int = 12
    ) -> Message:
        """Fetches with read_committed. `topic` is an id from version 13."""
        wanted = {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": 1 << 24}
        topics = [{"Topic": topic, "TopicId": topic, "Partitions": [wanted]}]
        return (
            self.call("Fetch", version, IsolationLevel=1, Topics=topics).Responses[0].Partitions[0]
        )

    def list_offset(
        self, topic: str, timestamp: int = -1, partition: int = 0, version: int = 11, **values: Any
    ) -> Message:
        topics = [
            {"Name": topic, "Partitions": [{"PartitionIndex": partition, "Timestamp": timestamp}]}
        ]
        response = self.call(
            "ListOffsets", version, ReplicaId=-1, Topics=topics, TimeoutMs=60_000, **values
        )
        return response.Topics[0].Partitions[0]

    def read_committed(self, topic: str, offset: int) -> list[str]:
        """The values that a consumer returns to its application."""
        visible = []
        while (fetched := self.fetch(topic, offset)).Records:
            aborted = sorted(
                (it.FirstOffset, it.ProducerId) for it in fetched.AbortedTransactions or []
            )
            skipped_producers = set()
            for batch in decode_batches(fetched.Records):
                offset = batch.offset + len(batch.values)
                while aborted and aborted[0][0] < offset:
                    skipped_producers.add(aborted.pop(0)[1])
                if batch.attributes & CONTROL:
                    skipped_producers.discard(batch.producer_id)
                elif not (
                    batch.attributes & TRANSACTIONAL and batch.producer_id in skipped_producers
                ):
                    visible += batch.values
        return visible

    def commit(self, group: str, topic: str, offset: int, **member: Any) -> Error:
        response = self.call(
            "OffsetCommit", 9, GroupId=group, Topics=offset_topics(topic, offset), **member
        )
        return error(response.Topics[0].Partitions[0])

    def commit_in_transaction(
        self, name: str, producer: Producer, version: int, **values: Any
    ) -> Error:
        response = self.call(
            "TxnOffsetCommit",
            version,
            TransactionalId=name,
            ProducerId=producer.id,
            ProducerEpoch=producer.epoch,
            **values,
        )
        return error(response.Topics[0].Partitions[0])

    def committed(self, group: str, topic: str, stable: bool = True) -> int | Error:
        topics = [{"Name": topic, "PartitionIndexes": [0]}]
        response = self.call("OffsetFetch", 7, GroupId=group, RequireStable=stable, Topics=topics)
        result = response.Topics[0].Partitions[0] if succeeded(response) else response
        return result.CommittedOffset if succeeded(result) else error(result)
