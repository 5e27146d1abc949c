"""Tests scripts/release-check with fake suites in a temporary repository."""

import os
import signal
import subprocess
import tempfile
import time
import tomllib
import unittest
from collections.abc import Callable
from pathlib import Path

RUNNER = Path(__file__).resolve().parents[2] / "scripts/release-check"
SUITES = r"""
build = 'test ! -e ../broken'
unused = ['*.md']
needs.tool = 'test -e ../tool'
[suites]
good = { gate = ['a'], minutes = 0.01, steps = ['a', 'b'], run = 'echo $STEP >>../ran' }
bad = { minutes = 0.01, run = 'echo bad >>../ran; echo "skipped test: x: y"; false' }
partial = { minutes = 0.01, run = 'echo "skipped test: disks: requires root"' }
empty = { minutes = 0.01, run = 'echo "test result: ok. 0 passed; 0 failed"' }
needy = { minutes = 0.01, needs = ['tool'], run = 'true' }
uninstalled = { minutes = 0.01, run = 'echo "missing go no compiler"; false' }
long = { minutes = 600, run = 'echo long >>../ran' }
stuck = { minutes = 0.01, timeout_minutes = 0.001, run = 'sleep 600' }
editing = { minutes = 0.01, run = 'echo edit >>source' }
own = { minutes = 0.01, files = ['own'], run = 'echo own >>../ran; echo "measured: p99: 3 ms"' }
seeded = { minutes = 0.01, run = 'echo $SEED >>../ran; test ! -e ../unlucky' }
pair = { minutes = 0.01, cores = 0.5, steps = ['x', 'y'], run = 'touch ../$STEP; until [ -e ../x -a -e ../y ]; do sleep 0.01; done; sleep 0.2; echo $STEP >>../ran' }
binary = { minutes = 0.01, run = 'cat "$DRAVE" >>../ran' }
alone = { minutes = 0.01, run = 'echo alone >>../ran' }
waiting = { minutes = 0.001, run = 'test -e ../go || { sleep 600 & echo $! >../new; mv ../new ../pid; wait; }' }
"""


