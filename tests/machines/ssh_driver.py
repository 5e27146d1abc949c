"""The steps that test the benchmark's ssh driver."""

from pathlib import Path

from benchmark import SSH, benchmark, leftovers, started
from deployment import BENCHMARK_PREFIX, Cluster
from lab import Machine, expect, on_each, run, say, wait_for
from load import Load

SCRIPT = Path(__file__).resolve().parents[2] / "crates/bench-harness/drivers/ssh.sh"
DEFAULT_SCENARIOS = {"calm", "kill-leader", "kill-follower", "kill-rolling", "pause-leader", "rolling-restart", "isolate-leader", "bridge", "one-way-loss", "compaction"}
# As in many Kafka units, the main process is a wrapper, and systemd does not restart it.
WRAPPED_UNIT = b"[Service]\nExecStart=/bin/sh -c 'busybox httpd -f -p 9192 -h /mnt; exit 1'\n"


def traces(machine: Machine) -> str:
    """The driver's timers and IP filters."""
    return machine.ssh("sudo find /run/systemd -name 'drave-durability-*.timer' -o -name '*IPAddress*'; sudo nft list tables")


def expect_no_traces(machine: Machine) -> None:
    found = traces(machine)
    expect(not found, f"the driver left {found} on {machine.name}")


def drive(verb: str, machine: Machine, status: int = 0, **variables: str | int) -> str:
    environment = (f"DRIVER_{name.upper()}={it}" for name, it in {"port": 9092, **variables}.items())
    return run("env", *environment, SCRIPT, verb, str(machine.number), machine.host, status=status)


def expect_text(text: str, output: str) -> None:
    expect(text in output, f"the driver did not print `{text}`:\n{output}")


def ssh_run(cluster: Cluster, _: Load) -> None:
    """Runs the benchmark's default scenarios through ssh."""
    before = leftovers(cluster)
    names = {it["name"] for it in benchmark(cluster, "ssh-run", SSH)}
    expect(names == DEFAULT_SCENARIOS, f"the default run had the scenarios {names}")
    left = leftovers(cluster) - before
    expect(not left, f"the benchmark left {left}")
    on_each(cluster.machines, expect_no_traces)


def ssh_reset(cluster: Cluster, _: Load) -> None:
    """Has the benchmark reset a leader's machine through ssh."""
    boots = {it: it.boot_offset for it in cluster.machines}
    (scenario,) = benchmark(cluster, "ssh-reset", SSH, "power-cut")
    booted = [it for it in cluster.machines if it.boot_offset != boots[it]]
    expect([it["victims"] for it in scenario["faults"]] == [[it.number for it in booted]], "the report's victim is not the machine that booted")
    expect(b"reboot: Restarting system" not in booted[0].console.read_bytes()[boots[booted[0]] :], "the machine shut down gracefully")


def ssh_reset_all(cluster: Cluster, _: Load) -> None:
    """Has the benchmark reset all machines at the same moment through ssh."""
    boots = {it: it.boot_offset for it in cluster.machines}
    (scenario,) = benchmark(cluster, "ssh-reset-all", SSH, "power-cut-all")
    numbers = [it.number for it in cluster.machines]
    expect([sorted(it["victims"]) for it in scenario["faults"]] == [numbers], "the report's victims are not all machines")
    expect(all(it.boot_offset != boots[it] for it in cluster.machines), "a machine has not booted")


def ssh_orphan(cluster: Cluster, _: Load) -> None:
    """Kills the benchmark while a leader is isolated. The driver's timer must end the fault."""
    armed = "Started drave-durability-heal-drave.timer"
    before = {it: it.log().count(armed) for it in cluster.machines}

    def victims() -> list[Machine]:
        return [it for it in cluster.machines if it.log().count(armed) > before[it]]

    with started(cluster, "ssh-orphan", SSH, "isolate-leader") as process:
        wait_for("the isolation", lambda: process.poll() is not None or any("IPAddressDeny" in traces(it) for it in victims()), pause_seconds=0.1)
        expect(process.poll() is None, "the benchmark exited before it was killed")
    (victim,) = victims()
    say(f"killed the benchmark while {victim.name} is isolated")
    wait_for("a degraded cluster", lambda: cluster.is_degraded_without(victim))
    wait_for("the timer's repair", lambda: not traces(victim), pause_seconds=5)
    # The next run would refuse to start beside these topics.
    cluster.wait_until("healthy")
    cluster.drave("topic", "delete", f"{BENCHMARK_PREFIX}*", "--yes")


