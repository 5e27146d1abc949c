"""The cases. Both brokers must give the expected results, which were observed with Kafka.

Each user may describe only its own topic, so the topics that a client sees identify its principal.
"""

import os
import random
import re
import shutil
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import gssapi
from client import poll
from clients import (
    NO_LAYER,
    Exchange,
    Java,
    Refused,
    drave,
    initiator,
    kcat,
    kcat_topics,
    outcome,
    properties,
)
from realms import (
    HOME,
    PARTNER,
    SERVICE,
    STRANGER,
    Realms,
    hide_expiry,
    run,
    shifted_clock,
)
from servers import DRAVE, SESSION_SECONDS, Broker, jaas, keytab_login

ALICE = f"alice@{HOME}"
# The user of each principal under servers.RULES, or None if the principal is refused.
PRINCIPALS = {
    ALICE: "alice",
    f"bob/host.example@{HOME}": "bob",
    f"Alice@{HOME}": "Alice",
    f"MACHINE$@{HOME}": "MACHINE$",
    f"jürgen@{HOME}": "jürgen",
    f"alice@{PARTNER}": "alice-partner",
    f"LowerCase@{HOME}": "lowercase",
    f"upper-case@{HOME}": "UP-CASE",
    f"first-a-b@{HOME}": "first_a-b",
    f"every-a-b@{HOME}": "every_a_b",
    f"both-a-b@{HOME}": "BOTH_A_B",
    f"swap-a-b@{HOME}": "b_a",
    f"whole@{HOME}": "matched",
    f"wholesale@{HOME}": "wholesale",
    f"twice@{HOME}": "xx",
    f"kept@{HOME}": "kept",
    f"app/web@{HOME}": "web.app",
    f"first/web@{HOME}": "two-components",
    f"svc/web@{PARTNER}": "partner-service",
    f"alice/web@{PARTNER}": None,
    f"at@{HOME}": None,
    f"slash/web@{HOME}": None,
    f"alice/three/components@{HOME}": None,
    f"alice\\@{PARTNER}@{HOME}": None,
}
TOPICS = {it: re.sub("[^a-zA-Z0-9-]", "-", it) for it in PRINCIPALS.values() if it}
REFUSED = "error: .*(Authentication failed|authentication error)"
# Kafka maps a principal only at the first request, and closes the connection if that fails.
DISCONNECTED = "error: .*Disconnected.*in state UP"


class Fixture:
    def __init__(self, realms: Realms, java: Java, brokers: list[Broker]) -> None:
        self.realms, self.java, self.brokers = realms, java, brokers
        self.draves = [it for it in brokers if it.is_drave]
        self.passed = self.failed = 0
        for broker in brokers:
            broker.grant({topic: user for user, topic in TOPICS.items()})

    def record(self, passed: bool, subject: str, detail: str) -> None:
        self.passed, self.failed = self.passed + passed, self.failed + (not passed)
        detail = " ".join(detail.split())
        print(f"ok     {subject}: {detail[:400]}" if passed else f"FAILED {subject}: {detail}")
        sys.stdout.flush()

    def expect(self, broker: Broker, subject: str, result: str, pattern: str) -> None:
        """Compares all of the result, or the beginning of an error."""
        matches = re.match if pattern.startswith("error") else re.fullmatch
        passed = bool(matches(pattern, result, re.DOTALL))
        self.record(
            passed, f"{broker.name}: {subject}", result + f" (not {pattern})" * (not passed)
        )

    def refused(
        self, broker: Broker, attempts: Mapping[str, tuple[Callable[[], str], str]]
    ) -> None:
        """Expects each attempt to fail, and drave's error to match the cause."""
        # drave delays each refusal by up to 5 s.
        with ThreadPoolExecutor(len(attempts)) as pool:
            results = [pool.submit(attempt) for attempt, _ in attempts.values()]
        for (subject, (_, cause)), result in zip(attempts.items(), results, strict=True):
            pattern = f"{REFUSED}.*({cause})" if broker.is_drave else f"{REFUSED}|{DISCONNECTED}"
            self.expect(broker, subject, result.result(), pattern)

    def login(self, principal: str) -> str:
        return keytab_login(self.realms.keytab(principal), principal.replace("\\", "\\\\"))

    def user(self, name: str) -> tuple[str, Path]:
        """Creates a user with a topic of its name, and returns its JAAS line and ticket cache."""
        for broker in self.brokers:
            broker.grant({name: name})
        return self.login(f"{name}@{HOME}"), self.realms.ticket_cache(f"{name}@{HOME}")


