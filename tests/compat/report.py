"""Tables of what clients see with drave, beside what they see with Apache Kafka (outcomes/CLIENT.txt)."""
import fnmatch
import os
import re
import runpy
import subprocess
from collections import namedtuple
from pathlib import Path

HERE = Path(__file__).resolve().parent
DOCUMENT = HERE.parent.parent / "docs/COMPATIBILITY.md"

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
    tools = [(name, "`" + re.sub(r"^[a-z.]+\.", "", command).split(" <<")[0] + "`", False) for name, command in commands]
    return [*found, ("Kafka's console tools: identical output, except for ids, times and error wording", tools)]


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

    def section(self, title, cases):
        clients = [client for client in self.seen if any(self.cells[case, client] not in ("–", "not tried") for case, _, _ in cases)]
        rows = [f"## {title}", "", "| | " + " | ".join(CLIENTS[client].title for client in clients) + " |", "| --- |" + " --- |" * len(clients)]
        for case, text, is_refusal in cases:
            cells = [self.cells[case, client] for client in clients]
            shown = ["**no**" if cell == "no" else cell for cell in cells]
            if set(cells) - {"–", "not tried"}:
                rows.append(f"| {text}{' (refused)' if is_refusal else ''} | " + " | ".join(shown) + " |")
        return "\n".join(rows) + "\n"

    def write(self):
        versions = "\n".join(f"| {CLIENTS[client].title} | {version(CLIENTS[client])} |" for client in self.seen)
        notes = "\n".join(f"- `{case}` ({', '.join(clients)}): {reason}" for (case, reason), clients in self.notes.items())
        failed = "\n".join(self.failures(200)) or "None."
        tables = "\n".join(self.section(title, cases) for title, cases in sections())
        template = (HERE / "COMPATIBILITY.template").read_text()
        fields = {"VERSIONS": versions, "TABLES": tables, "DIFFERENCES": notes or "None.", "FAILED": failed}
        fields["KAFKA_SUITE"] = runpy.run_path(str(HERE.parent / "kafka-suite/expectations.py"))["section"]()
        DOCUMENT.write_text(re.sub(r"@(\w+)@\n", lambda field: fields[field[1]] + "\n", template))