def ssh_verbs(cluster: Cluster, _: Load) -> None:
    """Calls the ssh driver directly: its refusals, a unit with a wrapper, and unadvertised peers."""
    machine = cluster.machines[0]
    for name, refusal in {"kafka": "is not running", "ssh": "does not listen on port 9092", "drav*": "invalid", "'$(id)": "invalid", "-a": "invalid"}.items():
        expect_text(refusal, drive("check", machine, status=1, name=name))
    expect_text("reset: another broker runs", drive("check", machine, peers=machine.host))
    machine.upload("ssh.sh", SCRIPT.read_bytes())
    machine.ssh("mkdir -p .ssh; echo StrictHostKeyChecking accept-new >.ssh/config")
    machine.upload(".ssh/id_ed25519", (cluster.folder / "key").read_bytes())
    expect_text("the benchmark runs on this machine", machine.ssh(f"sh ssh.sh reset 1 {machine.host}", status=1))

    machine.ssh("sudo tee /run/systemd/system/wrapped.service; sudo systemctl start wrapped", WRAPPED_UNIT)

    def has_state(state: str) -> bool:
        return machine.ssh("cat /proc/[0-9]*/stat 2>/dev/null | awk '$2 == \"(busybox)\" {print $3}'") == state

    wait_for("the wrapped process", lambda: has_state("S"))
    expect_text("would not start at boot", drive("check", machine, name="wrapped", port=9192))
    for fault, state, repair in ("pause", "T", "resume"), ("kill", "", "start"), ("stop", "", "start"):
        drive(fault, machine, name="wrapped", seconds=15)
        expect(has_state(state), f"{fault} missed the wrapped process")
        wait_for(f"the timer's {repair}", lambda: has_state("S"), pause_seconds=3)
        drive(repair, machine, name="wrapped")
        say(f"the timer repaired a {fault}")
    expect_text("has no static user other than root", drive("mute", machine, status=1, name="wrapped"))
    machine.ssh("sudo systemctl set-property --runtime wrapped IPAddressDeny=10.0.0.9")
    expect_text("already has an IP filter", drive("isolate", machine, status=1, name="wrapped"))
    drive("heal", machine, name="wrapped")
    expect("IPAddressDeny" in traces(machine), "heal removed the operator's IP filter")
    machine.ssh("sudo systemctl stop wrapped; sudo systemctl revert wrapped")

    # Without DRIVER_PEERS, only the broker's connections reveal its peers.
    cluster.wait_until("healthy")
    drive("isolate", machine)
    denied = machine.ssh("sudo systemctl show --value -p IPAddressDeny drave")
    expect(set(denied.split()) == {"10.0.0.2/32", "10.0.0.3/32", "192.0.2.99/32"}, f"{machine.name} is isolated from `{denied}`")
    for _attempt in range(2):
        drive("heal", machine)
        expect_no_traces(machine)


def ssh_links(cluster: Cluster, _: Load) -> None:
    """Calls the ssh driver directly: a cut between two brokers, and a one-way loss."""
    machine, second, third = cluster.machines
    drive("cut", machine, peers=second.host)
    denied = machine.ssh("sudo systemctl show --value -p IPAddressDeny drave")
    expect(set(denied.split()) == {f"{second.address}/32", "192.0.2.99/32"}, f"{machine.name} is cut off from `{denied}`")
    drive("heal", machine)
    expect_no_traces(machine)

    cluster.wait_until("healthy")
    drive("mute", machine, peers=f"{second.host} {third.host}", seconds=90)
    wait_for("a degraded cluster", lambda: cluster.is_degraded_without(machine))
    # The rules apply only to the broker, so other programs still reach its peers.
    machine.ssh(f"busybox nc -w 30 {second.address} 22 </dev/null | grep -q SSH")
    wait_for("the timer's repair", lambda: not traces(machine), pause_seconds=5)
