"""Checks what the disk of tests/machines keeps after a power cut, through its NBD protocol."""

import socket
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "machines"))
from disk import BLOCK_BYTES, FLUSH, GREETING, READ, REPLY, REQUEST, WRITE, Disk

OLD, NEW = b"o" * BLOCK_BYTES, b"n" * BLOCK_BYTES
A_FLUSH = REQUEST.pack(FLUSH, 0, 0, 0)


def write(offset: int, data: bytes) -> bytes:
    return REQUEST.pack(WRITE, 0, offset, len(data)) + data


class PowerCuts(unittest.TestCase):
    def setUp(self) -> None:
        self.disk = Disk(Path(self.enterContext(tempfile.TemporaryDirectory()), "disk"))
        self.disk.path.write_bytes(OLD * 4)

    def replies(self, *requests: bytes) -> bytes:
        machine, server = socket.socketpair()
        with machine, machine.makefile("rb") as stream:
            machine.sendall(b"".join(requests))
            machine.shutdown(socket.SHUT_WR)
            self.disk.serve(server)
            return stream.read()[GREETING.size :]

    def content(self) -> bytes:
        return self.replies(REQUEST.pack(READ, 0, 0, 4 * BLOCK_BYTES))[REPLY.size :]

    def test_a_read_returns_an_unflushed_write_across_blocks(self) -> None:
        self.replies(write(BLOCK_BYTES - 1, b"ab"))
        self.assertEqual(self.replies(REQUEST.pack(READ, 0, BLOCK_BYTES - 2, 4))[REPLY.size :], b"oabo")
        self.assertEqual(self.disk.path.read_bytes(), OLD * 4)

    def test_a_cut_keeps_the_flushed_blocks_and_half_of_the_others(self) -> None:
        self.replies(write(0, NEW * 2), A_FLUSH, write(2 * BLOCK_BYTES, NEW * 2))
        self.assertEqual(self.disk.cut(), (1, 2))
        self.assertIn(self.content(), [NEW * 3 + OLD, NEW * 2 + OLD + NEW])

    def test_only_a_flush_of_cached_blocks_stalls_and_it_is_not_acknowledged(self) -> None:
        self.disk.stalls_next_flush = True
        self.assertEqual(len(self.replies(A_FLUSH, write(0, NEW))), 2 * REPLY.size)
        self.assertFalse(self.disk.is_flushing)
        self.assertEqual(self.replies(A_FLUSH), b"")
        self.assertTrue(self.disk.is_flushing)
        self.assertEqual(self.disk.cut(), (1, 1))
        self.assertEqual(self.content(), OLD * 4)

    def test_an_ignored_flush_is_acknowledged_but_keeps_nothing(self) -> None:
        self.disk.ignores_flushes = True
        self.assertEqual(len(self.replies(write(0, NEW * 4), A_FLUSH)), 2 * REPLY.size)
        self.assertEqual(self.disk.cut(), (4, 4))
        self.assertEqual(self.content(), OLD * 4)

    def test_an_incomplete_request_changes_nothing(self) -> None:
        self.assertEqual(self.replies(write(0, NEW)[:-1]), b"")
        self.assertEqual(self.content(), OLD * 4)
