"""One broker and kcat, in the network namespace of a step."""

import contextlib
import http.client
import os
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

DRAVE = os.environ["DRAVE"]
WORK = Path(os.environ["WORK"])
PORT = 19092
BOOTSTRAP = f"127.0.0.1:{PORT}"
KCAT = ["kcat", "-b", BOOTSTRAP, "-m", "60"]
# An emulated broker on a busy machine is slow.
TIMEOUT_SECONDS = 300


def run(*command: str | Path, stdin: str = "") -> str:
    return subprocess.check_output(command, input=stdin, text=True, timeout=TIMEOUT_SECONDS)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def get(path: str) -> str | None:
    """Returns the body of a successful response of the HTTP listener."""
    connection = http.client.HTTPConnection("127.0.0.1", PORT + 2, timeout=30)
    with contextlib.suppress(OSError), contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else None
    return None


def metric(name: str) -> float:
    samples = dict(line.rsplit(" ", 1) for line in (get("/metrics") or "").splitlines())
    return float(samples[name])


@contextlib.contextmanager
def running(command: Sequence[str], data: Path, *flags: str, kill: bool = False) -> Iterator[None]:
    """Runs a broker for the duration of the block. `kill` ends it with SIGKILL."""
    addresses = [f"--listen={BOOTSTRAP}", f"--peer-listen=127.0.0.1:{PORT + 1}", f"--http-listen=127.0.0.1:{PORT + 2}"]
    log = WORK / "broker.log"
    with log.open("w") as output:
        server = [*command, "server", f"--data={data}", "--cluster-id-file="]
        process = subprocess.Popen([*server, *addresses, *flags], stdout=output, stderr=output)

    def is_ready() -> bool:
        assert process.poll() is None, f"the broker exited with status {process.returncode}"
        return get("/health") is not None

    try:
        wait_until("the broker is ready", is_ready)
        yield
        process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
        status = process.wait(TIMEOUT_SECONDS)
        assert status == (-signal.SIGKILL if kill else 0), f"the broker exited with status {status}"
    except BaseException:
        print(log.read_text(errors="replace")[-4000:])
        raise
    finally:
        process.kill()
        process.wait()


def drave(*arguments: str) -> str:
    return run(DRAVE, *arguments, "--bootstrap", BOOTSTRAP)


def produce(topic: str) -> list[str]:
    """Writes batches of several sizes with every codec, and returns the acknowledged values."""
    written = []
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        for size in [5, 3_000, 100_000]:
            values = [random.randbytes(size).hex() for _ in range(3)]
            run(*KCAT, "-P", "-t", topic, "-z", codec, "-X", "enable.idempotence=true", stdin="\n".join(values))
            written += values
    return written


def consume(topic: str, line_format: str = "%s") -> list[str]:
    options = ["-C", "-t", topic, "-e", "-q", "-X", "check.crcs=true", "-f", f"{line_format}\n"]
    return run(*KCAT, *options).splitlines()
