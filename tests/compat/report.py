"""Tables of what clients see with drave, beside what they see with Apache Kafka (outcomes/CLIENT.txt)."""
import fnmatch
import os
import re
import runpy
import subprocess
import textwrap
from collections import namedtuple
from pathlib import Path

HERE = Path(__file__).resolve().parent
DOCUMENT = HERE.parent.parent / "docs/COMPATIBILITY.md"
CASES_HEAD = """# Cases

`make compat` generates this page and the [results](../../docs/COMPATIBILITY.md).
A client that is not listed for a case lacks the feature. *Refused* marks a request that must fail.

"""

Client = namedtuple("Client", "title toolchain manifest package")
CLIENTS = {
    "java": Client("Java", "java", "java/pom.xml", "kafka-clients"),
    "java-3.9": Client("Java 3.9", "java", "java/earlier/pom.xml", "kafka-clients"),
    "java-console": Client("console tools", "java", "java/pom.xml", "kafka-tools"),
    "librdkafka": Client("librdkafka (confluent-kafka)", "python", "python/requirements.txt", "confluent-kafka"),
    "kcat": Client("kcat", "kcat", None, None),
    "franz-go": Client("franz-go", "go", "go/go.mod", "twmb/franz-go"),
    "sarama": Client("sarama", "go", "go/go.mod", "IBM/sarama"),
    "kafka-go": Client("kafka-go", "go", "go/go.mod", "segmentio/kafka-go"),
    "kafkajs": Client("kafkajs", "node", "node/package.json", "kafkajs"),
    "confluent-js": Client("confluent-kafka-javascript", "confluent-js", "node/confluent/package.json", "@confluentinc/kafka-javascript"),
    "platformatic": Client("@platformatic/kafka", "node", "node/package.json", "@platformatic/kafka"),
    "aiokafka": Client("aiokafka", "python", "python/requirements.txt", "aiokafka"),
    "rskafka": Client("rskafka", "rust", "rust/Cargo.toml", "rskafka"),
    "kafka-python": Client("kafka-python", "python", "python/requirements.txt", "kafka-python"),
}


def parse(path):
    """The outcomes of a file, by case."""
    lines = path.read_text().splitlines() if path.exists() else []
    return dict(line.split(": ", 1) if ": " in line else (line.rstrip(":"), "") for line in lines)


def text(outcomes):
    return "".join(f"{case}: {outcome}".strip() + "\n" for case, outcome in outcomes.items())


def record(client, seen):
    """Notes outcomes with Apache Kafka; those of cases that were not run stay."""
    path = HERE / "outcomes" / f"{client}.txt"
    path.write_text(text(parse(path) | seen))


def version(client):
    if not client.manifest:
        found = subprocess.run(["kcat", "-V"], capture_output=True, text=True).stdout
        return " with librdkafka ".join(re.findall(r"(?:Version |librdkafka )(\d[\d.]*\d)", found))
    manifest = (HERE / client.manifest).read_text()
    found = re.search(re.escape(client.package) + r"\D{1,30}([\d.]+\d)", manifest)
    return found[1]


def titles(clients):
    return ", ".join(CLIENTS[client].title for client in clients)


def sections():
    """Titles with their cases: name, text, and whether it has to be refused."""
    found = []
    for line in (HERE / "cases").read_text().splitlines():
        if line.startswith("## "):
            found.append((line[3:], []))
        elif found and line:
            name, title = line.split(maxsplit=1)
            found[-1][1].append((name, title.lstrip("!"), title.startswith("!")))
    commands = [line.split(": ", 1) for line in (HERE / "tools").read_text().splitlines() if not line.startswith("#")]
    tools = [(name, re.sub(r"^[a-z.]+\.", "", command).split()[0], False) for name, command in commands]
    return [*found, ("Kafka's console tools", tools)]


def differences():
    """Differences on purpose: patterns of client and case, with the reason."""
    lines = (HERE / "differences.txt").read_text().splitlines()
    return [line.split(maxsplit=2) for line in lines if line and not line.startswith("#")]


def different_steps(client: str) -> dict[str, str]:
    """drave's outcomes of the steps in which it intentionally differs for this client."""
    listed = parse(HERE / "different-steps.txt").items()
    return {name.removeprefix(f"{client} "): outcome for name, outcome in listed if name.startswith(f"{client} ")}


def lacking():
    """Features that clients do not have, as pairs of the client and a pattern of cases."""
    lines = [line.split() for line in (HERE / "lacking.txt").read_text().splitlines() if not line.startswith("#")]
    return [(client, pattern) for client, *patterns in lines for pattern in patterns]


def is_wanted(kind):
    """Whether this kind of runs is among those of KINDS."""
    return kind in os.environ.get("KINDS", "round-trips,cases,transactions").split(",")


def wanted_cases():
    return os.environ.get("CASES", "").split()


def is_run(case):
    """Whether a case was asked for."""
    kind = "round-trips" if case.startswith("round-trip-") else "transactions" if case in ("transactions", "transactions-admin", "admin-cluster") else "cases"
    return is_wanted(kind) and (kind != "cases" or not wanted_cases() or case in wanted_cases())


def steps(outcomes, case):
    """What belongs to a case: one outcome, or those of its numbered steps."""
    return [outcome for name, outcome in outcomes.items() if name == case or re.fullmatch(re.escape(case) + r" \d+", name)]


