"""Compares drave's verdicts on generated certificates with those of Java and OpenSSL.

If drave accepts a case that both refuse, the case is generated again without the edits that the
documented exceptions cover. The comparison fails if both still refuse. It also fails if drave
refuses a case that both accept, for a reason that is not a documented restriction.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from cases import HOST, Case

HERE = Path(__file__).parent
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
JAVA += ["--add-exports=java.base/sun.security.util=ALL-UNNAMED", str(HERE / "Verdicts.java")]


def ask(command: list[str], cases: dict[Path, Case]) -> list[str]:
    lines = "".join(f"{case.purpose} {folder}\n" for folder, case in cases.items())
    done = subprocess.run(command, input=lines.encode(), stdout=subprocess.PIPE, check=True)
    return done.stdout.decode(errors="replace").split("\n")[:-1]


def ask_openssl(folder: Path, case: Case) -> str:
    command = "openssl verify -trusted trusted.pem -untrusted chain.pem -partial_chain -auth_level 2"
    command += f" -policy_check -policy 2.5.29.32.0 -purpose ssl{case.purpose}"
    if case.crls:
        command += " -crl_check_all -CRLfile crls.pem"
    if case.purpose == "server":
        command += f" -verify_hostname {HOST}"
    done = subprocess.run([*command.split(), "chain.pem"], cwd=folder, capture_output=True, check=False)
    return " ".join(done.stderr.decode(errors="replace").split()) if done.returncode else "ok"


def judge(drave: str, root: Path, seeds: list[int], is_strict: bool) -> dict[int, tuple[str, str, str]]:
    """The verdicts of drave, Java and OpenSSL: `ok` or a reason."""
    cases = {root / f"{seed}{'-strict' * is_strict}": Case(seed, is_strict) for seed in seeds}
    for folder, case in cases.items():
        case.write(folder)
    of_openssl = [ask_openssl(*it) for it in cases.items()]
    verdicts = zip(ask([drave], cases), ask(JAVA, cases), of_openssl, strict=True)
    return dict(zip(seeds, verdicts, strict=True))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("verdicts", help="the program of crates/tls/examples/verdicts.rs")
    parser.add_argument("--seed", type=int, default=1, help="that of the first case")
    parser.add_argument("--cases", type=int, default=3000)
    parser.add_argument("--verbose", action="store_true", help="also print the expected differences")
    options = parser.parse_args()
    manual = (HERE / "../../../docs/CERTIFICATES.md").read_text()
    root = Path(tempfile.mkdtemp(prefix="drave-certificates-"))
    found = judge(options.verdicts, root, list(range(options.seed, options.seed + options.cases)), False)
    lenient = [seed for seed, (own, *others) in found.items() if own == "ok" and "ok" not in others]
    strict = judge(options.verdicts, root, lenient, True)
    counts = Counter()
    for seed, (own, java, openssl) in found.items():
        case = Case(seed, False)
        if (java == "ok") != (openssl == "ok"):
            outcome = "Java and OpenSSL differ"
        elif (own == "ok") == (java == "ok"):
            outcome = "all accept" if own == "ok" else "all refuse"
        elif own == "ok":
            is_excused = "ok" in strict[seed][1:] and all(f"`{it}`" in manual for it in case.exceptions)
            outcome = "only drave accepts: " + ("documented exception" if is_excused else "FAILED")
        else:
            is_excused = any(it in own for it in case.restrictions)
            outcome = "only drave refuses: " + ("documented restriction" if is_excused else "FAILED")
        counts[outcome] += 1
        if "FAILED" in outcome or (options.verbose and "only" in outcome):
            print(f"SEED={seed} CASES=1: {outcome}: {' '.join(it.__name__ for it in case.edits)}")
            print(f"  drave: {own}\n  Java: {java}\n  OpenSSL: {openssl}")
    for outcome, count in sorted(counts.items()):
        print(f"{count:6} {outcome}")
    if any("FAILED" in it for it in counts) or (options.cases >= 100 and not counts["all accept"]):
        print(f"FAILED: the cases are in {root}")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