CASES: dict[str, Callable[[Fixture], None]] = {}


def case(function: Callable[[Fixture], None]) -> None:
    CASES[function.__name__] = function


def eventually(read: Callable[[], str], pattern: str, seconds: float = 60) -> str:
    """Returns the first result that matches, or the result after the timeout."""
    try:
        return str(poll(read, lambda it: re.fullmatch(pattern, it, re.DOTALL), seconds))
    except TimeoutError:
        return read()


def cached_login(cache: Path) -> str:
    return jaas(f'useTicketCache=true ticketCache="{cache}"')


@case
def records(it: Fixture) -> None:
    for listener in "KERBEROS", "TLS":
        topic = f"records-{listener}"
        login, cache = it.user(topic)
        for broker in it.brokers:
            results = [
                it.java(broker, login, "produce", topic, listener),
                kcat(broker, cache, "-Pt", topic, listener=listener, text="kcat"),
                it.java(broker, login, "consume", topic, listener),
                *kcat(broker, cache, "-Cqet", topic, listener=listener).split(),
            ]
            it.expect(broker, topic, ",".join(results), "ok,,java kcat,java,kcat")


@case
def principals(it: Fixture) -> None:
    caches = {principal: it.realms.ticket_cache(principal) for principal in PRINCIPALS}
    for broker in it.brokers:
        unmapped = {}
        for principal, user in PRINCIPALS.items():
            with_kcat = partial(kcat_topics, broker, caches[principal])
            if user:
                with_java = it.java(broker, it.login(principal), "topics")
                it.expect(broker, f"{principal}, Java", with_java, TOPICS[user])
                it.expect(broker, f"{principal}, kcat", with_kcat(), TOPICS[user])
            else:
                unmapped[f"{principal}, kcat"] = with_kcat, f"rules.*{re.escape(principal)}"
        if broker.is_drave:
            login = it.login(f"alice/web@{PARTNER}")
            unmapped["no rule, Java"] = partial(it.java, broker, login, "topics"), "no rule"
        it.refused(broker, unmapped)


@case
def admin_is_no_superuser(it: Fixture) -> None:
    """Most realms have the principal admin/admin, which has no permissions in Kafka."""
    cache = it.realms.ticket_cache(f"admin/admin@{HOME}")
    for broker in it.brokers:
        it.expect(broker, "admin/admin", kcat_topics(broker, cache), f"|{REFUSED}.*")


@case
def large_ticket(it: Fixture) -> None:
    principal = f"large@{HOME}"
    it.user("large")
    it.realms.admin(HOME, "modprinc", "+requires_preauth", principal)
    cache = it.realms.ticket_cache(principal)
    size = len(initiator(cache).step())
    assert 62_000 < size < 65_536, size
    for broker in it.brokers:
        subject = f"token of {size} bytes"
        it.expect(broker, f"{subject}, kcat", kcat_topics(broker, cache), "large")
        for listener in "KERBEROS", "TLS":
            seen = it.java(broker, cached_login(cache), "topics", listener=listener)
            it.expect(broker, f"{subject}, Java, {listener}", seen, "large")
        it.expect(broker, f"{subject}, v0", kafka_python(broker, cache), "large")


@case
def invalid_tickets(it: Fixture) -> None:
    realms = it.realms
    valid = realms.past_ticket_cache(ALICE, "8h")
    expired = realms.past_ticket_cache(ALICE, "1h")
    hide_expiry(expired, 3600)
    realms.keytab(f"kafka/localhost@{STRANGER}")
    stranger = realms.ticket_cache(f"alice@{STRANGER}")
    stranger_config = realms.write_config("stranger.conf", realms.port, STRANGER)
    cache = realms.ticket_cache(ALICE)
    realms.keytab(f"other/localhost@{HOME}")
    # A host's keytab often has the keys of other services.
    realms.keytab(f"HTTP/localhost@{HOME}", realms.service_keytab)
    for broker in it.brokers:
        topics, service = partial(kcat_topics, broker), "sasl.kerberos.service.name="
        it.expect(broker, "clock 2 min ahead", topics(valid, **shifted_clock("+2m")), "alice")
        # kcat does not start reliably with a clock in the past.
        late = first_token(valid, **shifted_clock("-10m"))
        attempts = {
            "clock 10 min ahead": (partial(topics, valid, **shifted_clock("+10m")), "skew"),
            "clock 10 min behind": (partial(replay, broker, [late]), "skew"),
            "expired ticket": (partial(topics, expired), "expired"),
            "wrong realm": (partial(topics, stranger, KRB5_CONFIG=stranger_config), STRANGER),
            "wrong service": (partial(topics, cache, f"{service}other"), "other/localhost"),
            "service in the keytab": (partial(topics, cache, f"{service}HTTP"), "HTTP/localhost"),
        }
        it.refused(broker, attempts)


