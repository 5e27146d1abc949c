"""Starts a Kafka broker or a drave broker with the same Kerberos settings."""

import contextlib
import json
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from brokers import JAVA, KAFKA_SETTINGS, free_ports, running
from client import Client, poll, succeeded
from realms import SERVICE, run

DRAVE = os.environ["DRAVE"]
# ADMIN is the listener of the test's own requests.
PROTOCOLS = {
    "ADMIN": "PLAINTEXT",
    "KERBEROS": "SASL_PLAINTEXT",
    "TLS": "SASL_SSL",
}
RULES = [
    r"RULE:[1:$1@$0](.*@PARTNER\.TEST)s/@.*/-partner/",
    "RULE:[1:$1](Lower.*)/L",
    "RULE:[1:$1](upper.*)s/upper/up/U",
    "RULE:[1:$1](first.*)s/-/_/",
    "RULE:[1:$1](every.*)s/-/_/g",
    "RULE:[1:$1](both.*)s/-/_/g/U",
    "RULE:[1:$1](swap.*)s/swap-(.*)-(.*)/$2_$1/",
    "RULE:[1:$1](whole)s/.*/matched/",
    "RULE:[1:$1](twice)s/.*/x/g",
    "RULE:[1:$1](kept)s/absent/x/",
    "RULE:[1:$1@$0](at@.*)",
    "RULE:[2:$1/$2](slash/.*)",
    "RULE:[2:$2.$1](.*[.]app)",
    "RULE:[2:$1@$0](svc@PARTNER.TEST)s/.*/partner-service/",
    "RULE:[2:$1](first.*)s/.*/two-components/",
    "DEFAULT",
]
TLS_RULES = "RULE:[1:$1](kept)s/.*/bob/,DEFAULT"
SESSION_SECONDS = 12
TOPIC, GROUP = 2, 3
ALL = 2


def java() -> list[str]:
    config = f"-Djava.security.krb5.conf={os.environ['KRB5_CONFIG']}"
    return [*JAVA, config, "-Dfile.encoding=UTF-8"]


def jaas(options: str) -> str:
    return f"com.sun.security.auth.module.Krb5LoginModule required {options};"


def keytab_login(keytab: Path, principal: str) -> str:
    return jaas(f'useKeyTab=true storeKey=true keyTab="{keytab}" principal="{principal}"')


def write_properties(path: Path, settings: Mapping[str, object]) -> Path:
    lines = (f"{key}={value}\n".replace("\\", "\\\\") for key, value in settings.items())
    path.write_text("".join(lines))
    return path


class Broker:
    def __init__(self, name: str, directory: Path, keytab: Path) -> None:
        self.name, self.directory, self.is_drave = name, directory, name != "kafka"
        self.log = directory / f"{name}.log"
        *ports, self.peer_port, self.http_port = free_ports(len(PROTOCOLS) + 2)
        self.ports = dict(zip(PROTOCOLS, ports, strict=True))
        self.settings: dict[str, object] = {
            "listeners": ",".join(f"{it}://127.0.0.1:{self.ports[it]}" for it in PROTOCOLS),
            "advertised.listeners": ",".join(f"{it}://{self.address(it)}" for it in PROTOCOLS),
            "listener.security.protocol.map": ",".join(map(":".join, PROTOCOLS.items())),
            "sasl.enabled.mechanisms": "GSSAPI",
            "sasl.kerberos.service.name": "kafka",
            "sasl.kerberos.principal.to.local.rules": ",".join(RULES),
            "listener.name.kerberos.gssapi.sasl.jaas.config": keytab_login(keytab, SERVICE),
            "listener.name.tls.gssapi.sasl.jaas.config": keytab_login(keytab, SERVICE),
            "listener.name.tls.sasl.kerberos.principal.to.local.rules": TLS_RULES,
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(directory / "broker.pem"),
            "super.users": "User:ANONYMOUS",
            "connections.max.reauth.ms": SESSION_SECONDS * 1000,
            "group.initial.rebalance.delay.ms": 0,
            "auto.create.topics.enable": False,
        }

    def address(self, listener: str = "KERBEROS") -> str:
        return f"localhost:{self.ports[listener]}"

    def kafka_command(self) -> list[str]:
        settings = self.settings | KAFKA_SETTINGS
        settings["listeners"] = f"{settings['listeners']},CONTROLLER://127.0.0.1:{self.peer_port}"
        protocols = settings["listener.security.protocol.map"]
        settings |= {
            "listener.security.protocol.map": f"{protocols},CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "ADMIN",
            "controller.quorum.voters": f"1@127.0.0.1:{self.peer_port}",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "log.dirs": self.directory / self.name,
        }
        path = write_properties(self.directory / "kafka.properties", settings)
        run(*java(), "kafka.tools.StorageTool", "format", "-t", "a" * 21 + "g", "-c", path)
        return [*java(), "kafka.Kafka", str(path)]

    def drave_command(self) -> list[str]:
        settings = self.settings | {
            "data": str(self.directory / self.name),
            "cluster.id.file": "",
            "peer.listen": f"127.0.0.1:{self.peer_port}",
            "http.listen": f"127.0.0.1:{self.http_port}",
            "authorizer": "on",
            "mirror.secrets.dir": str(self.directory),
        }
        path = self.directory / f"{self.name}.toml"
        path.write_text("".join(f'"{key}" = {json.dumps(it)}\n' for key, it in settings.items()))
        return [DRAVE, "server", "--config", str(path)]

    @contextlib.contextmanager
    def started(self) -> Iterator["Broker"]:
        command = self.drave_command() if self.is_drave else self.kafka_command()
        with running(command, self.ports["ADMIN"], self.log):
            yield self

    def grant(self, topics: Mapping[str, str]) -> None:
        """Creates topics, and gives a user all permissions on each one and on its group."""
        admin = Client(self.ports["ADMIN"])
        new = [{"Name": it, "NumPartitions": 1, "ReplicationFactor": 1} for it in topics]
        assert all(map(succeeded, admin.call("CreateTopics", 7, Topics=new).Topics))
        acls = [
            {
                "ResourceType": kind,
                "ResourceName": topic,
                "ResourcePatternType": 3,
                "Principal": f"User:{user}",
                "Host": "*",
                "Operation": ALL,
                "PermissionType": 3,
            }
            for topic, user in topics.items()
            for kind in (GROUP, TOPIC)
        ]
        assert all(map(succeeded, admin.call("CreateAcls", 3, Creations=acls).Results))
        last = list(topics)[-1]
        wanted = {"PatternTypeFilter": 1, "Operation": 1, "PermissionType": 1}
        wanted |= {"ResourceTypeFilter": TOPIC}
        unset = {"PrincipalFilter": None, "HostFilter": None}
        poll(
            lambda: (
                admin.call("DescribeAcls", 3, ResourceNameFilter=last, **wanted, **unset).Resources
            )
        )
