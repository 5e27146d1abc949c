"""Moves into a new network namespace, and delays the packets between it and the original one.

usage: link.py NEAR_ADDRESS FAR_ADDRESS ROUND_TRIP_MS

It exits when its standard input ends. Many kernels lack netem.
"""

import ctypes
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque

TUNSETIFF, IFF_TUN_NO_PI, CLONE_NEWNET = 0x400454CA, 0x1001, 0x40000000


def device(address: str, peer: str) -> int:
    tun = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"distant", IFF_TUN_NO_PI))
    commands = f"link set lo up\naddress add {address} peer {peer} dev distant\nlink set distant up mtu 32000 txqueuelen 10000\n"
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    return tun


def main(near_address: str, far_address: str, round_trip_ms: str) -> None:
    near = device(near_address, far_address)
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("error: cannot create a network namespace")
    far = device(far_address, near_address)
    print("ready", flush=True)
    queue: deque[tuple[float, int, bytes]] = deque()
    readable: list[int] = []
    while 0 not in readable:
        now = time.monotonic()
        queue += ((now + int(round_trip_ms) / 2000, far if it == near else near, os.read(it, 65536)) for it in readable)
        while queue and queue[0][0] <= now:
            os.write(*queue.popleft()[1:])
        readable = select.select([0, near, far], [], [], queue[0][0] - now if queue else None)[0]


main(*sys.argv[1:])