def first_token(cache: Path, **environment: str) -> bytes:
    program = f"from clients import *; print(initiator(Path('{cache}')).step().hex())"
    path = f"{Path(__file__).parent}:{os.environ['PYTHONPATH']}"
    return bytes.fromhex(run(sys.executable, "-Bc", program, PYTHONPATH=path, **environment))


@case
def permissions(it: Fixture) -> None:
    login, cache = it.user("outsider")
    for broker in it.brokers:
        denied = "error: .*Topic ?[aA]uthorization"
        it.expect(broker, "ACL, Java", it.java(broker, login, "produce", "alice"), denied)
        it.expect(broker, "ACL, kcat", kcat(broker, cache, "-Cet", "alice"), denied)
    for broker in it.draves:
        kcat_topics(broker, it.realms.ticket_cache(f"auditor/web@{PARTNER}"))
        command = [DRAVE, "consume", "__audit", "--from", "beginning", "--timeout-ms", 1000]
        read = partial(outcome, *command, "--bootstrap", broker.address("ADMIN"))
        for event, words in {
            "login": ["User:outsider", "GSSAPI"],
            "denied": ["User:outsider", '"alice"'],
            "login_refused": [f"auditor/web@{PARTNER}", "GSSAPI"],
        }.items():
            found = partial(lines_with, read, f'"{event}"', *words)
            it.expect(broker, f"audit log, {event}", eventually(found, ".+"), ".+")


def lines_with(read: Callable[[], str], *words: str) -> str:
    return "\n".join(line for line in read().splitlines() if all(it in line for it in words))


@case
def quota(it: Fixture) -> None:
    (limited, _), (free, _) = it.user("limited"), it.user("free")
    for broker in it.brokers:
        assert it.java(broker, "", "limit", "limited", "ADMIN") == "ok"
        throttled = eventually(partial(it.java, broker, limited, "throttle", "limited"), "true")
        it.expect(broker, "throttled with a quota", throttled, "true")
        it.expect(broker, "throttled without", it.java(broker, free, "throttle", "free"), "false")


@case
def reauthentication(it: Fixture) -> None:
    login, cache = it.user("renewed")
    other = it.realms.ticket_cache(ALICE)
    for broker in it.brokers:
        idle, changed = Exchange(broker), Exchange(broker)
        idle.authenticate(initiator(cache))
        changed.authenticate(initiator(cache))
        result = it.java(broker, login, "reauthenticate", "renewed")
        it.expect(broker, "reauthentication, Java", result, "ok")
        it.expect(broker, "expired session", eventually(idle.topics, "closed"), "closed")
        result = changed.attempt(initiator(other))
        it.expect(broker, "reauthentication as another user", result, REFUSED)


def kafka_python(broker: Broker, cache: Path) -> str:
    """Debian's kafka-python 2.0 sends SaslHandshake v0, and then tokens without request headers."""
    program = f"""import kafka
print(*kafka.KafkaConsumer(bootstrap_servers="{broker.address()}", api_version=(2, 1),
    security_protocol="SASL_PLAINTEXT", sasl_mechanism="GSSAPI").topics())"""
    return outcome(sys.executable, "-c", program, KRB5CCNAME=str(cache))


