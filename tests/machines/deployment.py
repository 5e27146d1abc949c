"""Deploys and secures a cluster with the examples of DEPLOYING.md and SECURING.md.

The host is the operator's workstation: it keeps the CA, and polls the cluster's health.
"""

import secrets
from pathlib import Path

from lab import (
    DATA_DEVICE,
    TIMEOUT_SECONDS,
    Machine,
    expect,
    on_each,
    run,
    say,
    wait_for,
)
from manual import example, for_machine, merged

DATA = "/var/lib/drave"
TOPIC, PARTITIONS = "orders", 3
BENCHMARK_PREFIX = "drave-durability-"
# The exit statuses of `drave cluster health`.
HEALTH = {"healthy": 0, "degraded": 1, "not available": 2}
# sudoedit replaces the file's content with the uploaded file.
EDITOR = "export SUDO_EDITOR='cp node.toml'"


def mount_disk(machine: Machine) -> None:
    entry = f"{DATA_DEVICE} {DATA} {machine.file_system} defaults,nofail 0 2"
    machine.ssh("sudo sh -e", f"echo {entry} >>/etc/fstab; sync /etc/fstab; mount --mkdir {DATA}".encode())


class Cluster:
    def __init__(self, machines: list[Machine], drave: Path, folder: Path, logs: Path) -> None:
        self.machines, self.binary, self.folder, self.logs = machines, drave, folder, logs
        self.bootstrap = ",".join(f"{it.host}:9092" for it in machines)
        self.passwords = {user: secrets.token_hex() for user in ("admin", "alice", "bob", "bench")}
        self.ca = folder / "certs/ca.pem"
        self.settings = example("DEPLOYING", "A cluster of three machines", "node_id = ")
        self.properties = folder / "admin.properties"
        self.properties.write_text("security.protocol=PLAINTEXT\n")

    def drave(self, *arguments: str, status: int = 0) -> str:
        return run(self.binary, *arguments, "--bootstrap", self.bootstrap, "--command-config", self.properties, status=status)

    def wait_until(self, health: str) -> None:
        wait_for(f"a {health} cluster", lambda: health in self.drave("cluster", "health", "--timeout=10", status=HEALTH[health]), pause_seconds=2)
        say(f"the cluster is {health}")

    def is_degraded_without(self, isolated: Machine) -> bool:
        other = next(it for it in self.machines if it is not isolated)
        return "degraded" in run(self.binary, "cluster", "health", "--bootstrap", f"{other.host}:9092", "--command-config", self.properties, status=HEALTH["degraded"])

    def install(self, package: Path) -> None:
        def install_on(machine: Machine) -> None:
            mount_disk(machine)
            machine.upload(package.name, package.read_bytes())
            machine.upload("node.toml", for_machine(machine, self.settings).encode())
            machine.ssh(f"{EDITOR}\n{example('DEPLOYING', 'From a package', 'apt install')}")
            say(f"{machine.name} runs {package.name} on {machine.file_system}")

        on_each(self.machines, install_on)
        self.wait_until("healthy")
        check = example("DEPLOYING", "A cluster of three machines", "drave cluster health")
        wait_for("the manual's health check", lambda: self.machines[0].ssh(check), pause_seconds=3)

    def secure(self) -> None:
        """Enables TLS, SASL and inter-broker TLS in one restart, because there are no clients yet."""
        lines = example("SECURING", "Mutual TLS (mTLS)", "drave cert ca").splitlines()
        for line in dict.fromkeys(for_machine(it, line) for line in lines for it in self.machines):
            run("sh", "-c", f'drave() {{ "$0" "$@"; }}; {line}', self.binary, folder=self.folder)
        settings = merged(
            self.settings,
            example("SECURING", "SASL authentication", "sasl.admin.password.file = "),
        )
        commands = [
            example("SECURING", "Mutual TLS (mTLS)", "sudo install"),
            example("SECURING", "SASL authentication", "sudo install"),
            f"{EDITOR}; sudoedit /etc/drave/node.toml",
            # The first power cut can come before the kernel writes these files back.
            "sync",
            example("MAINTENANCE", "Rolling restart", "systemctl restart"),
        ]

        def secure_on(machine: Machine) -> None:
            for file in self.ca, self.ca.with_name(f"broker-{machine.number}.pem"):
                machine.upload(file.name, file.read_bytes())
            machine.upload("admin.password", f"{self.passwords['admin']}\n".encode())
            machine.upload("node.toml", for_machine(machine, settings).encode())
            machine.ssh(for_machine(machine, "\n".join(commands)))

        on_each(self.machines, secure_on)
        client = example("SECURING", "Client configuration", "security.protocol=")
        client = client.replace("alice", "admin").replace("SECRET", self.passwords["admin"])
        self.machines[0].upload("admin.properties", client.encode())
        self.properties.write_text(client.replace("/etc/drave/ca.pem", str(self.ca)))
        self.wait_until("healthy")

    def admit_clients(self) -> None:
        """Creates the topic, its producer alice and its consumer bob."""
        machine = self.machines[0]
        as_admin = f"export DRAVE_BOOTSTRAP={machine.host}:9092 DRAVE_COMMAND_CONFIG=admin.properties\n"
        self.drave("topic", "create", TOPIC, f"--partitions={PARTITIONS}", "--replication-factor=3", f"--timeout={TIMEOUT_SECONDS}")
        for user in "alice", "bob":
            machine.upload(f"{user}.txt", f"{self.passwords[user]}\n".encode())
            machine.ssh(as_admin + example("SECURING", "SASL authentication", "drave user add").replace("alice", user))
        # The last command checks a permission that alice does not have.
        acls = example("SECURING", "Authorization and ACLs", "drave acl allow")
        output = machine.ssh(as_admin + acls, status=1)
        expect("denied: no ACL allows it" in output, f"`drave acl check` did not deny the read:\n{output}")
        say("created the topic, the users and the ACLs")

    def admit_benchmark(self) -> None:
        """Creates the user bench, with only the ACLs that the durability benchmark needs."""
        password = self.folder / "bench.txt"
        password.write_text(self.passwords["bench"])
        self.drave("user", "add", "bench", f"--password-file={password}")
        for kind in "topic", "group", "transactional-id":
            self.drave("acl", "allow", "bench", "all", f"{kind}:{BENCHMARK_PREFIX}*")
        for resource in "cluster", "topic:*":
            self.drave("acl", "allow", "bench", "describe,describe-configs", resource)
        client = self.properties.read_text().replace('"admin"', '"bench"').replace(self.passwords["admin"], self.passwords["bench"])
        (self.folder / "bench.properties").write_text(client)
