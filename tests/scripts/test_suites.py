"""Checks that scripts/release-suites.toml omits no test."""

import re
import runpy
import subprocess
import tomllib
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
SUITES = tomllib.loads((TESTS.parent / "scripts/release-suites.toml").read_text())["suites"]
DRAVE = Path(subprocess.check_output(["scripts/build-dir"], cwd=TESTS.parent, text=True).strip(), "release/drave")


def modules(directory: str, pattern: str = r"#\[(tokio::)?test") -> set[str]:
    """The top-level modules of a Rust test program in which a pattern occurs."""
    files = (it for it in (TESTS / directory).rglob("*.rs") if re.search(pattern, it.read_text()))
    return {it.relative_to(TESTS / directory).with_suffix("").parts[0] for it in files}


class Steps(unittest.TestCase):
    def test_each_test_of_a_suite_is_a_step(self) -> None:
        for suite, tests in {
            "upgrade": [it[:7] for it in (TESTS / "levels/earlier").read_text().split()],
            "faults": modules("faults") - {"librdkafka"},
            "load": modules("load"),
            "trials": modules("security") | {"certificates", "fuzz"},
            "compat": runpy.run_path(f"{TESTS}/compat/report.py")["CLIENTS"],
            "remote": runpy.run_path(f"{TESTS}/remote/servers.py")["STORES"],
            "programs": [it.parent.name for it in TESTS.glob("programs/*/test")],
            "side-by-side": [it.stem for it in TESTS.glob("side-by-side/kafka/*.json")],
            "differential": {it.stem.replace("_", "-") for it in TESTS.glob("differential/models/[a-z]*.py")} - {"group"},
        }.items():
            self.assertCountEqual(SUITES[suite]["steps"], tests, f"the steps of {suite}")
        self.assertCountEqual(re.findall(r"(\w+)::\W", SUITES["failover"]["run"]), modules("system", "assert_failover"))

    def test_each_scenario_is_a_step(self) -> None:
        if not DRAVE.exists():
            print("\nskipped test: the list of scenarios: run `make build` first")
            self.skipTest("no release build")
        usage = subprocess.check_output([DRAVE, "bench", "durability", "-h"], text=True)
        scenarios = re.findall(r"--scenario <.*?possible values: (.*?)]", " ".join(usage.split()))[0].split(", ")
        elsewhere = ["ageing", "saturated-kill", "hung-disk", "slow-disk", "stalled-connection", "distant-rebuild"]
        self.assertCountEqual(SUITES["scenarios"]["steps"] + elsewhere, scenarios)
