"""The faults. Each starts with a healthy cluster, and checks that it took effect."""

import time

from deployment import DATA, HEALTH, Cluster, mount_disk
from lab import Failure, Machine, expect, on_each, say, wait_for
from load import Load, RecordsLost


def cut(machine: Machine) -> None:
    lost, unflushed = machine.cut()
    say(f"cut {machine.name} ({machine.file_system}), which lost {lost} of {unflushed} unflushed blocks")


def wait_for_log(machine: Machine, text: str) -> None:
    wait_for(f"`{text}` in the log of {machine.name}", lambda: text in machine.log())
    say(f"{machine.name} logged `{text}`")


def reboot(cluster: Cluster, _: Load) -> None:
    """Reboots each machine in turn."""
    for machine in cluster.machines:
        cluster.wait_until("healthy")
        machine.reboot()


def cut_one(cluster: Cluster, load: Load) -> None:
    """Cuts the power of a leader. Writes must continue without it."""
    machine = load.a_leader()
    cut(machine)
    load.wait_for_progress()
    cluster.wait_until("degraded")
    machine.boot()


def cut_all(cluster: Cluster, _: Load) -> None:
    """Cuts the power of all machines while each disk is flushing."""
    for machine in cluster.machines:
        machine.disk.stalls_next_flush = True
    wait_for("a flush of cached blocks on every disk", lambda: all(it.disk.is_flushing for it in cluster.machines), pause_seconds=0.1)
    say("every disk has a flush in flight")
    # A broker that does not wait for its flush would acknowledge records now.
    time.sleep(1)
    on_each(cluster.machines, cut)
    on_each(cluster.machines, Machine.boot)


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


FAULTS = {it.__name__.replace("_", "-"): it for it in (reboot, cut_one, cut_all, freeze, unmount, no_disks)}


def survive(fault: str, cluster: Cluster, load: Load) -> None:
    with load.running():
        FAULTS[fault](cluster, load)
        cluster.wait_until("healthy")
        load.wait_for_progress()
    load.verify()
    on_each(cluster.machines, lambda it: it.ssh(f"findmnt --types {it.file_system} {DATA}"))


def control(cluster: Cluster, load: Load) -> None:
    """Cuts the power of disks that ignore flushes. The check that follows each fault must find a loss."""
    with load.running():
        for machine in cluster.machines:
            machine.disk.ignores_flushes = True
        load.wait_for_progress()
        on_each(cluster.machines, cut)
    on_each(cluster.machines, Machine.boot)
    cluster.wait_until("healthy")
    try:
        load.verify()
    except RecordsLost as loss:
        say(f"as expected, {loss}")
    else:
        raise Failure("the disks ignored flushes, but the check found no loss")
