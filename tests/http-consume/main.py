"""Each client must get every committed record once and in order, while brokers fail."""

import json
import os
import re
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from clusters import Cluster, drave_cluster, log, running, wait_for, work_directory
from confluent_kafka import Producer

PARTITIONS = 6
URL = "http://127.0.0.1:8080/topics/orders/records"
# The page has another origin than the records.
ORIGIN = "http://127.0.0.1:8081"
CLIENTS = ("curl", "node", "chromium")
SCRIPT = """
const source = new EventSource("URL");
source.onopen = () => console.log("stream opened");
source.onerror = (event) => console.log("stream error", source.readyState, event.data);
source.onmessage = (event) => JSON.parse(event.data).forEach((it) => console.log(`record ${it.partition} ${it.value};`));
""".replace("URL", URL)
# The proxy's settings are those of the manual, with a shorter timeout.
NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http {
  access_log access.log;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  upstream drave { server 127.0.0.1:18096 max_fails=0; server 127.0.0.1:18106 max_fails=0; server 127.0.0.1:18116 max_fails=0; }
  server { listen 127.0.0.1:8081; root .; }
  server {
    listen 127.0.0.1:8080;
    location /topics/ { proxy_pass http://drave; proxy_http_version 1.1; proxy_set_header Host $http_host; proxy_read_timeout 15s; }
  }
}
"""


def produce(brokers: Cluster, committed: list[tuple[int, int]], is_over: threading.Event) -> None:
    """Aborts every fourth transaction."""
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "transactional.id": "orders", "compression.type": "zstd", "log_level": 0})
    producer.init_transactions()
    first = 0
    while not is_over.wait(0.1):
        records = [(it % PARTITIONS, it) for it in range(first, first + 25)]
        first += len(records)
        producer.begin_transaction()
        for partition, value in records:
            producer.produce("orders", str(value), partition=partition)
        producer.flush()
        if first % 100:
            producer.commit_transaction()
            committed += records
        else:
            producer.abort_transaction()


def poll(output: Path, is_over: threading.Event) -> None:
    """The small pages end in the middle of batches."""
    start = "from=beginning"
    with output.open("a", buffering=1) as file:
        while not is_over.is_set():
            done = subprocess.run(["curl", "-sS", "--fail-with-body", f"{URL}?{start}&wait=2s&max_bytes=3000"], capture_output=True, text=True, check=False)
            if done.returncode:
                print(done.stderr, done.stdout, file=file)
                assert "error: 4" not in done.stderr, done.stdout
                time.sleep(0.5)
            else:
                page = json.loads(done.stdout)
                file.writelines(f"record {it['partition']} {it['value']};\n" for it in page["records"])
                start = f"cursor={page['cursor']}"


def received(output: Path) -> list[tuple[int, int]]:
    return [(int(partition), int(value)) for partition, value in re.findall(r"record (\d+) (\d+);", output.read_text())]


def start_clients(work: Path, cleanup: ExitStack) -> None:
    (work / "nginx.conf").write_text(NGINX)
    (work / "index.html").write_text(f"<script>{SCRIPT}</script>")
    (work / "curl").touch()
    cleanup.enter_context(running(work / "nginx", "nginx", "-p", work, "-c", "nginx.conf", "-e", "stderr"))
    wait_for("nginx", lambda: subprocess.call(["curl", "-sfo", os.devnull, URL]) == 0)
    cleanup.enter_context(running(work / "node", "node", "--experimental-eventsource", "-e", f"{SCRIPT} setInterval(() => 0, 1000)"))
    flags = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--enable-logging=stderr", "--remote-debugging-port=0"]
    browser = cleanup.enter_context(running(work / "chromium", "setsid", "chromium", *flags, f"--user-data-dir={work}/profile", ORIGIN))
    cleanup.callback(os.killpg, browser.pid, signal.SIGKILL)


def main(work: Path, cleanup: ExitStack) -> None:
    brokers = cleanup.enter_context(drave_cluster(work / "brokers", "--rest-consume-enable=true", f"--rest-consume-origins={ORIGIN}", has_rest=True))
    brokers.run("topic", "create", "orders", "--partitions", PARTITIONS)
    start_clients(work, cleanup)
    committed: list[tuple[int, int]] = []
    pool, is_written, is_read = cleanup.enter_context(ThreadPoolExecutor()), threading.Event(), threading.Event()
    cleanup.callback(is_written.set)
    cleanup.callback(is_read.set)
    producer, poller = pool.submit(produce, brokers, committed, is_written), pool.submit(poll, work / "curl", is_read)

    def catch_up(more: int) -> None:
        count = len(committed) + more

        def has_caught_up() -> bool:
            for it in (producer, poller):
                if it.done():
                    it.result()
            return all(len(received(work / it)) >= count for it in CLIENTS)

        wait_for(f"all clients to read {count} records", has_caught_up)

    for fault, nodes in ((signal.SIGKILL, (1, 2, 3)), (signal.SIGTERM, (1, 2, 3)), (signal.SIGSTOP, (1,))):
        for node in nodes:
            catch_up(100)
            log(f"{fault.name} of broker {node}")
            os.kill(brokers.pids[node], fault)
            # The producer waits long for a suspended broker, so only the other faults need progress.
            if fault == signal.SIGSTOP:
                time.sleep(5)
                os.kill(brokers.pids[node], signal.SIGCONT)
            else:
                catch_up(200)
                brokers.kill(node)
                brokers.start(node)
            wait_for("a healthy cluster", lambda: brokers.run("cluster", "health"))
    catch_up(100)
    is_written.set()
    producer.result()
    catch_up(0)
    for client in CLIENTS:
        # The sort is stable, so it keeps the order within a partition.
        assert sorted(received(work / client), key=lambda it: it[0]) == sorted(committed), f"{client} has lost, repeated or reordered records"
        streams = (work / client).read_text().count("stream opened")
        assert client == "curl" or streams >= 3, f"{client} has not resumed"
        print(f"measured: {client}: {len(committed)} records, each once and in order, in {streams or 'no'} streams")


with work_directory("http-consume") as directory, ExitStack() as stack:
    main(directory, stack)
