"""Generates cases: a valid chain with a CRL for each CA, changed by a few random edits."""

from dataclasses import replace
from pathlib import Path
from random import Random

from encode import NULL, TRUE, Certificate, Crl, bits, general, integer, oid, seq, tlv

BASIC, USAGE, EXTENDED, NAMES = "2.5.29.19!", "2.5.29.15!", "2.5.29.37", "2.5.29.17"
SERVER, CLIENT, ANY_USAGE = "1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2", "2.5.29.37.0"
HOST = "x.a.test"
SUBTREES = [
    *("dns:a.test", "dns:b.test", "dns:x.a.test", "dns:test", "email:a.test", "email:.a.test"),
    *("uri:a.test", "uri:.a.test", "ip:10.0.0.0.255.0.0.0", "dir:O=Team", "dir:O=Ops"),
]
ALTERNATIVE_NAMES = [
    *("dns:x.a.test", "dns:X.A.TEST", "dns:*.a.test", "dns:y.b.test", "dns:xa.test", "dir:O=Ops"),
    *("email:u@a.test", "email:u@x.a.test", "uri:spiffe://a.test/u", "uri:drave:broker/1"),
    *("ip:10.1.2.3", "ip:11.1.2.3"),
]


class Case:
    """With `is_strict`, the same case without the edits that drave's exceptions are about."""

    def __init__(self, seed: int, is_strict: bool) -> None:
        random = Random(seed)
        self.is_strict, self.exceptions = is_strict, set()
        # Parts of the messages for the documented restrictions that this case can meet.
        self.restrictions: set[str] = set()
        self.purpose = random.choice(["client", "client", "server"])
        self.path = [Certificate("O=Team/CN=alice", 1, "leaf", {NAMES: seq(general(f"dns:{HOST}"))})]
        for level in range(random.randint(1, 3)):
            values = {BASIC: seq(TRUE), USAGE: bits(6)}
            self.path[-1].issuer = Certificate(f"O=Team/CN=ca{level}", 2 + level, f"ca{level}", values)
            self.path.append(self.path[-1].issuer)
        self.leaf, self.cas, self.root = self.path[0], self.path[1:], self.path[-1]
        self.presented, self.trusted = self.path[1:-1], [self.root]
        self.crls = [Crl(it) for it in self.cas]
        self.new_root: Certificate | None = None
        focus = random.choice([CHAIN_EDITS, NAME_EDITS, CRL_EDITS])
        self.edits = random.choices(focus, k=random.randint(1, 3))
        self.edits += random.choices(CHAIN_EDITS + NAME_EDITS + CRL_EDITS, k=random.randint(0, 1))
        for edit in self.edits:
            edit(self, Random(random.random()))
        self.keep_crl_of_new_key()
        if not set(self.edits) & set(CRL_EDITS):
            self.crls = []
        for items in (self.presented, self.trusted, self.crls):
            random.shuffle(items)

    def write(self, folder: Path) -> None:
        folder.mkdir()
        files = {"chain": [self.leaf, *self.presented], "trusted": self.trusted, "crls": self.crls}
        for name, items in files.items():
            if items:
                (folder / f"{name}.pem").write_text("".join(it.pem for it in items))

    def uses(self, exception: str) -> bool:
        self.exceptions.add(exception)
        return not self.is_strict

    def may_spoil(self, certificate: Certificate) -> bool:
        return certificate is not self.root or self.uses("trust-anchor")

    def dates(self, random: Random) -> None:
        if self.may_spoil(it := random.choice(self.path)):
            it.days = random.choice([(-9, -1), (2, 9)])

    def basic_constraints(self, random: Random) -> None:
        values = [seq(), seq(TRUE), seq(TRUE, integer(0)), seq(TRUE, integer(1))]
        random.choice(self.path).extensions[BASIC] = random.choice(values)

    def key_usage(self, random: Random) -> None:
        random.choice(self.path).extensions[USAGE] = bits(random.choice([0x82, 0x86, 0xA0, 0x20]))

    def extended_key_usage(self, random: Random) -> None:
        it, usage = random.choice(self.path), random.choice([SERVER, CLIENT, ANY_USAGE])
        if usage == ANY_USAGE and not self.uses("any-extended-key-usage"):
            it.extensions.pop(EXTENDED, None)
        elif self.may_spoil(it):
            it.extensions[EXTENDED] = seq(oid(usage))

    def netscape_type(self, random: Random) -> None:
        self.leaf.extensions["2.16.840.1.113730.1.1"] = bits(random.choice([0x80, 0x40, 0xC0]))

    def unknown_extension(self, random: Random) -> None:
        if self.may_spoil(it := random.choice(self.path)):
            it.extensions[random.choice(["1.2.3!", f"2.25.{1 << 100}"])] = NULL

    def policies(self, random: Random) -> None:
        random.choice(self.cas).extensions["2.5.29.36"] = seq(integer(random.randint(0, 2), 0x80))
        for it in self.path:
            if policy := random.choice(["1.2.4", "1.2.4", "1.2.5", "2.5.29.32.0", ""]):
                it.extensions["2.5.29.32"] = seq(seq(oid(policy)))

    def form(self, random: Random) -> None:
        changes = [("version", 1), ("digest", "SHA1"), ("is_forged", True), ("serial", -7)]
        changes += [("key_kind", it) for it in ("rsa", "pss", "rsa1024")]
        setattr(random.choice(self.path), *random.choice(changes))

    def no_key_ids(self, _: Random) -> None:
        for it in self.path:
            it.has_key_ids = False

    def other_candidate(self, random: Random) -> None:
        """A CA's expired certificate, or a CA with the same name."""
        ca, change = random.choice(self.cas), random.choice([{"key": "other"}, {"days": (-9, -1)}])
        if self.uses("any-path"):
            other = replace(ca, serial=50, **change)
            (self.trusted if ca is self.root else self.presented).append(other)

    def other_trust(self, random: Random) -> None:
        match random.randrange(4):
            case 0:
                self.presented = self.presented[1:]
            case 1:
                self.presented.append(self.root)
            case 2:
                self.trusted = [replace(self.root, key="stranger")]
            case 3:
                self.trusted = [random.choice(self.path)]

    def renewed_ca(self, _: Random) -> None:
        ca = self.cas[0]
        if self.uses("renewed-ca"):
            issuer = tlv(0xA1, tlv(0xA4, (ca.issuer or ca).name()))
            self.leaf.extensions["2.5.29.35"] = seq(tlv(0x80, ca.key_id()), issuer, integer(77, 0x82))

    def self_issued(self, random: Random) -> None:
        it = random.choice(self.path[:-1])
        if it is not self.leaf or self.uses("named-like-its-ca"):
            it.subject = it.issuer.subject
            self.restrictions.add("lacks a certificate policy")

    def constraints(self, random: Random) -> None:
        lists = [
            tlv(tag, *(seq(general(it)) for it in random.sample(SUBTREES, random.randint(1, 3))))
            for tag in random.choice([[0xA0], [0xA1], [0xA0, 0xA1]])
        ]
        random.choice(self.cas).extensions["2.5.29.30!"] = seq(*lists)

    def alternative_names(self, random: Random) -> None:
        names = random.sample(ALTERNATIVE_NAMES, random.randint(1, 3))
        random.choice([self.leaf, *self.path]).extensions[NAMES] = seq(*map(general, names))
        if "dns:*.a.test" in names:
            self.restrictions.add("name constraints")

    def subject(self, random: Random) -> None:
        common_name = random.choice(["alice", HOST, "y.b.test", "*.a.test", "John Q. Public"])
        self.leaf.subject = f"O={random.choice(['Team', 'Ops', 'OPS', ' Ops'])}/CN={common_name}"
        self.leaf.string_tag = random.choice([12, 12, 19, 20, 22, 27, 28, 30, 0x8C])
        self.leaf.extensions.pop(NAMES, None)
        if "*" in common_name:
            self.restrictions.add("name constraints")

    def revoke(self, random: Random) -> None:
        random.choice(self.crls[: len(self.cas)]).revoked.append(random.choice(self.path[:-1]))

    def second_crl(self, random: Random) -> None:
        it = random.choice(self.path[:-1])
        number, days = random.choice([(4, (-5, 7)), (4, (-7, -5)), (6, (-1, 7)), (6, (2, 9)), (4, (-1, 7))])
        if days[0] < 0 or self.uses("crl-dates"):
            self.crls.append(Crl(it.issuer, random.choice([[], [it]]), number, days))
        if days[0] > 0 or (number, days[0]) == (4, -1) or self.edits.count(Case.second_crl) > 1:
            self.restrictions.add("is revoked")

    def crl_dates(self, random: Random) -> None:
        if self.uses("crl-dates"):
            crl = random.choice(self.crls[: len(self.cas)])
            self.restrictions.add("is revoked")
            crl.days = random.choice([(-3, -1), (2, 9)])

    def crl_of_new_key(self, random: Random) -> None:
        new = self.new_root = replace(self.root, key="new", serial=60)
        self.trusted.append(new)
        crl = self.crls[len(self.cas) - 1]
        crl.revoked += random.choice([[], [self.path[-2]]])
        if self.uses("absent-crl"):
            crl.issuer = new

    def keep_crl_of_new_key(self) -> None:
        """If the old key has a current CRL too, no CRL is absent and the strict case keeps both.

        Giving the new key's CRL back to the old key would turn a reused serial number into a
        revocation that the original case does not have.
        """
        second = self.crls[len(self.cas) :]
        if self.new_root and any(it.issuer is self.root and it.days[0] < 0 < it.days[1] for it in second):
            self.exceptions.add("reused-serial")
            self.crls[len(self.cas) - 1].issuer = self.new_root

    def crl_form(self, random: Random) -> None:
        crl = random.choice(self.crls)
        match random.randrange(5):
            case 0:
                crl.is_forged = True
                self.restrictions.add("wrong signature")
            case 1:
                crl.extensions[random.choice(["1.2.3!", "2.5.29.27!"])] = integer(1)
                self.restrictions.add("complete CRL")
            case 2 if self.uses("absent-crl"):
                crl.extensions["2.5.29.28!"] = seq(tlv(random.choice([0x81, 0x82]), b"\xff"))
                self.restrictions.add("is revoked")
            case 3 if self.uses("critical-crl-detail"):
                crl.entry_extensions["2.5.29.21!"] = integer(1, 10)
                # Java and OpenSSL skip this CRL and its revocations if there is another one.
                if Case.second_crl in self.edits:
                    self.restrictions.add("is revoked")
            case 4:
                crl.issuer.extensions[USAGE] = bits(4 if self.uses("crl-key-usage") else 6)


CHAIN_EDITS = [
    *(Case.dates, Case.basic_constraints, Case.key_usage, Case.extended_key_usage),
    *(Case.netscape_type, Case.unknown_extension, Case.policies, Case.form, Case.no_key_ids),
    *(Case.other_candidate, Case.other_trust, Case.renewed_ca, Case.self_issued),
]
NAME_EDITS = [Case.constraints, Case.constraints, Case.alternative_names, Case.subject]
CRL_EDITS = [Case.revoke, Case.revoke, Case.second_crl, Case.crl_dates, Case.crl_of_new_key, Case.crl_form]