@case
def exchanges(it: Fixture) -> None:
    """The variations of RFC 4752 that other clients use, and those that must fail."""
    cache = it.realms.ticket_cache(ALICE)
    for broker in it.brokers:
        it.expect(broker, "SaslHandshake v0", kafka_python(broker, cache), "alice")
        first = Exchange(broker)
        it.expect(broker, "offered layers", first.authenticate(initiator(cache)).hex(), "01.{6}")
        result = Exchange(broker).attempt(initiator(cache, mutual=False))
        it.expect(broker, "no mutual authentication", result, "alice")
        # The authorization identity is ignored.
        for choice in b"\1\1\0\0", b"\7\0\0\0", NO_LAYER + ALICE.encode(), NO_LAYER + b"bob":
            result = Exchange(broker).attempt(initiator(cache), choice)
            it.expect(broker, f"choice {choice!r}", result, "alice")
        attempts = {
            f"choice {choice!r}": (partial(Exchange(broker).attempt, initiator(cache), choice), "")
            for choice in (b"\0\0\0\0", b"\2\1\0\0", b"\4\1\0\0", b"\1")
        }
        attempts["replayed exchange"] = partial(replay, broker, first.sent), ""
        single = Exchange(broker)
        single.authenticate(initiator(cache, mutual=False))
        attempts["replayed exchange, not mutual"] = partial(replay, broker, single.sent), ""
        it.refused(broker, attempts)
        unfinished = Exchange(broker)
        unfinished.handshake()
        unfinished.step(initiator(cache).step())
        it.expect(broker, "request before the last step", unfinished.topics(), "|closed")


def replay(broker: Broker, tokens: list[bytes]) -> str:
    connection = Exchange(broker)
    connection.handshake()
    try:
        return f"accepted: {[connection.step(token) for token in tokens]}"
    except Refused as refusal:
        return f"error: Authentication failed: {refusal}"


@case
def invalid_tokens(it: Fixture) -> None:
    cache, generator = it.realms.ticket_cache(ALICE), random.Random(1)
    token = initiator(cache).step()
    spnego = initiator(cache, mechanism=gssapi.OID.from_int_seq("1.3.6.1.5.5.2")).step()
    tokens = [spnego, b"", b"\x60", b"\x60\x84\xff\xff\xff\xff", b"NTLMSSP\0", bytes(1 << 20)]
    tokens += [token[:size] for size in range(2, len(token), 40)]
    tokens += [token[:size] + generator.randbytes(len(token) - size) for size in range(0, 400, 20)]
    for broker in it.brokers:
        with ThreadPoolExecutor(len(tokens)) as pool:
            results = list(pool.map(partial(replay, broker), ([it] for it in tokens)))
        accepted = [result for result in results if not re.match(REFUSED, result)]
        it.expect(broker, f"accepted of {len(tokens)} invalid tokens", str(accepted), r"\[\]")
        with ThreadPoolExecutor(8) as pool:
            contexts = [initiator(cache) for _ in range(64)]
            seen = set(pool.map(Exchange.attempt, [Exchange(broker) for _ in contexts], contexts))
        it.expect(broker, "64 valid clients afterwards", " ".join(seen), "alice")


@case
def commands(it: Fixture) -> None:
    if not it.draves:
        return
    login, cache = it.user("commands")
    logins = {
        "keytab": (login, {}),
        "named ticket cache": (cached_login(cache), {}),
        "default ticket cache": (jaas("useTicketCache=true"), {"KRB5CCNAME": str(cache)}),
    }
    other = {"KRB5CCNAME": str(it.realms.ticket_cache(ALICE))}
    expired = it.realms.past_ticket_cache(ALICE, "1h", service=f"krbtgt/{HOME}@{HOME}")
    keytab = it.realms.keytab(ALICE)
    for broker in it.brokers:
        for name, (line, environment) in logins.items():
            result = drave(broker, line, "produce", "commands", text=name, **environment)
            it.expect(broker, f"drave produce, {name}", result, "(?!error).*")
        consume = ["consume", "commands", "--from", "beginning", "--timeout-ms", "3000"]
        result = drave(broker, login, *consume, listener="TLS", **other)
        it.expect(broker, "drave consume, keytab beside a cache", result, "\n".join(logins))
        for subject, line, cause in [
            ("missing keytab", keytab_login(Path("/nonexistent"), ALICE), "/nonexistent"),
            ("principal not in the keytab", keytab_login(keytab, f"eve@{HOME}"), f"eve@{HOME}"),
            ("missing cache", cached_login(Path("/nonexistent")), "/nonexistent"),
            ("expired cache", cached_login(expired), "expired"),
            ("unmapped principal", it.login(f"alice/web@{PARTNER}"), "uthentication"),
        ]:
            result = drave(broker, line, "topic", "list")
            it.expect(broker, f"drave topic list, {subject}", result, f"error: .*{cause}")


