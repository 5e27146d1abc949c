"""Certificates and CRLs, encoded field by field so that they can break any rule."""

import base64
import functools
import hashlib
import time
from dataclasses import dataclass, field

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

NULL, TRUE = b"\5\0", b"\1\1\xff"
ATTRIBUTES = {"CN": "2.5.4.3", "O": "2.5.4.10"}


def tlv(tag: int, *parts: bytes) -> bytes:
    body = b"".join(parts)
    size = len(body).to_bytes((len(body).bit_length() + 7) // 8 or 1, "big")
    return bytes([tag]) + (size if len(body) < 128 else bytes([128 + len(size)]) + size) + body


def seq(*parts: bytes) -> bytes:
    return tlv(0x30, *parts)


def integer(number: int, tag: int = 2) -> bytes:
    return tlv(tag, number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True))


def oid(text: str) -> bytes:
    def digits(number: int, flag: int = 0) -> bytes:
        return (digits(number >> 7, 128) if number > 127 else b"") + bytes([number & 127 | flag])

    first, second, *rest = map(int, text.split("."))
    return tlv(6, *map(digits, [40 * first + second, *rest]))


def bits(byte: int) -> bytes:
    return tlv(3, bytes([(byte & -byte).bit_length() - 1, byte]))


def day(offset: int) -> bytes:
    today = time.time() // 3600 * 3600
    return tlv(23, time.strftime("%y%m%d%H%M%SZ", time.gmtime(today + offset * 86400)).encode())


def name(text: str, tag: int = 12) -> bytes:
    pairs = [part.split("=") for part in text.split("/")]
    codec = {28: "utf-32-be", 30: "utf-16-be"}.get(tag, "utf-8")
    return seq(*(tlv(0x31, seq(oid(ATTRIBUTES[k]), tlv(tag, v.encode(codec)))) for k, v in pairs))


def general(text: str) -> bytes:
    kind, value = text.split(":", 1)
    if kind == "dir":
        return tlv(0xA4, name(value))
    if kind == "ip":
        return tlv(0x87, bytes(map(int, value.split("."))))
    return tlv({"email": 0x81, "dns": 0x82, "uri": 0x86}[kind], value.encode())


def extensions(values: dict[str, bytes]) -> bytes:
    """An OID that ends with `!` is critical."""
    return seq(*(seq(oid(k.strip("!")), TRUE * k.endswith("!"), tlv(4, v)) for k, v in values.items()))


@functools.cache
def private_key(label: str, kind: str) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    if kind == "ec":
        return ec.derive_private_key(int.from_bytes(label.encode(), "big"), ec.SECP256R1())
    return rsa.generate_private_key(65537, 1024 if kind == "rsa1024" else 2048)


@dataclass(eq=False)
class Certificate:
    subject: str
    serial: int
    key: str
    extensions: dict[str, bytes]
    issuer: "Certificate | None" = None
    key_kind: str = "ec"
    string_tag: int = 12
    days: tuple[int, int] = (-9, 30)
    version: int = 3
    digest: str = "SHA256"
    has_key_ids: bool = True
    is_forged: bool = False

    def name(self) -> bytes:
        return name(self.subject, self.string_tag)

    def key_id(self) -> bytes:
        return hashlib.sha256(self.key.encode()).digest()[:20]

    def sign(self, label: str, before: bytes, after: bytes, digest: str, is_forged: bool) -> str:
        """The signature algorithm goes between the fields `before` and `after`."""
        function, is_weak = getattr(hashes, digest)(), digest == "SHA1"
        if self.key_kind == "ec":
            algorithm = seq(oid("1.2.840.10045.4." + ("1" if is_weak else "3.2")))
            how = [ec.ECDSA(function)]
        elif self.key_kind == "pss":
            sha256 = seq(oid("2.16.840.1.101.3.4.2.1"), NULL)
            mask = seq(oid("1.2.840.113549.1.1.8"), sha256)
            parameters = [] if is_weak else [tlv(0xA0, sha256), tlv(0xA1, mask)]
            algorithm = seq(oid("1.2.840.113549.1.1.10"), seq(*parameters))
            how = [padding.PSS(padding.MGF1(function), 20), function]
        else:
            algorithm = seq(oid("1.2.840.113549.1.1." + ("5" if is_weak else "11")), NULL)
            how = [padding.PKCS1v15(), function]
        body = seq(before, algorithm, self.name(), after)
        signature = private_key(self.key, self.key_kind).sign(body + b"x" * is_forged, *how)
        text = base64.encodebytes(seq(body, algorithm, tlv(3, b"\0", signature))).decode()
        return f"-----BEGIN {label}-----\n{text}-----END {label}-----\n"

    @functools.cached_property
    def pem(self) -> str:
        issuer, values = self.issuer or self, self.extensions
        if self.has_key_ids:
            ids = {"2.5.29.14": tlv(4, self.key_id()), "2.5.29.35": seq(tlv(0x80, issuer.key_id()))}
            values = ids | values
        key = private_key(self.key, self.key_kind).public_key()
        key = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
        before, after = integer(self.serial), seq(*map(day, self.days)) + self.name() + key
        if self.version == 3:
            before = tlv(0xA0, integer(2)) + before
            after += tlv(0xA3, extensions(values)) if values else b""
        return issuer.sign("CERTIFICATE", before, after, self.digest, self.is_forged)


@dataclass
class Crl:
    issuer: Certificate
    revoked: list[Certificate] = field(default_factory=list)
    number: int = 5
    days: tuple[int, int] = (-3, 7)
    extensions: dict[str, bytes] = field(default_factory=dict)
    entry_extensions: dict[str, bytes] = field(default_factory=dict)
    is_forged: bool = False

    @property
    def pem(self) -> str:
        details = extensions(self.entry_extensions) if self.entry_extensions else b""
        serials = [9999, *(it.serial for it in self.revoked)]
        entries = seq(*(seq(integer(it), day(-8), details) for it in serials))
        values = {"2.5.29.20": integer(self.number)} | self.extensions
        if self.issuer.has_key_ids:
            values["2.5.29.35"] = seq(tlv(0x80, self.issuer.key_id()))
        after = b"".join(map(day, self.days)) + entries + tlv(0xA0, extensions(values))
        return self.issuer.sign("X509 CRL", integer(1), after, "SHA256", self.is_forged)
