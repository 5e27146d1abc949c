"""Checks the versions and the build workarounds. A broken workaround would only make the build slower."""

import os
import re
import subprocess
import tomllib
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = tomllib.loads((ROOT / "Cargo.toml").read_text())
LOCKED = {it["name"]: it for it in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]}
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or Path.home() / ".cache/drave/target")


def tree(*arguments: str) -> set[str]:
    """Returns the name, version and features of each package in `cargo tree`."""
    command = ["cargo", "tree", "--locked", "--color=never", "--prefix=none", "--format={p} {f}", *arguments]
    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {line.removesuffix(" (*)").strip() for line in lines if line}


class Versions(unittest.TestCase):
    def test_the_chart_has_the_version_of_the_binary(self) -> None:
        chart = (ROOT / "packages/helm/drave/Chart.yaml").read_text()
        versions = re.findall(r"^(?:version|appVersion): (.*)", chart, re.MULTILINE)
        self.assertEqual(versions, [MANIFEST["workspace"]["package"]["version"]] * 2)

    def test_the_pinned_toolchain_is_the_oldest_supported_one(self) -> None:
        channel = tomllib.loads((ROOT / "rust-toolchain.toml").read_text())["toolchain"]["channel"]
        self.assertEqual(channel.rpartition(".")[0], MANIFEST["workspace"]["package"]["rust-version"])
        self.assertIn(f"/rust:{channel}-", (ROOT / "packages/container/compile.Containerfile").read_text())


class Workarounds(unittest.TestCase):
    def build_log(self, package: str) -> str:
        """Returns the latest output of a build script in the release build."""
        logs = list(TARGET.glob(f"release/build/{package}/*/run/stdout"))
        if not logs:
            print(f"\nskipped test: the build of {package}: run `make build` first")
            self.skipTest("no release build")
        return max(logs, key=lambda log: log.stat().st_mtime).read_text()

    def test_only_the_unity_build_compiles_rocksdb(self) -> None:
        self.assertIn("rocksdb_hot", self.build_log("drave-rocksdb"))
        self.assertIn("rustc-link-search=native=storage/rocksdb\n", self.build_log("librocksdb-sys"))

    def test_jemalloc_skips_its_unused_library_and_debug_information(self) -> None:
        log = self.build_log("tikv-jemalloc-sys")
        self.assertFalse(" -o src/jemalloc.o " in log, "the unused library is compiled")
        command = re.findall(r".* -o src/jemalloc\.pic\.o ", log)[0]
        self.assertEqual(re.findall(r" (-g\d)", command)[-1], "-g0")

    def test_jemalloc_trims_its_thread_caches_less_often(self) -> None:
        self.assertRegex(self.build_log("tikv-jemalloc-sys"), r"--with-malloc-conf=\S*tcache_gc_incr_bytes:")

    def test_the_tests_reuse_every_crate_of_the_build(self) -> None:
        build = tree("--edges=normal,build")
        for selection in ["--workspace", "--package=drave"]:
            differing = build - tree("--edges=normal,build,dev", selection)
            self.assertEqual(differing, set(), "tests enable more features: enable them in the root package too")

    def test_every_optimization_override_names_a_package(self) -> None:
        simulation = tomllib.loads((ROOT / "crates/simulation/profile.toml").read_text())
        for manifest in [MANIFEST, simulation]:
            self.assertEqual(manifest["profile"]["release"]["package"].keys() - LOCKED.keys(), set())

    def test_no_optimized_crate_depends_on_an_unoptimized_one(self) -> None:
        overrides = MANIFEST["profile"]["release"]["package"]
        cold = {name for name, profile in overrides.items() if profile["opt-level"] == 0}
        for name in cold:
            users = {line.split()[0] for line in tree("--workspace", "--edges=normal", "--invert", name)}
            self.assertEqual(users - cold, set(), name)
