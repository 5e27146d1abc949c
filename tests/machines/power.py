#!/usr/bin/env python3
"""A custom driver for `drave bench durability`: it asks the suite to switch a machine's power."""

import os
import socket
import sys

verb, _, host = sys.argv[1:]
with socket.socket(socket.AF_UNIX) as switch:
    switch.connect(os.environ["POWER_SWITCH"])
    switch.sendall(f"{verb} {host}\n".encode())
    if (reply := switch.makefile().read()) != "done":
        sys.exit(f"{verb} failed on {host}: {reply}")
if verb == "check":
    print("reset")
