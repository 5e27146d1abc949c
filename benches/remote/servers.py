"""Two loopback servers that copy no payload to user space, and so use little CPU time.

usage: servers.py discard PORT           an S3 endpoint that keeps only the sizes of data objects
       servers.py delay PORT TARGET MS   a proxy that delays each GET request to port TARGET
"""

import fcntl
import os
import socket
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import ClassVar

CHUNK_BYTES = 1 << 20


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 256


class Discard(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    rbufsize = 0
    sizes: ClassVar[dict[str, int]] = {}
    contents: ClassVar[dict[str, bytes]] = {}

    def respond(self, status: int, body: bytes = b"", size: int = 0) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(size or len(body)))
        self.send_header("Last-Modified", self.date_time_string())
        self.send_header("ETag", '"0"')
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self) -> None:
        size = left = int(self.headers["Content-Length"])
        if "/data/" in self.path:
            unused, flags = bytearray(CHUNK_BYTES), socket.MSG_TRUNC | socket.MSG_WAITALL
            while left and (got := self.request.recv_into(unused, min(left, CHUNK_BYTES), flags)):
                left -= got
        else:
            self.contents[self.path] = self.request.recv(size, socket.MSG_WAITALL)
        self.sizes[self.path] = size
        self.respond(200)

    def do_HEAD(self) -> None:
        self.respond(200 if self.path in self.sizes else 404, size=self.sizes.get(self.path, 0))

    def do_GET(self) -> None:
        if "list-type=" in self.path:
            self.respond(200, b"<ListBucketResult></ListBucketResult>")
        else:
            self.respond(
                200 if self.path in self.contents else 404, self.contents.get(self.path, b"")
            )

    def do_DELETE(self) -> None:
        self.sizes.pop(self.path, None)
        self.contents.pop(self.path, None)
        self.respond(204)


def forward_responses(store: socket.socket, client: socket.socket) -> None:
    output, inlet = os.pipe()
    with suppress(PermissionError):
        fcntl.fcntl(inlet, fcntl.F_SETPIPE_SZ, CHUNK_BYTES)
    with suppress(OSError):
        while left := os.splice(store.fileno(), inlet, CHUNK_BYTES):
            while left:
                left -= os.splice(output, client.fileno(), left)
        client.shutdown(socket.SHUT_RDWR)
    os.close(output)
    os.close(inlet)


class Delay(BaseRequestHandler):
    def handle(self) -> None:
        target, ms = map(int, sys.argv[3:])
        with socket.create_connection(("127.0.0.1", target)) as store:
            for side in (store, self.request):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=forward_responses, args=(store, self.request))
            responses.start()
            with suppress(OSError):
                while data := self.request.recv(1 << 16):
                    if data.startswith(b"GET "):
                        time.sleep(ms / 1000)
                    store.sendall(data)
            with suppress(OSError):
                store.shutdown(socket.SHUT_RDWR)
            responses.join()


if __name__ == "__main__":
    handler = {"discard": Discard, "delay": Delay}[sys.argv[1]]
    Server(("127.0.0.1", int(sys.argv[2])), handler).serve_forever()
