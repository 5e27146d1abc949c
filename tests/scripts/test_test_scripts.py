"""Tests scripts/fails-before with a small crate, and scripts/test-summary with fixed results."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"
LIBRARY = """pub fn answer() -> u32 { %d }
#[cfg(test)]
mod tests {
%s
}
"""
TESTS = "#[test] fn fixed() { assert_eq!(super::answer(), 2); } #[test] fn weak() { assert!(super::answer() > 0); }"
REPORT = """<testsuites><testsuite>
<testcase classname="system" name="slow" time="12"/>
<testcase classname="system" name="root" time="0"><system-err>
skipped test: disks: requires root
</system-err></testcase>
%s
</testsuite></testsuites>"""
FAILURE = """<testcase classname="system" name="bad" time="1"><failure type="test failure"/>
<system-err>thread 'bad' panicked at a.rs:1:1:
the cause</system-err></testcase>"""


class Scripts(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.tree = self.home / "tree"
        self.tree.mkdir()

    def command(self, status: int, *command: str | Path) -> str:
        variables = os.environ | {"CARGO_TARGET_DIR": str(self.home / "target")}
        done = subprocess.run(command, cwd=self.tree, env=variables, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def commit(self) -> None:
        self.command(0, "git", "add", ".")
        self.command(0, "git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "test")

    def test_only_a_test_that_needs_the_fix_is_accepted(self) -> None:
        self.command(0, "git", "init")
        (self.tree / "Cargo.toml").write_text('[package]\nname = "a"\nedition = "2024"\n[lib]\npath = "lib.rs"\n')
        (self.tree / "Cargo.lock").write_text('version = 4\n[[package]]\nname = "a"\nversion = "0.0.0"\n')
        (self.tree / "lib.rs").write_text(LIBRARY % (1, ""))
        self.commit()
        (self.tree / "lib.rs").write_text(LIBRARY % (2, TESTS))
        script = SCRIPTS / "fails-before"
        self.assertIn("1 of 1 tests fail", self.command(0, script, "--lib", "fixed"))
        self.commit()
        self.command(0, script, "--lib", "fixed")
        self.assertIn("1 of 2 tests fail", self.command(1, script, "--lib"))
        self.command(1, script, "--parent", "HEAD", "--lib", "fixed")
        self.command(2, script, "--lib", "unknown")
        (self.tree / "lib.rs").write_text("pub fn new() {}\n" + LIBRARY % (2, "#[test] fn new() { super::new() }"))
        self.command(2, script, "--lib", "new")

    def test_the_summary_counts_skips_failures_and_interrupted_parts(self) -> None:
        summary = (SCRIPTS / "test-summary", self.tree, self.home / "times")
        (self.tree / "tests.xml").write_text(REPORT % "")
        (self.tree / "format.log").write_text("== format\n\n== format: ok, 1 s\n")
        self.assertTrue(self.command(0, *summary).endswith("requires root\n2 passed, 0 failed, 1 skipped\n"))
        self.assertEqual((self.home / "times").read_text().split(), ["12", "s", "system", "slow"])
        (self.tree / "tests.xml").write_text(REPORT % FAILURE)
        (self.tree / "lints.log").write_text("== lints\n")
        output = self.command(1, *summary)
        self.assertIn("    the cause\n", output)
        self.assertTrue(output.endswith("2 passed, 2 failed, 1 skipped\n"), output)
