"""The faults. Each starts with a healthy cluster, and checks that it took effect."""

import time

from benchmark import POWER, benchmark, power_switch
from deployment import DATA, HEALTH, Cluster, mount_disk
from lab import Failure, Machine, expect, on_each, say, wait_for
from load import Load, RecordsLost
from ssh_driver import (
    ssh_links,
    ssh_orphan,
    ssh_reset,
    ssh_reset_all,
    ssh_run,
    ssh_verbs,
)


def stall_flushes(machines: list[Machine]) -> None:
    for machine in machines:
        machine.disk.stalls_next_flush = True
    wait_for("a flush of cached blocks", lambda: all(it.disk.is_flushing for it in machines), pause_seconds=0.1)
    say(f"a flush is in flight on {', '.join(it.name for it in machines)}")
    # A broker that does not wait for its flush would acknowledge records now.
    time.sleep(1)


def wait_for_log(machine: Machine, text: str) -> None:
    wait_for(f"`{text}` in the log of {machine.name}", lambda: text in machine.log())
    say(f"{machine.name} logged `{text}`")


def reboot(cluster: Cluster, _: Load) -> None:
    """Reboots each machine in turn."""
    for machine in cluster.machines:
        cluster.wait_until("healthy")
        machine.reboot()


def cut_one(cluster: Cluster, load: Load) -> None:
    """Has the benchmark cut the power of a leader during a flush. Writes must continue without it."""

    def while_off(_: Machine) -> None:
        write_some(load)
        cluster.wait_until("degraded")

    with power_switch(cluster, 1, lambda it: stall_flushes([it]), while_off):
        benchmark(cluster, "cut-one", POWER, "power-cut")


def cut_all(cluster: Cluster, _: Load) -> None:
    """Has the benchmark cut the power of all machines while each disk is flushing."""
    with power_switch(cluster, len(cluster.machines), lambda _: stall_flushes(cluster.machines)):
        benchmark(cluster, "cut-all", POWER, "power-cut-all")


def freeze(cluster: Cluster, load: Load) -> None:
    """Freezes a leader until writes continue without it."""
    machine = load.a_leader()
    with machine.frozen():
        say(f"froze {machine.name}")
        load.wait_for_progress()
        cluster.wait_until("degraded")


def unmount(cluster: Cluster, _: Load) -> None:
    """Unmounts the disk of a running broker, which must stop."""
    machine = cluster.machines[0]
    expect("busy" in machine.ssh(f"sudo umount {DATA}", status=32), "the broker does not keep its disk mounted")
    machine.ssh(f"sudo umount --lazy {DATA}")
    wait_for_log(machine, "is no longer the directory that this broker opened")
    wait_for_log(machine, "drave.service: Main process exited, code=exited, status=1/")
    # systemd may have mounted the disk for the restart.
    machine.ssh(f"sudo mount {DATA} || findmnt {DATA}")


def no_disks(cluster: Cluster, load: Load) -> None:
    """Boots all machines without their data disks, and mounts the disks later."""
    # Without its record, the last broker starts below the mount point. The others refuse to start.
    *guarded, unguarded = cluster.machines
    unguarded.ssh("sudo rm /var/lib/drave-cluster/id")
    # While fstab lists the disk, systemd does not start the broker without it, even with `nofail`.
    on_each(cluster.machines, lambda it: it.ssh("sudo truncate --size=0 /etc/fstab"))
    on_each(cluster.machines, lambda it: it.reboot(has_disk=False))
    acknowledged = len(load.acknowledged)
    on_each(guarded, lambda it: wait_for_log(it, "is the data disk mounted"))
    wait_for_log(unguarded, "bootstrapping the cluster requires")
    on_each(cluster.machines, Machine.attach_disk)
    # Brokers that only logged the warning would form a cluster in this time.
    time.sleep(10)
    say(cluster.drave("cluster", "health", "--timeout=10", status=HEALTH["not available"]))
    expect(len(load.acknowledged) == acknowledged, "the brokers acknowledged records without their disks")

    def repair(machine: Machine) -> None:
        mount_disk(machine)
        if machine is cluster.machines[0]:
            machine.ssh("sudo systemctl restart drave")
        elif machine is unguarded:
            wait_for_log(machine, "is no longer the directory that this broker opened")
            wait_for_log(machine, "drave.service: Main process exited, code=exited, status=1/")

    on_each(cluster.machines, repair)


UNDER_LOAD = reboot, freeze, unmount, no_disks
# The benchmark has its own clients, and the machines are too slow for both loads.
WITH_BENCHMARK = cut_one, cut_all, ssh_run, ssh_reset, ssh_reset_all, ssh_verbs, ssh_links, ssh_orphan
FAULTS = {it.__name__.replace("_", "-"): it for it in (*UNDER_LOAD, *WITH_BENCHMARK)}


def write_some(load: Load) -> None:
    with load.running():
        load.wait_for_progress()


def survive(fault: str, cluster: Cluster, load: Load) -> None:
    if FAULTS[fault] in UNDER_LOAD:
        with load.running():
            FAULTS[fault](cluster, load)
            cluster.wait_until("healthy")
            load.wait_for_progress()
    else:
        write_some(load)
        FAULTS[fault](cluster, load)
        cluster.wait_until("healthy")
    load.verify()
    on_each(cluster.machines, lambda it: it.ssh(f"findmnt --types {it.file_system} {DATA}"))


def control(cluster: Cluster, load: Load) -> None:
    """Cuts the power of disks that ignore flushes. The benchmark and the suite's own check must find a loss."""

    def ignore_flushes(_: Machine) -> None:
        for machine in cluster.machines:
            machine.disk.ignores_flushes = True
        write_some(load)

    with power_switch(cluster, len(cluster.machines), ignore_flushes):
        (scenario,) = benchmark(cluster, "control", POWER, "power-cut-all", result="violated")
    kinds = {it["kind"] for it in scenario["verdict"]["violations"]}
    expect("acknowledged-and-lost" in kinds, f"the benchmark found no lost record, but {kinds}")
    cluster.wait_until("healthy")
    try:
        load.verify()
    except RecordsLost as loss:
        say(f"as expected, {loss}")
    else:
        raise Failure("the disks ignored flushes, but the check found no loss")
