"""Brokers on emulated CPUs. Each continues with the data directory of the one before."""

import os
import re
from collections.abc import Sequence

from broker import DRAVE, WORK, consume, drave, produce, running

# qemu logs each instruction that it runs for the first time, with the name of its function.
TRACE = WORK / "instructions"
TRACING = ["-d", "in_asm", "-D", str(TRACE)]


def verify_and_append(command: Sequence[str], written: list[str], kill: bool = False) -> None:
    """Starts a broker, which must serve exactly the records that were written so far, and accept more."""
    print(*command, flush=True)
    with running(command, WORK / "data", kill=kill):
        if written:
            assert consume("records") == written, "the records differ after the restart"
        else:
            drave("topic", "create", "records", "--partitions", "1")
        written += produce("records")
        assert consume("records") == written, "the records differ"


def has_run(pattern: str) -> bool:
    return re.search(pattern.encode(), TRACE.read_bytes()) is not None


def x86_64_needs_no_pclmulqdq_but_uses_it() -> None:
    written: list[str] = []
    # Nehalem is exactly x86-64-v2. Only virtual machines have AVX2 without PCLMULQDQ.
    for cpu, has_pclmulqdq in [
        ("Nehalem", False),
        ("Westmere", True),
        ("Westmere,-pclmulqdq,+xsave,+avx,+avx2,+bmi1,+bmi2,+fma,+f16c,+abm,+movbe", False),
    ]:
        verify_and_append(["qemu-x86_64", "-cpu", cpu, *TRACING, DRAVE], written)
        assert has_run(r"IN: \w*crc32c_3way") == has_pclmulqdq, f"RocksDB chose the wrong checksum on {cpu}"
    verify_and_append([DRAVE], written)


def arm_survives_kills_and_exchanges_data_with_x86_64() -> None:
    qemu = ["qemu-aarch64", "-cpu", "cortex-a53", "-L", str(WORK / "root"), *TRACING]
    arm = [*qemu, os.environ["DRAVE_ARM"]]
    # Like a Raspberry Pi 3 or 4.
    without_crypto = [*qemu, "-E", f"LD_PRELOAD={WORK}/without_crypto.so", arm[-1]]
    crypto_instruction = r"\s(aes(e|d|mc|imc)\s+v|sha(1|256)\w+\s+[qsv]\d|pmull2?\s+v\d+\.1q)"
    written: list[str] = []
    # A kill leaves logs to replay, and a shutdown leaves tables.
    for command, kill in [
        (without_crypto, True),
        (without_crypto, False),
        ([DRAVE], True),
        (arm, True),
        ([DRAVE], False),
        (arm, False),
    ]:
        verify_and_append(command, written, kill)
        if command != [DRAVE]:
            assert has_run(crypto_instruction) == (command == arm), "the instructions do not match the CPU"