class Tables:
    def __init__(self, seen):
        self.seen = seen
        self.kafka = {client: parse(HERE / "outcomes" / f"{client}.txt") for client in seen}
        self.known = differences()
        self.lacking = lacking()
        self.of_one_client = {case for _, cases in sections()[-2:] for case, _, _ in cases}
        self.counts = dict.fromkeys(["yes", "as Kafka", "–", "not tried", "differs", "no"], 0)
        self.notes = {}
        self.failed = {}
        self.cells = {}
        for _, cases in sections():
            for case, _, is_refusal in cases:
                for client in seen if is_run(case) else []:
                    self.cells[case, client] = self.judge(client, case, is_refusal)
        for client, outcomes in seen.items():
            if "cases" in outcomes:
                self.failed["the program"] = [(client, outcomes["cases"], "")]

    def judge(self, client, case, is_refusal):
        here, kafka = steps(self.seen[client], case), steps(self.kafka[client], case)
        if here == kafka:
            is_error = any(re.match(r"(\w+: )?error", outcome) for outcome in here) and not is_refusal
            if here and here != ["none"]:
                verdict = "as Kafka" if is_error else "yes"
            else:
                has_not = any(who == client and fnmatch.fnmatch(case, what) for who, what in self.lacking)
                verdict = "–" if has_not or case in self.of_one_client else "not tried"
        else:
            reason = next((why for who, what, why in self.known if fnmatch.fnmatch(client, who) and fnmatch.fnmatch(case, what)), None)
            exact = steps(self.kafka[client] | different_steps(client), case)
            if exact not in (kafka, here):
                reason, kafka = None, exact
            verdict = "differs" if reason else "no"
            changed = next(((mine, theirs) for mine, theirs in zip(here + [""], kafka + [""]) if mine != theirs), ("", ""))
            if reason:
                self.notes.setdefault((case, reason), []).append(client)
            else:
                self.failed.setdefault(case, []).append((client, *changed))
        self.counts[verdict] += 1
        return verdict

    def summary(self):
        counts = ", ".join(f"{count} {verdict}" for verdict, count in self.counts.items())
        return "\n".join([*self.failures(2000), f"compatibility: {counts}"])

    def failures(self, width):
        """A line for each case that does not work: what the first client of those that fail sees."""
        for case, clients in self.failed.items():
            _, here, kafka = clients[0]
            seen = [f"`{shown[:width].replace('|', '/') or 'nothing'}`" for shown in (here, kafka)]
            yield f"- `{case}` ({', '.join(client for client, _, _ in clients)}): {seen[0]}, with Kafka {seen[1]}"

    def clients(self, case, verdicts=("yes", "as Kafka", "differs", "no")):
        """The clients that have one of these verdicts; by default, all that run the case."""
        return tuple(client for client in self.seen if self.cells[case, client] in verdicts)

    def with_verdict(self, verdict):
        """A line for each case in which a client has this verdict."""
        found = {case: self.clients(case, [verdict]) for _, cases in sections() for case, _, _ in cases}
        return "\n".join(f"- `{case}` ({', '.join(clients)})" for case, clients in found.items() if clients) or "None."

    def section(self, title, cases):
        """A table with one row for all cases that the same clients run."""
        rows = {}
        for case, text, is_refusal in cases:
            if clients := self.clients(case):
                rows.setdefault(clients, []).append(text + " (refused)" * is_refusal)
        tested = [client for client in self.seen if any(client in clients for clients in rows)]
        lines = [f"## {title}", "", textwrap.fill(f"Tested with {titles(tested)}.", 100, break_on_hyphens=False), ""]
        lines += ["| Cases | Clients |", "| --- | --- |"]
        for clients, texts in rows.items():
            others = [client for client in tested if client not in clients]
            shown = "All" if not others else f"All except {titles(others)}" if len(others) < len(clients) else titles(clients)
            lines.append(f"| {'; '.join(texts)} | {shown} |")
        return "\n".join(lines) + "\n"

    def tools(self, title, cases):
        """The number of commands that ran, and their tools."""
        ran = [tool for case, tool, _ in cases if self.clients(case)]
        text = (
            f"The output of [{len(ran)} commands](tools) is compared with Kafka's, apart from ids, times and "
            f"the wording of errors. They use {', '.join(dict.fromkeys(ran))}."
        )
        return f"## {title}\n\n{textwrap.fill(text, 100)}"

    def write(self):
        versions = "\n".join(f"| {CLIENTS[client].title} | {version(CLIENTS[client])} |" for client in self.seen)
        notes = "\n".join(f"- `{case}` ({', '.join(clients)}): {reason}" for (case, reason), clients in self.notes.items())
        failed = "\n".join(self.failures(200)) or "None."
        *libraries, tools = sections()
        tables = "\n".join([*(self.section(*section) for section in libraries), self.tools(*tools)])
        (HERE / "CASES.md").write_text(CASES_HEAD + tables + "\n")
        template = (HERE / "COMPATIBILITY.template").read_text()
        fields = {"VERSIONS": versions, "DIFFERENCES": notes or "None.", "FAILED": failed}
        fields |= {"AS_KAFKA": self.with_verdict("as Kafka"), "NOT_TRIED": self.with_verdict("not tried")}
        fields["KAFKA_SUITE"] = runpy.run_path(str(HERE.parent / "kafka-suite/expectations.py"))["section"]().rstrip()
        DOCUMENT.write_text(re.sub(r"@(\w+)@\n", lambda field: fields[field[1]] + "\n", template))
