"""Tests `make dist` and packages/pgo/ on a tiny workspace, with the real compiler and fake loads and tests."""

import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BUILD = (ROOT / "packages/pgo/build").read_text()
PROFDATA = '"$(rustc --print target-libdir)/../bin/llvm-profdata"'
MANIFEST = """
package = { name = "drave", edition = "2024" }
dependencies = { drave-raft.path = "drave-raft", cold.path = "cold" }
profile.release = { opt-level = "s", overflow-checks = true }
"""
MAIN = "fn main() { std::hint::black_box(drave_raft::add(std::env::args().len() as u8)); }"
# Like RocksDB, the library links only if its unused functions are removed.
LIBRARY = """
#[inline(never)] pub fn add(count: u8) -> u8 { count + 254 }
unsafe extern "C" { safe fn omitted(); }
#[inline(never)] pub fn unused() { omitted() }
"""


class Checkout(unittest.TestCase):
    def setUp(self) -> None:
        self.tree = Path(self.enterContext(tempfile.TemporaryDirectory(suffix=" tree")))
        self.variables = os.environ | {
            "XDG_CACHE_HOME": str(self.tree / "cache"),
            "CARGO_TARGET_DIR": str(self.tree / "target"),
            "CARGO_TERM_COLOR": "never",
            "MAKEFLAGS": "",
            "PATH": f"{self.tree}/bin:{os.environ['PATH']}",
        }
        for name in ["packages/pgo", "scripts", ".cargo"]:
            shutil.copytree(ROOT / name, self.tree / name)
        for name in ["Makefile", "rust-toolchain.toml"]:
            shutil.copy(ROOT / name, self.tree)
        self.fake("scripts/install-tools", "true")

    def write(self, name: str, text: str) -> None:
        (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
        (self.tree / name).write_text(text)

    def fake(self, name: str, command: str) -> None:
        self.write(name, f"#!/bin/sh\n{command}\n")
        (self.tree / name).chmod(0o755)

    def call(self, status: int, *command: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(command, cwd=self.tree, env=self.variables, text=True, capture_output=True, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return done

    def require(self, condition: str, reason: str) -> None:
        if subprocess.run(["sh", "-c", condition], capture_output=True, check=False).returncode != 0:
            print(f"\nskipped test: {self.id()}: {reason}")
            self.skipTest(reason)


class Dist(Checkout):
    def fake_steps(self, failing: str = "") -> list[str]:
        steps = {
            "packages/pgo/build": "echo x86",
            "scripts/cross-build": "echo arm",
            "scripts/release-check": 'echo check "$@"',
            "tests/platform/run": 'echo platform "$DRAVE" "$DRAVE_ARM"',
            "packages/dist": 'echo files "$@"',
        }
        for name, command in steps.items():
            self.fake(name, "exit 3" if name == failing else command)
        return list(steps)

    def test_the_tested_binaries_are_shipped(self) -> None:
        self.fake_steps()
        steps = self.call(0, "make", "-s", "dist", "DIST=out").stdout.splitlines()
        self.assertEqual(steps, ["check --drave x86 scenarios ageing/1", "platform x86 arm", "files out x86 arm"])

    def test_nothing_is_shipped_after_a_failed_step(self) -> None:
        for name in self.fake_steps():
            self.fake_steps(failing=name)
            self.assertNotIn("files", self.call(2, "make", "-s", "dist").stdout, name)


class Publish(Checkout):
    def setUp(self) -> None:
        super().setUp()
        for name in ["publish", "promote"]:
            shutil.copy(ROOT / "packages" / name, self.tree / "packages")
        self.fake("bin/docker", 'echo "$@"')
        self.fake("bin/gh", "echo v1.0.0")

    def test_a_draft_moves_no_default_tag(self) -> None:
        for name in ["packages/container/run", "drave_1.0.0_amd64.deb", "drave_1.0.0_arm64.deb"]:
            self.write(name, "")
        self.call(0, "sh", "-c", "sha256sum *.deb >SHA256SUMS")
        pushed = self.call(0, "packages/publish", ".", "v1.0.0", "Image").stdout
        self.assertEqual(re.findall(r"--tag (\S+)", pushed), ["image:1.0.0", "image-testcontainers:1.0.0"])

    def test_only_the_latest_published_release_gets_the_default_tags(self) -> None:
        self.assertEqual(self.call(1, "packages/promote", "v1.1.0", "image").stdout, "")
        pushed = self.call(0, "packages/promote", "v1.0.0", "Image").stdout
        self.assertEqual(re.findall(r"--tag (\S+)", pushed), ["image:latest", "image-testcontainers:8.0.0"])


class Install(Checkout):
    def test_sudo_installs_the_build_of_the_invoking_user(self) -> None:
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.fake("bin/cargo", 'install -D /bin/true "$CARGO_TARGET_DIR/release/drave"')
        self.call(0, "make", "build", f"CARGO_TARGET_DIR={home}/.cache/drave/target")
        # The later build of another checkout.
        self.call(0, "install", "/bin/false", f"{home}/.cache/drave/target/release/drave")
        self.fake("bin/getent", f"echo user:x:1000:1000::{home}:/bin/sh")
        self.fake("bin/cargo", "false")
        self.variables |= {"SUDO_USER": "user", "CARGO_TARGET_DIR": str(home / "root")}
        self.call(0, "make", "install", "DESTDIR=installed")
        self.call(0, "installed/drave")

    def test_a_tagged_build_names_its_commit(self) -> None:
        git = "git -c user.name=test -c user.email=test@localhost"
        self.call(0, "sh", "-c", f"git init && {git} commit --allow-empty -m first && {git} tag -a v1.0.0 -m first")
        self.fake("bin/cargo", 'echo "commit $BUILD_COMMIT"')
        self.assertRegex(self.call(0, "make", "-s", "build").stdout, "commit [0-9a-f]{12}")


class Build(Checkout):
    def setUp(self) -> None:
        super().setUp()
        self.write("Cargo.toml", MANIFEST)
        self.write("src/main.rs", MAIN)
        for name in ["drave-raft", "cold"]:
            self.write(f"{name}/Cargo.toml", f'package = {{ name = "{name}", edition = "2024" }}')
            self.write(f"{name}/src/lib.rs", LIBRARY)
        self.call(0, "cargo", "generate-lockfile", "--offline")
        self.fake("bin/unshare", "true")

    def test_the_binary_uses_the_profile_and_keeps_its_names_and_overflow_checks(self) -> None:
        self.require(f"command -v {PROFDATA}", "run `scripts/install-tools --pgo` first")
        self.fake("packages/pgo/train", 'LLVM_PROFILE_FILE=$2/1.profraw "$1"')
        built = self.call(0, "packages/pgo/build")
        drave = built.stdout.strip()
        self.assertEqual([built.stderr.count(f"Compiling {it} ") for it in ["drave-raft", "cold"]], [2, 1])
        (library,) = self.tree.glob("cache/drave/dist/release/build/drave-raft/*/out/libdrave_raft-*.rlib")
        self.assertTrue(b".text.hot." in library.read_bytes(), "the profile matches no function")
        symbols = self.call(0, "nm", "--demangle", drave).stdout
        self.assertEqual(("drave_raft::add" in symbols, "__llvm_profile" in symbols), (True, False))
        self.assertIn("attempt to add with overflow", self.call(101, drave, "argument").stderr)
        self.assertFalse((self.tree / "target").exists())
        self.call(0, "cmp", drave, "cache/drave/dist/pgo/drave")

    def test_a_failed_training_leaves_no_binary(self) -> None:
        self.write("cache/drave/dist/pgo/drave", "an earlier build")
        self.fake("packages/pgo/train", "exit 7")
        self.assertEqual(self.call(7, "packages/pgo/build").stdout, "")
        self.assertFalse((self.tree / "cache/drave/dist/pgo/drave").exists())

    def test_missing_privileges_are_reported_before_the_build(self) -> None:
        self.fake("bin/unshare", "false")
        self.assertIn("run as root", self.call(1, "packages/pgo/build").stderr)
        self.assertFalse((self.tree / "cache").exists())

    def test_each_optimized_crate_exists(self) -> None:
        locked = {it["name"] for it in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]}
        self.assertEqual(set(re.findall(r"\ncrates=\((.*)\)", BUILD)[0].split()) - locked, set())


class Training(Checkout):
    def train(self, status: int, command: str) -> str:
        self.require("unshare --net --pid --fork --mount-proc true", "requires root")
        self.fake("drave", f"echo counts >1.profraw; {command}")
        return self.call(status, "packages/pgo/train", "drave", ".").stderr

    def test_the_callers_cluster_is_not_used(self) -> None:
        self.variables["DRAVE_BOOTSTRAP"] = "127.0.0.1:1"
        network = Path("/proc/self/ns/net").readlink()
        self.train(0, f'[ -z "$DRAVE_BOOTSTRAP" ] && [ "$(readlink /proc/self/ns/net)" != "{network}" ]')

    def test_a_failed_consumer_fails_the_training(self) -> None:
        self.train(7, '[ "$1" != consume ] || exit 7')

    def test_the_empty_profile_of_a_killed_broker_fails_the_training(self) -> None:
        self.assertIn("2.profraw is missing or empty", self.train(1, ": >2.profraw"))
