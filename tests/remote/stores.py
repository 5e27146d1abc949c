"""The life of a tiered topic on each object store. `run` starts this in a network namespace."""

import base64
import contextlib
import json
import os
import pathlib
import random
import shutil
import subprocess
import sys
import tempfile
import time
import traceback

from servers import ENVIRONMENT, SECRET, STORES, WRONG_SECRET, wait_for

RECORDS = 24_000
# Signatures and listings must agree on the encoding of these characters.
PREFIX = "drave/a b+c=é"
TIERED = "--config remote.storage.enable=true --config local.retention.bytes=1000000"
SETTINGS = {
    "DRAVE_REMOTE_BACKUP_INTERVAL_MS": "2000",
    "DRAVE_REMOTE_LOG_COLLECTOR_INTERVAL_MS": "1000",
    "DRAVE_REMOTE_LOG_MANAGER_TASK_INTERVAL_MS": "500",
    "DRAVE_REMOTE_DELETED_TOPIC_RETENTION_MS": "0",
    "DRAVE_LOG_RETENTION_CHECK_INTERVAL_MS": "500",
}


class Scenario:
    def __init__(self, store):
        self.store, self.url = store, f"{store.base}bucket/{PREFIX}"
        self.records = "".join(
            base64.b64encode(random.randbytes(750)).decode() + "\n" for _ in range(RECORDS)
        )

    def attempt(self, words, *arguments, text="", **settings):
        settings = {
            f"DRAVE_REMOTE_LOG_STORAGE_{key}": it for key, it in (self.store.settings | settings).items()
        }
        command = [os.path.abspath(os.environ["DRAVE"]), *words.split(), *arguments]
        env = ENVIRONMENT | SETTINGS | settings
        return subprocess.run(
            command,
            cwd=self.store.home,
            env=env,
            input=text,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    def drave(self, *arguments, **options):
        done = self.attempt(*arguments, **options)
        assert done.returncode == 0, f"{arguments}: {done.stdout[-2000:]}{done.stderr}"
        return done.stdout

    def refused(self, reason, *arguments, **options):
        done = self.attempt(*arguments, **options)
        assert done.returncode != 0 and reason in done.stderr, f"{arguments}: {done.stderr}"
        assert SECRET not in done.stderr and WRONG_SECRET not in done.stderr

    def log(self):
        return (self.store.home / "data/node-1/log").read_text()

    def read_back(self):
        assert self.drave(f"consume t --from-beginning --max-messages {RECORDS}") == self.records

    def refuse_bad_stores(self):
        if self.store.settings:
            self.refused("cannot use", "up --detach --remote", f"{self.store.base}missing")
            self.refused("no credentials", "up --detach --remote", self.url, CREDENTIALS_FILE="")
        if "CA_FILE" in self.store.settings:
            self.refused("certificate", "up --detach --remote", self.url, CA_FILE="")
        if self.store.checks_credentials:
            self.store.set_secret(WRONG_SECRET)
            self.refused("denies access", "up --detach --remote", self.url)
            self.store.set_secret(SECRET)

    def tier(self):
        self.drave("up --detach --remote", self.url)
        self.drave(f"topic create t --partitions 1 {TIERED}")
        self.drave("produce t", text=self.records)
        wait_for("the eviction", lambda: self.local_start() > RECORDS * 0.8)
        assert not self.store.proxy or self.store.proxy.was_refused, "the store accepted a corrupted upload"
        self.read_back()
        self.drave("remote check")

    def local_start(self):
        status = json.loads(self.drave("remote status --partitions --output json"))
        return sum(it["local_start_offset"] for topic in status["topics"] for it in topic["partitions"] if it)

    def change_credentials(self):
        self.store.set_secret(WRONG_SECRET)
        wait_for("the refusal", lambda: "keeping the previous ones" in self.log())
        self.drave("remote check")
        # The broker starts with the wrong secret, and recovers when the file is corrected.
        self.drave("down")
        self.drave("up --detach")
        self.drave("topic create local")
        self.refused("denies access", f"topic create other {TIERED}")
        self.refused("denies access", f"topic alter local {TIERED}")
        self.store.set_secret(SECRET)
        self.read_back()
        assert SECRET not in self.log() and WRONG_SECRET not in self.log()

    def restore(self):
        # The catalog with the first marker may have begun
        # before the last upload, but the one after it has not.
        for marker in ["first-marker", "second-marker"]:
            self.drave("topic create", marker)
            wait_for("the backup", lambda marker=marker: marker in self.attempt("remote list").stdout)
        self.drave("down")
        (self.store.home / "data").rename(self.store.home / "lost")
        self.drave("up --detach --remote", self.url)
        self.drave("remote restore --adopt --yes")
        self.read_back()

    def collect(self):
        assert self.store.data_objects()
        self.drave("topic delete t")
        wait_for("the collector", lambda: not self.store.data_objects())

    def run(self):
        try:
            self.refuse_bad_stores()
            self.tier()
            if self.store.checks_credentials:
                self.change_credentials()
            self.restore()
            self.collect()
        finally:
            self.attempt("down")


def passes(name):
    home, started = pathlib.Path(tempfile.mkdtemp(prefix=f"drave-{name}-")), time.monotonic()
    try:
        with contextlib.ExitStack() as stack:
            Scenario(STORES[name](home, stack)).run()
    except (AssertionError, OSError, subprocess.SubprocessError):
        traceback.print_exc()
        print(f"{name}: FAILED; the logs are in {home}", flush=True)
        return False
    shutil.rmtree(home)
    print(f"{name}: ok ({time.monotonic() - started:.0f} s)", flush=True)
    return True


if __name__ == "__main__":
    outcomes = [passes(name) for name in sys.argv[1:]]
    sys.exit(not all(outcomes))
