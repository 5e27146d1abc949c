"""A disk with a volatile write cache, which qemu uses through the NBD protocol."""

import contextlib
import os
import random
import socket
import struct
from pathlib import Path

BLOCK_BYTES = 4096
READ, WRITE, FLUSH = 0, 1, 3
# The old-style handshake: two magic numbers, the size and the flags.
GREETING = struct.Struct(">8sQQI124x")
# The disk does not offer FUA, so only a flush makes a write durable.
HAS_FLAGS_AND_FLUSH = 0b101
# The command, its handle, the offset and the length.
REQUEST = struct.Struct(">6xHQQI")
# A magic number, the error and the handle.
REPLY = struct.Struct(">IIQ")


class Disk:
    """The file has the durable blocks. While `serve` runs, other threads may use only the flags."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.cache: dict[int, bytes] = {}
        # The disk acknowledges flushes, but stores nothing.
        self.ignores_flushes = False
        # The next flush that has blocks to store stays in flight until the power is cut.
        self.stalls_next_flush = False
        self.is_flushing = False

    def serve(self, peer: socket.socket) -> None:
        """Serves requests until the machine disconnects, which it can do within a request."""
        with peer, peer.makefile("rb") as stream, self.path.open("rb") as file, contextlib.suppress(ConnectionError, struct.error):
            peer.sendall(GREETING.pack(b"NBDMAGIC", 0x420281861253, self.path.stat().st_size, HAS_FLAGS_AND_FLUSH))
            while True:
                command, handle, offset, length = REQUEST.unpack(stream.read(REQUEST.size))
                skipped = offset % BLOCK_BYTES
                starts, part = range(offset - skipped, offset + length, BLOCK_BYTES), slice(skipped, skipped + length)
                blocks = bytearray().join(self.cache.get(at) or os.pread(file.fileno(), BLOCK_BYTES, at) for at in starts)
                if command == WRITE:
                    (blocks[part],) = struct.unpack(f"{length}s", stream.read(length))
                    self.cache.update((at, bytes(blocks[it * BLOCK_BYTES : (it + 1) * BLOCK_BYTES])) for it, at in enumerate(starts))
                elif command == FLUSH and self.stalls_next_flush and self.cache:
                    self.is_flushing = True
                    continue
                elif command == FLUSH and not self.ignores_flushes:
                    self._keep_only(list(self.cache))
                peer.sendall(REPLY.pack(0x67446698, 0, handle) + (blocks[part] if command == READ else b""))

    def cut(self) -> tuple[int, int]:
        """Loses a random half of the cache, or all if flushes were ignored. Returns the numbers of lost and cached blocks."""
        cached = len(self.cache)
        kept = 0 if self.ignores_flushes else cached // 2
        self._keep_only(random.sample(list(self.cache), kept))
        self.ignores_flushes = self.stalls_next_flush = self.is_flushing = False
        return cached - kept, cached

    def _keep_only(self, starts: list[int]) -> None:
        with self.path.open("r+b") as file:
            for at in starts:
                os.pwrite(file.fileno(), self.cache[at], at)
        self.cache.clear()
