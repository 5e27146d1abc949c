#!/usr/bin/env python3
"""Runs Apache Kafka's cluster tests against drave, and compares the results with failures.txt."""
import argparse
import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import expectations
from expectations import HERE

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "drave/kafka-suite"
PORTS_PER_JOB = 20
ALL_METHODS = ".*"
# The annotations of a cluster test, as a class file names them.
CLUSTER_TEST = re.compile(rb"Lorg/apache/kafka/common/test/api/Cluster(Tests?|Template);")
# Kafka's own timeout is 60 s per test.
STALL_SECONDS = 600


class Result(NamedTuple):
    status: str
    test: str
    seconds: str
    detail: str

    @property
    def passed(self) -> bool:
        return self.status == "SUCCESSFUL"


def simple_name(qualified: str) -> str:
    return qualified.rpartition(".")[2]


def select(arguments: list[str]) -> list[tuple[str, str]]:
    """Returns qualified class names, each with a pattern of methods."""
    known = {simple_name(name): name for name in expectations.classes()}
    selected = []
    for argument in arguments or known:
        name, _, methods = argument.partition("#")[0].partition(".")
        if name not in known:
            sys.exit(f"{name} is not in {HERE / 'classes.txt'}")
        try:
            re.compile(methods)
        except re.error as error:
            sys.exit(f"invalid method pattern {methods}: {error}")
        selected.append((known[name], methods or ALL_METHODS))
    return selected


