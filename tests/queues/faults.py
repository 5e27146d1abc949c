"""Workers are slow, fail and hang while leaders are killed. `drave bench check` checks their history."""

import json
import random
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import zstandard
from clusters import DRAVE, Cluster, drave_cluster, has_started, log, wait_for
from jobs import CLIENTS, HEARTBEAT_SECONDS, Queue

# Most backoffs outlast a failover.
RULES = {"backoff_ms": 600, "backoff_max_ms": 2000, "is_scheduled": True}
LOCK_MS = 3000
CONFIGS = [
    f"share.retry.backoff.ms={RULES['backoff_ms']}",
    f"share.retry.backoff.max.ms={RULES['backoff_max_ms']}",
    "share.delivery.time=timestamp",
    "share.delivery.count.limit=10",
]
ORDERED = "share.ordering=key"
# The steps of the jobs, and their weights.
STEPS = {"ACCEPT:2": 78, "ACCEPT:1000": 2, "REJECT:2": 3, "RELEASE:2 ACCEPT:2": 12, "RELEASE:2 RELEASE:2 RELEASE:2 ACCEPT:2": 5}
HANG = f"ACCEPT:{LOCK_MS + 500} ACCEPT:2"
KILLS = 3
RECORDS_MAX = 3000


def kill_leaders(cluster: Cluster, topic: str) -> None:
    for _ in range(KILLS):
        time.sleep(6)
        leader = wait_for("a leader", lambda: cluster.partitions(topic)[0]["leader"])
        log(f"killing broker {leader}")
        cluster.kill(leader)
        time.sleep(2)
        cluster.start(leader)
        wait_for("a healthy cluster", lambda: has_started(cluster))


def is_settled(queue: Queue) -> bool:
    """Both the broker and the workers must report it."""
    settled = {(it.partition, it.offset) for it in queue.deliveries if it.type != "RELEASE" and it.outcome != "refused"}
    started = sum(it["committed"] or 0 for it in queue.describe()["offsets"])
    return len(settled) == started == sum(map(len, queue.jobs))


def check(queue: Queue, file: Path, is_ordered: bool = True) -> None:
    last_counts = {(it.worker, it.partition, it.offset): it.delivery_count for it in queue.deliveries}
    for it in queue.deliveries:
        job = queue.jobs[it.partition][it.offset]
        assert it.key == str(job["key"] or "-"), f"{it} is not {job}"
        # franz-go prefetches, so a late acknowledgement can apply to the member's next delivery.
        is_ambiguous = it.worker.startswith("franz-go") and last_counts[it.worker, it.partition, it.offset] > it.delivery_count
        confirmed_ms = it.answered_ms if it.outcome == "confirmed" and not is_ambiguous else None
        sent = {"settles": it.type != "RELEASE", "sent_ms": it.sent_ms, "confirmed_ms": confirmed_ms}
        acknowledgement = None if it.outcome == "refused" else sent
        job["attempts"].append({"count": it.delivery_count, "received_ms": it.received_ms, "acknowledgement": acknowledgement})
    history = {
        **{name: [] for name in ("producers", "writes", "transactions", "live", "finals", "faults")},
        "partitions": 0,
        "repeated": {},
        "stopped_us": 0,
        "shares": {"deliveries_max": 0, "had_time": True, "deliveries": [], "lost_fetches": []},
        "queues": [{**RULES, "is_ordered": is_ordered, "jobs": jobs} for jobs in queue.jobs],
    }
    file.write_bytes(zstandard.compress(json.dumps({"version": 1, "target": "drave", "scenario": queue.name, "history": history}).encode()))
    # The exit status is always 1, because a history without `writes` counts as inconclusive.
    checked = subprocess.run([DRAVE, "bench", "check", file, "--output=json"], capture_output=True, check=False)
    assert checked.stdout, checked.stderr
    verdict = json.loads(checked.stdout)["targets"][0]["scenarios"][0]["verdict"]
    assert not verdict["violations"], json.dumps(verdict["violations"], indent=2)
    assert verdict["counts"]["shared"] + verdict["counts"]["shared_again"] == len(queue.deliveries), verdict


def run(directory: Path, workers: dict[str, int], partitions: int, empty: int = 0) -> None:
    rng = random.Random(1)
    with (
        drave_cluster(directory, f"--group-share-min-record-lock-duration-ms={LOCK_MS}") as cluster,
        Queue(cluster, directory.name, [*CONFIGS, ORDERED, f"share.record.lock.duration.ms={LOCK_MS}"], partitions, empty) as queue,
        ThreadPoolExecutor() as threads,
    ):
        for client, count in workers.items():
            queue.start(client, count)
        queue.wait_members(sum(workers.values()))
        killing, produced = threads.submit(kill_leaders, cluster, queue.name), 0
        while not killing.done() and produced < RECORDS_MAX:
            for steps in rng.choices(list(STEPS), list(STEPS.values()), k=10):
                produced += 1
                queue.produce(rng.randrange(200) or None, HANG if produced % 400 == 20 else steps, rng.randrange(-6000, 2000))
            time.sleep(0.1)
        killing.result()
        try:
            queue.wait("all records to be settled", lambda: is_settled(queue))
            # A hanging worker reports its deliveries late.
            time.sleep(LOCK_MS / 1000)
        finally:
            queue.close()
            check(queue, directory / "history.json.zst")
    assert len({it.worker for it in queue.deliveries}) == sum(workers.values()), "a worker got no record"
    refused = sum(it.outcome == "refused" for it in queue.deliveries)
    assert refused, "no worker lost its locks"
    print(f"measured: {queue.name}: {produced} records, {len(queue.deliveries)} deliveries, {refused} lost locks, {KILLS} killed leaders")


def slow(directory: Path) -> None:
    """Without faults, default workers share a burst of one-second jobs, and run each job once."""
    # Whether the queue is ordered, its workers, and its partitions with and without records.
    shapes = {"shared": (False, 4, 1, 0), "ordered": (True, 4, 1, 0), "wide": (False, 1, 36, 6)}
    with drave_cluster(directory) as cluster, ExitStack() as stack:
        queues = []
        for client in CLIENTS:
            for shape, (is_ordered, workers, partitions, empty) in shapes.items():
                queue = stack.enter_context(Queue(cluster, f"{client}-{shape}", CONFIGS + [ORDERED] * is_ordered, partitions, empty))
                queue.start(client, workers)
                queues.append((queue, is_ordered, workers))
        for queue, _, workers in queues:
            queue.wait_members(workers, seconds=0)
        time.sleep(HEARTBEAT_SECONDS + 1)
        for queue, _, workers in queues:
            for key in range(60 * workers):
                queue.produce(key + 1, "ACCEPT:1000")
        for queue, is_ordered, workers in queues:
            jobs = 60 * workers
            queue.wait_deliveries(jobs)
            runs = Counter(it.worker for it in queue.deliveries)
            lost = sum(it.outcome != "confirmed" or it.delivery_count > 1 for it in queue.deliveries)
            held_ms = max(it.answered_ms - it.received_ms for it in queue.deliveries)
            print(f"measured: {queue.name}: jobs per worker {sorted(runs.values())}, {lost} repeated, longest poll {held_ms} ms")
            assert not lost, "a job ran more than once"
            assert len(runs) == workers and min(runs.values()) >= 30, "the workers did not share the jobs"
            assert is_settled(queue)
            check(queue, directory / f"{queue.name}.json.zst", is_ordered)
