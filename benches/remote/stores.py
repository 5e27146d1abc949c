"""The object stores of the benchmark, and the bare loop of ranged GETs."""

import hmac
import os
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from clusters import is_listening, running, wait_for

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
MINIO = Path(os.environ.get("MINIO", CACHE / "drave/remote/minio/bin/minio"))
SERVERS = [sys.executable, Path(__file__).with_name("servers.py")]
STORE_PORT, PROXY_PORT = 18200, 18201
BUCKET, USER, PASSWORD, REGION = "bench", "bench", "bench-password", "us-east-1"
# The size of the blocks that a broker reads.
RANGE_BYTES = 1 << 20


class Range(NamedTuple):
    path: str
    start: int
    size: int


class Directory:
    """A file:// bucket. Its CPU time is part of the brokers'."""

    def __init__(self, path: Path) -> None:
        path.mkdir()
        self.path, self.flags = path, [f"--remote-log-storage-url={path.as_uri()}"]
        self.pids: list[int] = []

    def objects(self) -> dict[str, int]:
        return {str(it): it.stat().st_size for it in self.path.glob("data/*/*")}

    def read(self, ranges: Iterator[Range]) -> Iterator[int]:
        buffer = bytearray(RANGE_BYTES)
        for it in ranges:
            with open(it.path, "rb", buffering=0) as file:
                yield os.preadv(file.fileno(), [buffer], it.start)


class S3:
    """A bucket of a server on the loopback interface."""

    def __init__(self, port: int, pid: int) -> None:
        self.port, self.pids = port, [pid]
        self.flags = [
            f"--remote-log-storage-url=s3://{BUCKET}/drave",
            f"--remote-log-storage-endpoint=http://127.0.0.1:{port}",
        ]
        self.heads: dict[str, str] = {}

    def sign(self, method: str, path: str, query: str = "") -> dict[str, str]:
        """The headers of AWS Signature Version 4."""
        now, payload = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), sha256().hexdigest()
        headers = {
            "host": f"127.0.0.1:{self.port}",
            "x-amz-content-sha256": payload,
            "x-amz-date": now,
        }
        names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
        lines = [method, path, query, *map(":".join, headers.items()), "", names, payload]
        request = sha256("\n".join(lines).encode()).hexdigest()
        key = f"AWS4{PASSWORD}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{request}"]:
            key = hmac.digest(key, part.encode(), "sha256")
        fields = f"Credential={USER}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}

    def call_bucket(self, method: str, query: str = "") -> tuple[int, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            headers = self.sign(method, f"/{BUCKET}", query)
            connection.request(method, f"/{BUCKET}?{query}", headers=headers)
            response = connection.getresponse()
            return response.status, response.read()

    def objects(self) -> dict[str, int]:
        """Lists up to 1,000 data objects, and signs their requests ahead of the loop."""
        status, body = self.call_bucket("GET", "list-type=2&prefix=drave%2Fdata%2F")
        assert status == 200, body
        sizes = {}
        for it in ElementTree.fromstring(body).iterfind("{*}Contents"):
            path = f"/{BUCKET}/{it.findtext('{*}Key')}"
            sizes[path] = int(it.findtext("{*}Size", ""))
            headers = map(": ".join, self.sign("GET", path).items())
            self.heads[path] = "\r\n".join([f"GET {path} HTTP/1.1", *headers])
        return sizes

    def read(self, ranges: Iterator[Range]) -> Iterator[int]:
        """Bypasses http.client, whose parser would slow the loop down."""
        buffer = memoryview(bytearray(RANGE_BYTES))
        with socket.create_connection(("127.0.0.1", self.port)) as store:
            for path, start, size in ranges:
                wanted = f"range: bytes={start}-{start + size - 1}"
                store.sendall(f"{self.heads[path]}\r\n{wanted}\r\n\r\n".encode())
                head = b""
                while b"\r\n\r\n" not in head and (more := store.recv(4096)):
                    head += more
                assert head.startswith(b"HTTP/1.1 206"), head
                if left := size - len(head.partition(b"\r\n\r\n")[2]):
                    received = store.recv_into(buffer, left, socket.MSG_WAITALL)
                    assert received == left, f"the response for {path} is short"
                yield size


Store = Directory | S3


def bare_loop(store: Store, concurrency: int, seconds_max: float) -> float:
    """Reads each data object once, without verifying it. Returns MB/s."""
    ranges = [
        Range(path, start, min(RANGE_BYTES, size - start))
        for path, size in store.objects().items()
        for start in range(0, size, RANGE_BYTES)
    ]
    shared, started = iter(ranges), time.monotonic()

    def read(_: int) -> int:
        total = 0
        for size in store.read(shared):
            total += size
            if time.monotonic() - started > seconds_max:
                break
        return total

    with ThreadPoolExecutor(concurrency) as pool:
        return sum(pool.map(read, range(concurrency))) / 1e6 / (time.monotonic() - started)


def set_environment() -> None:
    """Replaces the caller's cloud settings for all child processes."""
    for name in [it for it in os.environ if it.startswith(("AWS_", "MINIO_"))]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=PASSWORD, AWS_REGION=REGION)
    os.environ.update(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD)
    os.environ.update(MINIO_UPDATE="off", MINIO_BROWSER="off", NO_PROXY="127.0.0.1")


@contextmanager
def server(directory: Path, port: int, *command: object) -> Iterator[S3]:
    if is_listening(port):
        sys.exit(f"error: the object store needs port {port}, which is in use")
    with running(directory / f"store-{port}.log", *command) as process:
        wait_for("the object store", lambda: is_listening(port))
        yield S3(port, process.pid)


@contextmanager
def open_store(kind: str, directory: Path) -> Iterator[Store]:
    """An empty bucket of the kind minio, file or discard."""
    if kind == "file":
        yield Directory(directory / "bucket")
        return
    command = {
        "minio": [MINIO, "server", directory / "minio", f"--address=127.0.0.1:{STORE_PORT}"],
        "discard": [*SERVERS, "discard", STORE_PORT],
    }[kind]
    with server(directory, STORE_PORT, *command) as store:
        wait_for("the bucket", lambda: store.call_bucket("PUT")[0] == 200)
        yield store


@contextmanager
def delayed(store: S3, directory: Path, ms: int) -> Iterator[S3]:
    """The same bucket, with a longer time to first byte."""
    with server(directory, PROXY_PORT, *SERVERS, "delay", PROXY_PORT, store.port, ms) as proxy:
        yield proxy