def install() -> Path:
    """Downloads the jars once for each version of pom.xml, and returns their directory."""
    if not (shutil.which("javac") and shutil.which("mvn")):
        subprocess.run([HERE.parent / "compat/install", "java"], check=True)
    pom = HERE / "pom.xml"
    jars = CACHE / hashlib.sha256(pom.read_bytes()).hexdigest()[:16]
    if not (jars / "complete").exists():
        copy = ["dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
        subprocess.run(["mvn", "-q", "-B", "-f", pom, *copy], check=True)
        (jars / "complete").touch()
    return jars


def cluster_test_classes(jars: Path) -> Iterator[str]:
    for path in jars.glob("*-test.jar"):
        with zipfile.ZipFile(path) as jar:
            for name in jar.namelist():
                if name.endswith(".class") and CLUSTER_TEST.search(jar.read(name)):
                    yield name.removesuffix(".class").replace("/", ".")


def check_class_lists(jars: Path) -> None:
    """Exits unless each class with cluster tests is in exactly one of the two lists."""
    present, run, excluded = set(cluster_test_classes(jars)), set(expectations.classes()), expectations.excluded()
    found = [
        *(f"{name} has cluster tests: add it to classes.txt or excluded.txt" for name in present - run - excluded),
        *(f"{name} is listed, but has no cluster tests in the jars" for name in (run | excluded) - present),
        *(f"{name} is in both classes.txt and excluded.txt" for name in run & excluded),
    ]
    if found:
        sys.exit("\n".join(sorted(found)))


def prepare(work: Path, jars: Path) -> None:
    """Compiles the adapter, and creates the certificate for the tests with TLS."""
    (work / "claims").mkdir()
    (work / "tmp").mkdir()
    (work / "results.tsv").touch()
    javac = ["javac", "-proc:none", "-cp", jars / "*", "-d", "classes", *HERE.glob("java/*.java")]
    subprocess.run(javac, cwd=work, check=True)
    keytool = "keytool -genkeypair -keyalg EC -dname CN=localhost -ext san=dns:localhost"
    store = ["-keystore", "localhost.p12", "-storepass", "changeit"]
    subprocess.run([*keytool.split(), *store], cwd=work, check=True, capture_output=True)


def start(work: Path, jars: Path, drave: Path, port: int, selected: list[tuple[str, str]]) -> subprocess.Popen:
    command = [
        "java", "-ea", "-Xmx500m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
        f"-Djava.io.tmpdir={work / 'tmp'}", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        f"-Ddrave={drave}", f"-Dbase.port={port}", "-cp", f"classes:{jars}/*",
        "org.apache.kafka.common.test.junit.Runner", *map("#".join, selected),
    ]
    with open(work / f"runner-{port}.log", "w") as log:
        return subprocess.Popen(command, cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def follow(work: Path, runners: list[subprocess.Popen]) -> list[Result]:
    """Prints the results as they arrive, until the runners exit or stall."""
    results: list[Result] = []
    is_running, progress_at = True, time.monotonic()
    while is_running and time.monotonic() - progress_at < STALL_SECONDS:
        time.sleep(1)
        is_running = any(runner.poll() is None for runner in runners)
        for line in (work / "results.tsv").read_text(errors="replace").split("\n")[len(results):-1]:
            result = Result(*line.split("\t"))
            results.append(result)
            progress_at = time.monotonic()
            print(f"{len(results):3} {result.status:10} {result.test} ({result.seconds} s)", flush=True)
    return results


def problems(selected: list[tuple[str, str]], results: list[Result]) -> Iterator[str]:
    """The differences between the results and the two lists."""
    failures, counts = expectations.failures(), expectations.classes()
    for result in results:
        listed = failures.get(result.test)
        if not result.passed and not listed:
            yield f"{result.test} failed: {result.detail[:1000]}"
        elif result.passed and listed and not listed.passes_by_chance:
            yield f"{result.test} passed: remove it from failures.txt"
    for name, methods in selected:
        pattern = re.compile(rf"{simple_name(name)}\.({methods})(#\d+)?")
        ran = {result.test for result in results if pattern.fullmatch(result.test)}
        if methods == ALL_METHODS and len(ran) != counts[name]:
            yield f"{name} has {len(ran)} results instead of {counts[name]}"
        elif not ran:
            yield f"no test of {name} matches {methods}"
        for test in set(filter(pattern.fullmatch, failures)) - ran:
            yield f"{test} is in failures.txt, but did not run"
    for test in failures:
        if test.partition(".")[0] not in map(simple_name, counts):
            yield f"{test} is in failures.txt, but its class is not in classes.txt"


def update_document() -> None:
    document = HERE.parent.parent / "docs/COMPATIBILITY.md"
    before, _ = document.read_text().split(expectations.HEADING)
    document.write_text(before + expectations.section())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--drave", type=Path, required=True, help="the binary to test")
    parser.add_argument("--jobs", type=int, default=4, help="tests that run at the same time (default: 4)")
    parser.add_argument("--port", type=int, default=7600, help="first port; each job uses 20 (default: 7600)")
    parser.add_argument("--part", choices=expectations.parts(), help="the classes of one step of the release check")
    parser.add_argument("tests", nargs="*", metavar="CLASS[.METHOD_REGEX]", help="default: all tests")
    options = parser.parse_intermixed_args()
    options.tests += map(simple_name, expectations.parts().get(options.part, []))
    selected, drave, jars = select(options.tests), options.drave.resolve(strict=True), install()
    check_class_lists(jars)
    work = Path(tempfile.mkdtemp(prefix="kafka-suite-"))
    prepare(work, jars)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    runners = [start(work, jars, drave, options.port + job * PORTS_PER_JOB, selected) for job in range(options.jobs)]
    try:
        results = follow(work, runners)
    finally:
        for runner in runners:
            runner.terminate()
        statuses = [runner.wait() for runner in runners]
        shutil.rmtree(work / "tmp", ignore_errors=True)
    found = [*problems(selected, results), *(f"a runner exited with status {it}" for it in statuses if it)]
    by_chance = {test for test, failure in expectations.failures().items() if failure.passes_by_chance}
    passed = sum(result.passed and result.test not in by_chance for result in results)
    summary = f"kafka-suite: {passed} of {len(results)} passed, {len(found)} unexpected; logs are in {work}"
    print(*found, summary, sep="\n")
    if found:
        sys.exit(1)
    if not options.tests:
        update_document()


if __name__ == "__main__":
    main()
