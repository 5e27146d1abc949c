"""Builds two checkouts of a tiny workspace in one target directory, with the real Cargo."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = 'package = { name = "%s", edition = "2024" }\n'
LIBRARY = 'pub fn code() -> &\'static str { "%s" }\n'
# Like the system tests, this one starts the binary long after it was built.
SYSTEM_TEST = """#[test] fn runs() {
    let script = r#"eval "$MEANWHILE" && echo "ran $("$TEST_PROGRAM") $("$0")""#;
    let mut shell = std::process::Command::new("sh");
    assert!(shell.args(["-c", script, env!("CARGO_BIN_EXE_drave")]).status().unwrap().success());
}"""
COMMIT = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm test"


class Checkouts(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.target = self.home / "target"
        self.write("dependency/Cargo.toml", PACKAGE % "dependency")
        self.write("dependency/src/lib.rs", "")
        # Both exist before the first build, so no source file is newer than its results.
        for name in "first", "second":
            for folder in "scripts", ".cargo":
                shutil.copytree(ROOT / folder, self.home / name / folder)
            for file in "Makefile", "rust-toolchain.toml":
                shutil.copy(ROOT / file, self.home / name)
            for file, text in {
                "scripts/install-tools": "#!/bin/sh\n",
                "Cargo.toml": PACKAGE % "drave" + 'dependencies.raft.path = "raft"\n[workspace]\n',
                "src/main.rs": 'fn main() { println!("{}", raft::code()); }',
                "tests/system.rs": SYSTEM_TEST,
                "raft/Cargo.toml": PACKAGE % "raft" + f'dependencies.dependency.path = "{self.home}/dependency"',
                "raft/src/lib.rs": LIBRARY % name,
            }.items():
                self.write(f"{name}/{file}", text)
            self.shell(name, "cargo generate-lockfile --offline")

    def write(self, name: str, text: str) -> None:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text)

    def shell(self, checkout: str, command: str, status: int = 0) -> str:
        variables = os.environ | {"CARGO_TARGET_DIR": str(self.target), "XDG_CACHE_HOME": str(self.home / "cache")}
        variables |= {"CARGO_TERM_COLOR": "never", "MAKEFLAGS": "s", "TEST_PROGRAM": ""}
        script = ["sh", "-c", f"exec 2>&1; {command}"]
        done = subprocess.run(script, cwd=self.home / checkout, env=variables, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout)
        return done.stdout.strip()

    def files(self) -> set[Path]:
        return set(self.target.rglob("*"))

    def test_checkouts_share_only_their_dependencies(self) -> None:
        for name, compiled in ("first", 3), ("second", 2), ("first", 0):
            output = self.shell(name, "make up")
            self.assertEqual((output.split()[-1], output.count("Compiling")), (name, compiled))
            self.assertEqual(self.shell("", "target/release/drave"), name)

    def test_another_checkouts_build_does_not_replace_the_binary_under_test(self) -> None:
        output = self.shell("first", "MEANWHILE='make -C ../second build' scripts/cargo-test --test system")
        self.assertIn("ran first first", output)
        self.assertEqual(self.shell("", "target/release/drave"), "second")

    def test_each_checkout_gets_its_own_lints_and_documentation(self) -> None:
        self.write("second/raft/src/lib.rs", "/// [missing]\npub fn code() -> u8 { return 1; }")
        for command, status, error in ("scripts/cargo clippy --release", 101, "needless_return"), ("make docs", 2, "unresolved link"):
            self.shell("first", command)
            self.assertIn(error, self.shell("second", command, status))

    def test_side_builds_of_one_name_have_the_code_of_their_tree(self) -> None:
        for name in "first", "second", "first":
            self.shell("first", f"scripts/side-build dev ../{name} build")
            self.assertEqual(self.shell("", "target/side/dev/release/drave"), name)
        self.assertFalse((self.target / "release/drave").exists())

    def test_an_earlier_release_leaves_only_its_binary(self) -> None:
        self.assertEqual(self.shell("first", f'{COMMIT} && "$(scripts/earlier HEAD)"').split()[-1], "first")
        self.assertEqual([it for it in self.files() if "raft" in it.name or "drave" in it.name], [])

    def test_an_older_checkout_that_takes_the_path_of_another_is_compiled(self) -> None:
        self.shell("first", "make build")
        self.shell("", "mv first old && mv second first")
        self.assertEqual(self.shell("first", "make up").split()[-1], "second")

    def test_only_the_builds_of_deleted_and_unused_checkouts_are_removed(self) -> None:
        self.write("second/raft/build.rs", "fn main() {}")
        self.shell("first", "make build")
        self.write("target/release/build/raft/0123456789abcdef/out/libraft.rlib", "not recorded")
        kept = self.files()
        for abandon in "touch -d '31 days ago' target/checkouts/*/used", "rm -r second":
            self.shell("second", "make build")
            self.shell("", abandon)
            self.assertNotIn("Compiling", self.shell("first", "make build"))
            self.assertEqual(self.files(), kept)

    def test_the_build_of_a_running_command_is_not_removed(self) -> None:
        prune = "touch -d 2000-01-01 ../target/checkouts/*/used && scripts/prune-builds ../target"
        self.assertIn("ran first first", self.shell("first", f"MEANWHILE='{prune}' scripts/cargo-test --test system"))

    def test_only_the_test_programs_of_cargo_test_are_unoptimized(self) -> None:
        self.write("rustc", '#!/bin/sh\ncase "$*" in *opt-level=0*) echo "unoptimized $2" >&2; esac\nexec rustc "$@"')
        (self.home / "rustc").chmod(0o755)
        for command, expected in ("scripts/cargo-test", 1), ("cargo test --release --workspace", 0), ("scripts/cargo-test", 1):
            output = self.shell("first", f"RUSTC={self.home}/rustc {command} --test system --no-run")
            self.assertEqual((output.count("unoptimized system"), output.count("unoptimized ")), (expected, expected))
