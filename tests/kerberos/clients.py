"""The clients: Java, kcat, drave's commands, and a SASL exchange that a case can alter."""

import json
import os
import subprocess
from pathlib import Path

import gssapi
from client import Client, succeeded, unique
from servers import DRAVE, PROTOCOLS, Broker, java, write_properties

FLAGS = gssapi.RequirementFlag
NO_LAYER = b"\1\0\0\0"


def outcome(*command: object, text: str = "", **environment: str) -> str:
    """Returns the program's output, or "error: " and its messages."""
    done = subprocess.run(
        [str(it) for it in command],
        input=text,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    return f"error: {done.stderr}" if done.returncode else done.stdout.strip()


def properties(broker: Broker, login: str, listener: str) -> Path:
    settings = {
        "bootstrap.servers": broker.address(listener),
        "security.protocol": PROTOCOLS[listener],
        "sasl.mechanism": "GSSAPI",
        "sasl.kerberos.service.name": "kafka",
        "sasl.jaas.config": login,
    }
    if listener == "TLS":
        settings["ssl.truststore.type"] = "PEM"
        settings["ssl.truststore.location"] = str(broker.directory / "ca.pem")
    return write_properties(broker.directory / unique("client"), settings)


class Java:
    """One JVM, which runs Driver.java until its input is closed."""

    def __init__(self, log: Path) -> None:
        with log.open("w") as errors:
            self.process = subprocess.Popen(
                [*java(), Path(__file__).with_name("Driver.java")],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
            )

    def __call__(
        self,
        broker: Broker,
        login: str,
        operation: str,
        topic: str = "",
        listener: str = "KERBEROS",
    ) -> str:
        assert self.process.stdin and self.process.stdout
        path = properties(broker, login, listener)
        print(operation, path, topic, file=self.process.stdin, flush=True)
        line: str = self.process.stdout.readline()
        assert line, "the JVM has exited"
        return line.strip()


def kcat(
    broker: Broker,
    cache: Path,
    *arguments: str,
    listener: str = "KERBEROS",
    text: str = "",
    **environment: str,
) -> str:
    settings = {
        "security.protocol": PROTOCOLS[listener],
        "ssl.ca.location": broker.directory / "ca.pem",
        "sasl.mechanism": "GSSAPI",
        "sasl.kerberos.kinit.cmd": "true",
    }
    options = [f"-X{key}={value}" for key, value in settings.items()]
    command = ["kcat", "-b", broker.address(listener), *options, *arguments]
    return outcome(*command, text=text, KRB5CCNAME=str(cache), **environment)


def kcat_topics(broker: Broker, cache: Path, *arguments: str, **environment: str) -> str:
    """Returns the topics that the cache's principal can see, or kcat's first error."""
    settings = ["security.protocol=SASL_PLAINTEXT", "sasl.kerberos.kinit.cmd=true", *arguments]
    with subprocess.Popen(
        ["kcat", "-b", broker.address(), "-LJ", "-m60", *(f"-X{it}" for it in settings)],
        env=os.environ | environment | {"KRB5CCNAME": str(cache)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout and process.stderr
        # After a failure, kcat would retry until its timeout.
        if failure := next((it for it in process.stderr if "|FAIL|" in it or "ERROR" in it), None):
            process.kill()
            return f"error: {failure.strip()}"
        return " ".join(sorted(it["topic"] for it in json.load(process.stdout)["topics"]))


def drave(
    broker: Broker,
    login: str,
    *arguments: object,
    listener: str = "KERBEROS",
    text: str = "",
    **environment: str,
) -> str:
    config = properties(broker, login, listener)
    options = ["--bootstrap", broker.address(listener), "--command-config", config]
    return outcome(DRAVE, *arguments, *options, text=text, **environment)


class Refused(Exception):
    """The broker has failed an authentication, or closed the connection."""


class Exchange(Client):
    """A connection that authenticates as in RFC 4752, one step at a time."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.ports["KERBEROS"])
        self.sent: list[bytes] = []

    def handshake(self) -> None:
        assert succeeded(self.call("SaslHandshake", 1, Mechanism="GSSAPI"))

    def step(self, token: bytes) -> bytes:
        self.sent.append(token)
        try:
            response = self.call("SaslAuthenticate", 2, AuthBytes=token)
        except ConnectionError as error:
            raise Refused(f"closed: {error}") from error
        if not succeeded(response):
            raise Refused(f"{response.ErrorCode}: {response.ErrorMessage}")
        return bytes(response.AuthBytes)

    def authenticate(self, context: gssapi.SecurityContext, choice: bytes = NO_LAYER) -> bytes:
        """Sends `choice` as the security layer and identity, and returns the broker's offer."""
        self.handshake()
        token = self.step(context.step())
        if not context.complete:
            token = self.step(context.step(token) or b"")
        offer: bytes = context.unwrap(token).message
        self.step(context.wrap(choice, False).message)
        return offer

    def attempt(self, context: gssapi.SecurityContext, choice: bytes = NO_LAYER) -> str:
        try:
            self.authenticate(context, choice)
        except Refused as refusal:
            return f"error: Authentication failed: {refusal}"
        return self.topics()

    def topics(self) -> str:
        try:
            return " ".join(sorted(it.Name for it in self.call("Metadata", 9, Topics=None).Topics))
        except ConnectionError:
            return "closed"


def initiator(
    cache: Path, mutual: bool = True, mechanism: gssapi.OID = gssapi.MechType.kerberos
) -> gssapi.SecurityContext:
    return gssapi.SecurityContext(
        name=gssapi.Name("kafka@localhost", gssapi.NameType.hostbased_service),
        creds=gssapi.Credentials(usage="initiate", store={"ccache": str(cache)}),
        flags=[FLAGS.integrity, *[FLAGS.mutual_authentication] * mutual],
        mech=mechanism,
        usage="initiate",
    )
