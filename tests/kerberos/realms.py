"""Three Kerberos realms in a directory, served by MIT's KDC on loopback."""

import contextlib
import os
import socket
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from brokers import free_ports
from client import poll, unique

# The brokers' realm trusts the users of PARTNER, but not those of STRANGER.
HOME, PARTNER, STRANGER = REALMS = "HOME.TEST", "PARTNER.TEST", "STRANGER.TEST"
SERVICE = f"kafka/localhost@{HOME}"
PROGRAMS = Path(os.environ["KERBEROS_DIR"]) / "usr"


def run(*command: object, **environment: str) -> str:
    words = [str(it) for it in command]
    done = subprocess.run(
        words,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def accepts_connections(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Realms:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port, self.past_port = free_ports(2)
        self.service_keytab = directory / "service.keytab"
        self.past_config = self.write_config("past.conf", self.past_port)
        os.environ.update(
            KRB5_CONFIG=self.write_config("krb5.conf", self.port),
            KRB5CCNAME=str(directory / "default.ccache"),
            KRB5_KTNAME=str(directory / "default.keytab"),
            KRB5_CLIENT_KTNAME=str(directory / "default.keytab"),
            KRB5RCACHEDIR=str(directory),
            PATH=f"{PROGRAMS}/bin:{PROGRAMS}/sbin:{os.environ['PATH']}",
        )
        os.environ["KRB5_KDC_PROFILE"] = os.environ["KRB5_CONFIG"]
        for realm in REALMS:
            run("kdb5_util", "-r", realm, "create", "-s", "-P", "master")
        for realm in HOME, PARTNER:
            self.admin(realm, "addprinc", "-pw", "trust", f"krbtgt/{HOME}@{PARTNER}")
        self.keytab(SERVICE, self.service_keytab)

    def write_config(self, name: str, port: int, service_realm: str = HOME) -> str:
        """Writes one file for the clients, the brokers and the KDC, and returns its path."""
        # A ticket carries these authentication indicators if its user must preauthenticate.
        padding = "\n".join(f"spake_preauth_indicator = {it:01000}" for it in range(62))
        realms = "".join(
            f"""{realm} = {{
                kdc = 127.0.0.1:{port}
                key_stash_file = {self.directory}/{realm}.stash
                {padding}
            }}
            """
            for realm in REALMS
        )
        databases = "".join(
            f"{realm} = {{\ndb_library = db2\ndatabase_name = {self.directory}/{realm}\n}}\n"
            for realm in REALMS
        )
        text = f"""[libdefaults]
            default_realm = {HOME}
            dns_lookup_kdc = false
            dns_lookup_realm = false
            dns_canonicalize_hostname = false
            rdns = false
            qualify_shortname = ""
            udp_preference_limit = 1
            kdc_timesync = 0
            spake_preauth_groups = edwards25519
            [domain_realm]
            localhost = {service_realm}
            [realms]
            {realms}
            [kdcdefaults]
            kdc_listen = 127.0.0.1:{port}
            kdc_tcp_listen = 127.0.0.1:{port}
            [dbmodules]
            db_module_dir = {next(PROGRAMS.glob("lib/*/krb5/plugins/kdb"))}
            {databases}
            [logging]
            default = FILE:{self.directory}/kdc.log
            """
        path = self.directory / name
        path.write_text("".join(f"{it.strip()}\n" for it in text.splitlines()))
        return str(path)

    @contextlib.contextmanager
    def kdc(self, port: int, **environment: str) -> Iterator[None]:
        command = ["krb5kdc", "-n", *(f"-r{it}" for it in REALMS)]
        with subprocess.Popen(
            command, env=os.environ | environment, stderr=subprocess.DEVNULL
        ) as it:
            try:
                poll(lambda: accepts_connections(port))
                yield
            finally:
                it.kill()

    def admin(self, realm: str, *command: object) -> None:
        run("kadmin.local", "-r", realm, *command)

    def keytab(self, principal: str, path: Path | None = None) -> Path:
        """Returns a keytab of the principal, which is created on the first call."""
        known = self.directory / f"{principal.encode().hex()}.keytab"
        if path or not known.exists():
            realm = principal.rpartition("@")[2]
            self.admin(realm, "addprinc", "-randkey", principal)
            self.admin(realm, "ktadd", "-norandkey", "-k", path or known, principal)
        return path or known

    def ticket_cache(self, principal: str, *options: str, **environment: str) -> Path:
        path = self.directory / unique("ccache")
        keytab = self.keytab(principal)
        run("kinit", "-c", path, "-k", "-t", keytab, *options, principal, **environment)
        return path

    def past_ticket_cache(self, principal: str, lifetime: str, service: str = SERVICE) -> Path:
        """Returns a cache with a ticket that was issued two hours ago."""
        past = shifted_clock("-2h") | {"KRB5_CONFIG": self.past_config}
        with self.kdc(self.past_port, KRB5_KDC_PROFILE=self.past_config, **past):
            return self.ticket_cache(principal, "-l", lifetime, "-S", service, **past)


def shifted_clock(offset: str) -> dict[str, str]:
    """Returns the environment of a process whose wall clock is wrong."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    return {"LD_PRELOAD": str(library), "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def hide_expiry(cache: Path, lifetime_seconds: int) -> None:
    """Postpones the cache's unencrypted copy of the end time, so that a client sends the ticket."""
    data, now = cache.read_bytes(), int(time.time())
    for at in range(len(data) - 12):
        issued, start, end = struct.unpack_from(">III", data, at)
        if (
            abs(now - issued) < 86400
            and start in (0, issued)
            and 0 < end - issued <= lifetime_seconds
        ):
            cache.write_bytes(data[: at + 8] + struct.pack(">I", now + 3600) + data[at + 12 :])
            return
    raise AssertionError(f"no ticket in {cache}")
