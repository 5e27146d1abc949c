"""Brokers on loop devices."""

import os
import platform
import random
import re
import subprocess
import time
from pathlib import Path

from broker import (
    DRAVE,
    KCAT,
    TIMEOUT_SECONDS,
    WORK,
    consume,
    drave,
    metric,
    produce,
    run,
    running,
    wait_until,
)

DISK_BYTES = 1200 << 20
RECORD_BYTES = 256 << 10
# The records of one kcat process.
RECORDS = 128


def mount(sector_bytes: int, *mkfs: str) -> Path:
    image, folder = WORK / "image", WORK / "disk"
    folder.mkdir()
    image.touch()
    os.truncate(image, DISK_BYTES)
    device = run("losetup", "--find", "--show", f"--sector-size={sector_bytes}", image).strip()
    try:
        run(*mkfs, "-q", device)
        run("mount", device, folder)
    finally:
        # The kernel defers this until the mount disappears with the namespace.
        run("losetup", "--detach", device)
    return folder


def the_scrubber_reads_sectors_of_16_kib() -> None:
    if [int(it) for it in re.findall(r"\d+", platform.release())[:2]] < [6, 15]:
        print("skipped test: sectors of 16 KiB: they need Linux 6.15")
        return
    disk = mount(16384, "mkfs.xfs", "-b", "size=16384", "-s", "size=16384")
    with running([DRAVE], disk / "data", "--scrub-interval-ms=1000"):
        drave("topic", "create", "records", "--partitions", "1")
        written = produce("records")
        passes, scrubbed = metric("drave_scrub_passes_total"), metric("drave_scrub_bytes_total")
        # The current pass may have begun before the last write.
        wait_until("the scrubber completes a pass", lambda: metric("drave_scrub_passes_total") >= passes + 2)
        # The values are hexadecimal, so no codec can more than halve them.
        assert metric("drave_scrub_bytes_total") - scrubbed >= sum(map(len, written)) / 2
        assert metric("drave_scrub_corruptions_total") == 0
    with running([DRAVE], disk / "data"):
        assert consume("records") == written


def are_writes_accepted(*topics: str) -> bool:
    """Writes to all topics at once, so that their records share the extents of the journal."""
    options = ["-P", "-X", "message.timeout.ms=20000", *[str(WORK / "value")] * RECORDS]
    producers = [subprocess.Popen([*KCAT, "-t", it, *options], stderr=subprocess.DEVNULL) for it in topics]
    statuses = [it.wait(TIMEOUT_SECONDS) for it in producers]
    return not any(statuses)


def a_full_btrfs_disk_recovers_after_a_deletion() -> None:
    disk = mount(512, "mkfs.btrfs")
    (WORK / "value").write_bytes(random.randbytes(RECORD_BYTES))
    with running([DRAVE], disk / "data"):
        for topic in ["kept", "deleted", "new"]:
            drave("topic", "create", topic, "--partitions", "1")
        acknowledged = 0
        while are_writes_accepted("kept", "deleted"):
            acknowledged += RECORDS
            assert acknowledged * RECORD_BYTES < DISK_BYTES, "the disk does not fill"
        assert acknowledged * RECORD_BYTES > DISK_BYTES / 8, "writes failed long before the disk was full"
        drave("topic", "delete", "deleted", "--yes")
        deleted_at = time.monotonic()
        # A refused attempt may write some records too. Three successes need the deleted topic's space.
        for _ in range(3):
            wait_until("the broker accepts writes again", lambda: are_writes_accepted("new"))
        print(f"measured: btrfs accepted 96 MiB within {time.monotonic() - deleted_at:.0f} s of the deletion")
        assert consume("kept", "%S")[:acknowledged] == [str(RECORD_BYTES)] * acknowledged
