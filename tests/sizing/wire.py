"""Raw Kafka requests. Unlike a client library, they can resend one batch at the speed of the disk."""

import socket
import struct
from collections.abc import Iterable
from functools import reduce

from clusters import CommandError

EARLIEST, LATEST = -2, -1
TIMEOUT_MS = 60_000
CRC_TABLE = [reduce(lambda crc, _: crc >> 1 ^ (crc & 1) * 0x82F63B78, range(8), byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[crc & 255 ^ byte] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def int32(number: int) -> bytes:
    return struct.pack(">i", number)


def varint(number: int) -> bytes:
    number, encoded = number << 1, bytearray()
    while number > 127:
        encoded.append(number & 127 | 128)
        number >>= 7
    return bytes([*encoded, number])


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return b"".join([int32(len(listed)), *listed])


def batch(key: bytes, value: bytes, at_ms: int, producer_id: int = -1) -> bytes:
    """A batch of one record. With a producer id, it is that producer's first batch."""
    record = b"\0\0\0" + varint(len(key)) + key + varint(len(value)) + value + b"\0"
    epoch = sequence = min(producer_id, 0)
    checked = struct.pack(">hiqqqhii", 0, 0, at_ms, at_ms, producer_id, epoch, sequence, 1) + varint(len(record)) + record
    return struct.pack(">qiiBI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def check(what: str, codes: Iterable[int]) -> None:
    if errors := set(codes) - {0}:
        raise CommandError(f"{what} failed with the error codes {errors}")


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 2 * TIMEOUT_MS / 1000)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")

    def call(self, api: int, version: int, body: bytes) -> bytes:
        self.socket.sendall(struct.pack(">ihhih", len(body) + 10, api, version, 0, 0))
        self.socket.sendall(body)
        if not (length := self.responses.read(4)):
            raise ConnectionError("the broker closed the connection")
        return self.responses.read(int.from_bytes(length))[4:]

    def create_topic(self, topic: str, partitions: int, brokers: Iterable[int], configs: dict[str, str]) -> None:
        replicas = array(map(int32, brokers))
        new = string(topic) + struct.pack(">ih", -1, -1) + array(int32(it) + replicas for it in range(partitions))
        new += array(string(key) + string(value) for key, value in configs.items())
        response = self.call(19, 2, array([new]) + int32(TIMEOUT_MS) + b"\0")
        check(f"CreateTopics of {topic}", struct.unpack_from(">h", response, 10 + len(topic)))

    def delete_topic(self, topic: str) -> None:
        response = self.call(20, 1, array([string(topic)]) + int32(TIMEOUT_MS))
        check(f"DeleteTopics of {topic}", struct.unpack(">h", response[-2:]))

    def produce(self, topic: str, partitions: int, records: bytes) -> None:
        """Appends the same batch to each partition."""
        parts = [struct.pack(">hhii", -1, -1, TIMEOUT_MS, 1), string(topic), int32(partitions)]
        for partition in range(partitions):
            parts += [struct.pack(">ii", partition, len(records)), records]
        rows = struct.iter_unpack(">ihqq", self.call(0, 3, b"".join(parts))[10 + len(topic) : -4])
        check(f"Produce to {topic}", (it[1] for it in rows))

    def offsets(self, topic: str, partitions: int, bound: int = LATEST) -> list[int]:
        """Fails unless this broker leads all partitions."""
        wanted = string(topic) + array(struct.pack(">iq", it, bound) for it in range(partitions))
        rows = sorted(struct.iter_unpack(">ihqq", self.call(2, 1, int32(-1) + array([wanted]))[10 + len(topic) :]))
        check(f"ListOffsets of {topic}", (it[1] for it in rows))
        return [it[3] for it in rows]

    def new_producer_id(self) -> int:
        _, code, producer_id, _ = struct.unpack(">ihqh", self.call(22, 1, struct.pack(">hi", -1, TIMEOUT_MS)))
        check("InitProducerId", [code])
        return int(producer_id)

    def coordinator(self, group: str) -> int:
        code, node = struct.unpack_from(">hi", self.call(10, 0, string(group)))
        check(f"FindCoordinator of {group}", [code])
        return int(node)

    def commit(self, group: str, topic: str) -> None:
        offsets = array([string(topic) + array([struct.pack(">iq", 0, 0) + string("")])])
        response = self.call(8, 5, string(group) + int32(-1) + string("") + offsets)
        check(f"OffsetCommit of {group}", struct.unpack(">h", response[-2:]))

    def group_count(self) -> int:
        code, count = struct.unpack_from(">hi", self.call(16, 0, b""))
        check("ListGroups", [code])
        return int(count)
