"""Runs the cases of cases.py against each broker, and prints one line for each check."""

import argparse
import contextlib
import os
import shutil
import sys
import tempfile
import traceback
from pathlib import Path

from cases import CASES, Fixture
from clients import Java
from realms import Realms, run
from servers import Broker


def create_certificate(directory: Path) -> None:
    key, certificate = directory / "key.pem", directory / "ca.pem"
    options = "-x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=localhost"
    options += " -addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
    run("openssl", "req", *options.split(), "-keyout", key, "-out", certificate)
    (directory / "broker.pem").write_text(key.read_text() + certificate.read_text())


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/kerberos/run")
    parser.add_argument("--only", choices=["kafka", "drave"], help="start only this broker")
    parser.add_argument("cases", nargs="*", help=", ".join(CASES))
    arguments = parser.parse_args()
    if unknown := set(arguments.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(unknown)}")
    os.umask(0o077)
    directory = Path(tempfile.mkdtemp(prefix="drave-kerberos-"))
    print(f"logs are in {directory}, which is kept after a failure", flush=True)
    create_certificate(directory)
    realms = Realms(directory)
    with contextlib.ExitStack() as stack:
        stack.enter_context(realms.kdc(realms.port))
        java = Java(directory / "java.log")
        stack.callback(java.process.kill)
        brokers = [
            stack.enter_context(Broker(name, directory, realms.service_keytab).started())
            for name in ([arguments.only] if arguments.only else ["drave", "kafka"])
        ]
        fixture = Fixture(realms, java, brokers)
        for name in arguments.cases or CASES:
            try:
                CASES[name](fixture)
            except Exception:  # noqa: BLE001 - the other cases still run
                traceback.print_exc()
                fixture.record(False, name, "the case did not finish")
    print(f"kerberos: {fixture.passed} passed, {fixture.failed} failed")
    if not fixture.failed:
        shutil.rmtree(directory)
    return 1 if fixture.failed else 0


if __name__ == "__main__":
    sys.exit(main())