@case
def mirror(it: Fixture) -> None:
    if len(it.brokers) < 2:
        return
    target, source = it.brokers
    source.grant({"mirrored": "mirrored"})
    principal = f"mirrored@{HOME}"
    cache = it.realms.ticket_cache(principal)
    # The mirror must replace its tickets while it runs.
    it.realms.admin(HOME, "modprinc", "-maxlife", f"{SESSION_SECONDS // 2} seconds", principal)
    kcat(source, cache, "-Pt", "mirrored", text="a\nb\n")
    secret = properties(source, it.login(principal), "TLS").name
    create = ["mirror", "create", "old", "--from", source.address("TLS"), "--topics", "mirrored"]
    run(DRAVE, *create, "--mirror-secret", secret, "--bootstrap", target.address("ADMIN"))
    read = partial(outcome, "kcat", "-b", target.address("ADMIN"), "-Cqet", "mirrored")
    it.expect(target, "mirror of Kafka", eventually(read, "a\nb"), "a\nb")
    # The next record is written after the mirror's session and tickets have expired.
    session = Exchange(source)
    session.authenticate(initiator(cache))
    poll(lambda: session.topics() == "closed")
    kcat(source, cache, "-Pt", "mirrored", text="c\n")
    it.expect(target, "mirror in a later session", eventually(read, "a\nb\nc"), "a\nb\nc")
    run(DRAVE, "mirror", "pause", "old", "--bootstrap", target.address("ADMIN"))


@case
def missing_library(it: Fixture) -> None:
    hide = (
        'for it in /usr/lib/*/libgssapi_krb5.so.2; do mount --bind /dev/null "$it"; done; exec "$@"'
    )
    hidden = ["unshare", "--mount", "sh", "-ec", hide, "sh"]
    for broker in it.draves:
        package = "error: .*libgssapi-krb5-2"
        server = Broker("unstarted", broker.directory, it.realms.service_keytab).drave_command()
        it.expect(broker, "server without the library", outcome(*hidden, *server), package)
        listing = [*hidden, DRAVE, "topic", "list", "--bootstrap"]
        config = properties(broker, it.login(ALICE), "KERBEROS")
        result = outcome(*listing, broker.address(), "--command-config", config)
        it.expect(broker, "command without the library", result, package)
        result = outcome(*listing, broker.address("ADMIN"), "--output", "json")
        it.expect(broker, "command that needs no library", result, '[^e].*"alice".*')


@case
def keytab_rotation(it: Fixture) -> None:
    realms, keytab = it.realms, it.realms.service_keytab
    old = realms.ticket_cache(ALICE, "-S", SERVICE)
    staged = shutil.copy(keytab, keytab.with_suffix(".new"))
    realms.admin(HOME, "ktadd", "-k", staged, SERVICE)
    new = realms.ticket_cache(ALICE, "-S", SERVICE)
    for broker in it.brokers:
        it.refused(broker, {"new key, old keytab": (partial(kcat_topics, broker, new), "kvno")})
    os.replace(staged, keytab)
    for broker in it.brokers:
        it.expect(broker, "old key, both in the keytab", kcat_topics(broker, old), "alice")
        it.expect(broker, "new key, both in the keytab", kcat_topics(broker, new), "alice")
    realms.admin(HOME, "ktremove", "-k", keytab, SERVICE, "old")
    for broker in it.brokers:
        it.refused(broker, {"old key, removed": (partial(kcat_topics, broker, old), "kvno")})
        it.expect(broker, "new key, Java", it.java(broker, it.login(ALICE), "topics"), "alice")


@case
def key_version_mismatch(it: Fixture) -> None:
    """A keytab that is derived from an Active Directory password often has the wrong version."""
    it.realms.admin(HOME, "modprinc", "-kvno", 7, SERVICE)
    cache = it.realms.ticket_cache(ALICE)
    for broker in it.brokers:
        it.expect(broker, "right key, other version", kcat_topics(broker, cache), "alice")
