"""Emulated machines with their network, disks and ssh. This module does not depend on drave.

Machine N has the manual's address 10.0.0.N and name kafka-N.example.com. Both exist only in the
namespaces that `run` creates. Any program there can use `ssh HOST`, and sudo.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from disk import Disk

# The limit of each command and wait. Emulation on a busy host is very slow.
TIMEOUT_SECONDS = 600
DATA_DEVICE = "/dev/vdb"
DATA_DISK = "virtio-blk-pci,drive=data"
# With `norandmaps`, qemu translates a shared library once instead of once for each process.
KERNEL_OPTIONS = (
    "console=ttyS0 quiet rw norandmaps mitigations=off no_timer_check tsc=reliable cryptomgr.notests init_on_alloc=0 audit=0 apparmor=0 selinux=0 "
    f"systemd.unit=multi-user.target systemd.show_status=no systemd.default_timeout_start_sec={TIMEOUT_SECONDS} "
    f"systemd.default_device_timeout_sec={TIMEOUT_SECONDS}"
)
SSH_CONFIG = """\
User debian
IdentityFile {folder}/key
IdentityAgent none
BatchMode yes
StrictHostKeyChecking accept-new
UserKnownHostsFile {folder}/known_hosts
KexAlgorithms curve25519-sha256
ConnectTimeout 60
ControlMaster auto
ControlPath {folder}/%h
ControlPersist yes
LogLevel ERROR
"""
STARTED = time.monotonic()


class Failure(Exception):
    """A command failed, or an expectation was not met."""


def say(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - STARTED), 60)
    print(f"{minutes:2}:{seconds:02} {text}\n", end="", flush=True)


def expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def run(*command: str | Path, stdin: bytes = b"", folder: Path | None = None, status: int = 0) -> str:
    done = subprocess.run(command, input=stdin, cwd=folder, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
    output = (done.stdout + done.stderr).decode(errors="replace")
    expect(done.returncode == status, f"`{' '.join(map(str, command))}` exited with status {done.returncode} instead of {status}:\n{output}")
    return output.strip()


def wait_for(what: str, condition: Callable[[], object], pause_seconds: float = 1) -> None:
    """Waits until the condition is true, and raises no Failure."""
    deadline, reason = time.monotonic() + TIMEOUT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except Failure as failure:
            reason = f": {failure}"
        time.sleep(pause_seconds)
    raise Failure(f"waited {TIMEOUT_SECONDS} s for {what}{reason}")


class Machine:
    """A qemu process. Its root disk keeps every write, and its data disk has a volatile cache."""

    def __init__(self, number: int, file_system: str, image: Path, folder: Path, logs: Path) -> None:
        self.number, self.file_system, self.image, self.folder = number, file_system, image, folder
        self.name, self.address = f"kafka-{number}", f"10.0.0.{number}"
        self.host = f"{self.name}.example.com"
        self.root, self.disk = folder / f"{self.name}.root", Disk(folder / f"{self.name}.data")
        self.console, self.boot_offset = logs / f"{self.name}.log", 0
        self.qemu: subprocess.Popen[bytes] | None = None
        self.console.write_bytes(b"")
        run("cp", "--sparse=always", image / "root", self.root)
        run("truncate", "--size=1G", self.disk.path)
        run(f"mkfs.{file_system}", "-q", self.disk.path)
        run("ip", "tuntap", "add", self.name, "mode", "tap")
        run("ip", "link", "set", self.name, "master", "lan", "up")

    def boot(self, has_disk: bool = True) -> None:
        ours, theirs = socket.socketpair()
        self.disk_server = threading.Thread(target=self.disk.serve, args=[ours], daemon=True)
        self.disk_server.start()
        self.boot_offset = self.console.stat().st_size
        key = (self.folder / "key.pub").read_text().split()[1]
        command = [
            "qemu-system-x86_64", "-nodefaults", "-no-reboot", "-display", "none", "-monitor", "stdio",
            "-accel", "tcg", "-cpu", "Westmere,+rdrand", "-m", "1024",
            "-kernel", f"{self.image}/kernel", "-initrd", f"{self.image}/initrd",
            "-append", f"{KERNEL_OPTIONS} name={self.name} address={self.address} key={key}",
            "-chardev", f"file,id=console,path={self.console},append=on", "-serial", "chardev:console",
            "-netdev", f"tap,id=lan,ifname={self.name},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=lan,romfile=,mac=02:00:00:00:00:{self.number:02x}",
            "-drive", f"id=root,if=none,format=raw,cache=unsafe,file={self.root}", "-device", "virtio-blk-pci,drive=root",
            "-drive", f"id=data,if=none,driver=nbd,server.type=fd,server.str={theirs.fileno()}",
            *(["-device", DATA_DISK] if has_disk else []),
        ]
        with theirs:
            self.qemu = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
        wait_for(f"sshd on {self.name}", lambda: not self.is_on() or "Server listening" in self.log())
        expect(self.is_on(), f"qemu exited while {self.name} booted")
        say(f"{self.name} booted Linux {self.ssh('uname -r')}")

    def is_on(self) -> bool:
        return self.qemu is not None and self.qemu.poll() is None

    def has_reset(self) -> bool:
        """qemu exits when its machine resets itself."""
        return self.qemu is not None and self.qemu.poll() == 0

    def reboot(self, has_disk: bool = True) -> None:
        """Shuts down through systemd, and boots. The disk loses power in between."""
        # The shutdown can close the connection before the command returns.
        with contextlib.suppress(Failure):
            self.ssh("sudo systemctl reboot")
        wait_for(f"the shutdown of {self.name}", lambda: not self.is_on())
        expect("reboot: Restarting system" in self.log(), f"{self.name} did not complete its shutdown")
        self.cut()
        self.boot(has_disk)

    def cut(self) -> tuple[int, int]:
        """Cuts the power. Returns the numbers of lost and unflushed blocks of the data disk."""
        if self.qemu:
            with self.qemu:
                self.qemu.kill()
            self.disk_server.join()
        # The shared ssh connection gets no reset, so it would hang.
        with contextlib.suppress(Failure):
            run("ssh", "-O", "exit", self.host)
        return self.disk.cut()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        assert self.qemu
        self.qemu.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.qemu.send_signal(signal.SIGCONT)

    def attach_disk(self) -> None:
        assert self.qemu and self.qemu.stdin
        self.qemu.stdin.write(f"device_add {DATA_DISK}\n".encode())
        self.ssh(f"udevadm wait --timeout={TIMEOUT_SECONDS} {DATA_DEVICE}")

    def ssh(self, script: str, stdin: bytes = b"", status: int = 0) -> str:
        return run("ssh", self.host, f"set -e; {script}", stdin=stdin, status=status)

    def upload(self, name: str, content: bytes) -> None:
        self.ssh(f"umask 077; cat >{name}", content)

    def log(self) -> str:
        """The console since the latest boot, which includes systemd's journal."""
        return self.console.read_bytes()[self.boot_offset :].decode(errors="replace")