class ReleaseCheck(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.tree = self.home / "tree"
        subprocess.run(["git", "init", "-q", self.tree], check=True)
        (self.tree / "suites.toml").write_text(SUITES)
        self.commit()

    def commit(self) -> None:
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *identity, "commit", "-q", "--allow-empty", "-m", "test"], cwd=self.tree, check=True)

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        command = [str(RUNNER), "--suites", str(self.tree / "suites.toml"), *arguments]
        variables = os.environ | {"XDG_CACHE_HOME": str(self.home / "cache"), "CARGO_TARGET_DIR": str(self.home)}
        runner = subprocess.Popen(command, env=variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.enterContext(runner)
        self.addCleanup(runner.terminate)
        return runner

    def check(self, status: int, *arguments: str) -> str:
        runner = self.start(*arguments)
        output = runner.communicate(timeout=120)[0]
        self.assertEqual(runner.returncode, status, output)
        return output

    def ran(self) -> list[str]:
        return (self.home / "ran").read_text().split()

    def eventually(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 60
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)

    def test_a_run_resumes_until_the_sources_change(self) -> None:
        self.check(0, "good/b")
        self.check(3, "good", "--status")
        (self.tree / "README.md").write_text("text")
        self.assertRegex(self.check(0, "good"), r"good +passed +2/2")
        self.assertEqual(self.ran(), ["b", "a"])
        (self.tree / "source").write_text("code")
        self.check(0, "good")
        self.assertEqual(self.ran(), ["b", "a", "a", "b"])

    def test_a_change_of_a_suites_own_files_discards_only_its_result(self) -> None:
        self.assertIn("own: p99: 3 ms", self.check(0, "good/a", "own"))
        (self.tree / "own").write_text("test")
        self.check(0, "good/a", "own")
        self.assertEqual(self.ran(), ["a", "own", "own"])
        (self.tree / "suites.toml").write_text(SUITES.replace("echo own", "echo changed"))
        self.check(0, "good/a", "own")
        self.assertEqual(self.ran(), ["a", "own", "own", "changed"])

    def test_another_binary_has_its_own_results_and_needs_no_build(self) -> None:
        command = ["env", f"CARGO_TARGET_DIR={self.home}", str(RUNNER.with_name("build-dir"))]
        release = Path(subprocess.check_output(command, cwd=self.tree, text=True).strip(), "release")
        release.mkdir(parents=True)
        (release / "drave").write_text("built\n")
        self.check(0, "binary")
        (self.home / "broken").touch()
        for content in ["first\n", "first\n", "second\n"]:
            (self.home / "other").write_text(content)
            self.check(0, "binary", "--drave", os.path.relpath(self.home / "other"))
        self.check(0, "binary")
        self.assertEqual(self.ran(), ["built", "first", "second"])

    def test_another_binary_is_refused_if_it_is_missing_or_a_step_ignores_it(self) -> None:
        self.assertIn("cannot read", self.check(2, "binary", "--drave", str(self.home / "missing")))
        self.assertIn("does not apply to good/a", self.check(2, "binary", "good", "--drave", "/bin/true"))

    def test_each_commit_has_its_own_seed(self) -> None:
        self.check(0, "seeded")
        self.check(0, "seeded")
        self.commit()
        self.check(0, "seeded")
        self.assertEqual((len(self.ran()), len(set(self.ran()))), (2, 2))

    def test_another_seed_does_not_hide_a_failure(self) -> None:
        (self.home / "unlucky").touch()
        self.check(1, "seeded")
        (self.home / "unlucky").unlink()
        self.commit()
        self.check(1, "seeded")

    def test_light_steps_overlap_and_others_run_alone(self) -> None:
        self.check(0, "pair", "alone")
        self.assertEqual((sorted(self.ran()[:2]), self.ran()[2]), (["x", "y"], "alone"))

    def test_only_the_gate_runs_by_default(self) -> None:
        self.check(0)
        self.assertEqual(self.ran(), ["a"])

    def test_a_failure_is_kept_until_it_is_discarded(self) -> None:
        self.check(1, "bad", "long")
        self.assertRegex(self.check(1, "bad"), "bad +FAILED")
        self.check(1, "bad", "--again")
        self.assertEqual(self.ran(), ["bad", "long", "bad"])

    def test_skipped_tests_and_missing_prerequisites_do_not_pass(self) -> None:
        output = self.check(3, "partial", "needy", "uninstalled")
        self.assertIn("0 passed, 0 failed, 1 incomplete, 2 cannot run", output)
        self.assertIn("disks: requires root", output)
        self.assertIn("needs tool", output)
        (self.home / "tool").touch()
        self.check(0, "needy")

    def test_a_timeout_and_a_filter_without_tests_are_failures(self) -> None:
        self.assertIn("0 passed, 2 failed", self.check(1, "stuck", "empty"))

    def test_the_time_limit_defers_steps(self) -> None:
        self.assertRegex(self.check(3, "good", "long", "--minutes=5"), "long +not run")
        self.assertEqual(self.ran(), ["a", "b"])
        self.assertRegex(self.check(3, "waiting", "--minutes=0.01"), "waiting +not run")

    def test_ctrl_c_stops_the_step_and_keeps_earlier_results(self) -> None:
        runner = self.start("good", "waiting")
        self.eventually((self.home / "pid").exists)
        self.assertIn("another release check is running", self.check(2, "good"))
        runner.send_signal(signal.SIGINT)
        self.assertIn("2 passed, 0 failed", runner.communicate(timeout=120)[0])
        self.assertEqual(runner.returncode, 130)
        # The link does not resolve once the process has exited, even if it is still a zombie.
        program = Path("/proc", (self.home / "pid").read_text().strip(), "exe")
        self.eventually(lambda: not program.exists())
        (self.home / "go").touch()
        self.check(0, "good", "waiting")
        self.assertEqual(self.ran(), ["a", "b"])

    def test_a_result_is_discarded_if_the_sources_change_meanwhile(self) -> None:
        self.assertIn("changed during editing", self.check(2, "editing"))
        (self.tree / "source").unlink()
        self.check(3, "editing", "--status")

    def test_invalid_arguments_and_a_failed_build_run_nothing(self) -> None:
        self.check(2, "good", "unknown")
        self.check(2, "--minutes=nan")
        (self.home / "broken").touch()
        self.assertIn("the build failed", self.check(2, "good"))
        self.assertFalse((self.home / "ran").exists())

    def test_the_gate_and_the_nights_cover_every_real_step(self) -> None:
        def listed(*arguments: str) -> tuple[set[str], int]:
            *steps, total = subprocess.check_output([RUNNER, "--list", *arguments], text=True).splitlines()
            return {step.split()[1] for step in steps}, int(total.split()[1])

        gate, minutes = listed()
        self.assertLessEqual(minutes, 100)
        self.assertLessEqual({"upgrade/0c5dda9", "scenarios/power-cut-all", "compat/franz-go"}, gate)
        nights = set().union(*(listed("--nightly", f"--date=2027-01-0{day}")[0] for day in range(1, 8)))
        self.assertLessEqual({"durability/power-cut-all", "trials/fuzz"}, nights)
        self_hosted = listed("--nightly", "--self-hosted")[0]
        self.assertLessEqual({"load/scale", "kubernetes"}, self_hosted)
        self.assertCountEqual([*nights, *self_hosted], listed("--nightly", "--all")[0])
        self.assertCountEqual([*gate, *nights, *self_hosted], listed("--all")[0])

    def test_the_self_hosted_job_states_each_need_that_the_hosted_job_lacks(self) -> None:
        table = tomllib.loads(RUNNER.with_name("release-suites.toml").read_text())
        hosted, self_hosted = (RUNNER.parents[1] / ".github/workflows/nightly.yml").read_text().split("\n  self-hosted:\n")
        self.assertRegex(hosted, r"(?ms)runs-on: ubuntu-latest$.*run: make nightly$")
        self.assertRegex(self_hosted, r"(?ms)runs-on: \[self-hosted, .*run: make nightly CHECK=--self-hosted$")
        for need in table["needs"].keys() - table["hosted"]:
            self.assertIn(need, self_hosted)