def on_each(machines: list[Machine], action: Callable[[Machine], object]) -> None:
    """Runs the action on all machines at the same time."""
    pool = ThreadPoolExecutor(len(machines))
    results = pool.map(action, machines)
    pool.shutdown(wait=False)
    list(results)


@contextlib.contextmanager
def lab(file_systems: list[str], image: Path, folder: Path, logs: Path) -> Iterator[list[Machine]]:
    """Boots one machine for each file system. The data disks are formatted, but not mounted."""
    expect(os.getpid() == 1, "the lab changes the network and /etc/hosts: start it in new namespaces, as tests/machines/run does")
    # Without a fixed MAC address, a bridge takes that of a port.
    run("ip", "link", "add", "lan", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
    run("ip", "address", "add", "10.0.0.254/24", "dev", "lan")
    run("ip", "link", "set", "lo", "up")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    (folder / "ssh_config").write_text(SSH_CONFIG.format(folder=folder))
    run("install", "-D", "/dev/stdin", folder / "bin/ssh", stdin=f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/ssh_config "$@"\n'.encode())
    os.environ["PATH"] = f"{folder}/bin:{os.environ['PATH']}"
    machines = [Machine(number, it, image, folder, logs) for number, it in enumerate(file_systems, 1)]
    hosts = "127.0.0.1 localhost\n" + "".join(f"{it.address} {it.host} {it.name}\n" for it in machines)
    (folder / "hosts").write_text(hosts)
    run("mount", "--bind", folder / "hosts", "/etc/hosts")
    try:
        on_each(machines, Machine.boot)
        on_each(machines, lambda it: it.ssh("sudo tee /etc/hosts", hosts.encode()))
        yield machines
    finally:
        on_each(machines, Machine.cut)
