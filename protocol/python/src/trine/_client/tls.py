"""Loads a client's TLS certificates, and checks that the other end of a connection is a node of its cluster.

    files --> Tls.latest --> context --> handshake: did one of our CAs sign it, and is it valid now?
                                             |
                                             v
                                         judge: is it a node of this cluster?

A node proves that it is `NODE.CLUSTER.trine.internal`. No address counts, so proxies, NAT and moved nodes cannot break a connection.
"""

from __future__ import annotations

import logging
import os
import re
import ssl
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from ..errors import Unauthenticated
from .saved import pem

log = logging.getLogger("trine.tls")

# `internal` belongs to nobody, so no public CA signs for it.
DOMAIN = "trine.internal"
# Far more than any chain has, so that a wrong path is noticed.
FILE_BYTES_MAX = 1024 * 1024

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
# The end of the first line of every kind of key.
_KEY = b"PRIVATE KEY-----"
# Object identifiers of extensions, in DER.
_ALTERNATIVE_NAMES = b"\x55\x1d\x11"
_BASIC_CONSTRAINTS = b"\x55\x1d\x13"
# The tags of DER values in a certificate.
_BOOLEAN = 0x01
_OCTETS = 0x04
_DNS_NAME = 0x82
_VERSION = 0xA0
_EXTENSIONS = 0xA3
# Positions among a certificate's fields, not counting the optional version.
_ISSUER = 2
_SUBJECT = 4

# OpenSSL's `X509_V_ERR_*` codes for which `Tls.explain` has advice.
_NOT_YET_VALID = 9
_EXPIRED = 10
_WRONG_PURPOSE = 26
_UNTRUSTED = (2, 18, 19, 20, 21)


class Identity(NamedTuple):
    """Whom a certificate names."""

    name: str
    cluster: str
    is_client: bool

    def __str__(self) -> str:
        return f"{'client ' if self.is_client else ''}{self.name} of cluster {self.cluster}"

    @classmethod
    def of(cls, names: Iterable[str]) -> Identity | None:
        """The owner of a certificate with these DNS names; None if they name nobody, or more than one."""
        found = {identity for name in names if (identity := cls._parse(name.lower()))}
        return found.pop() if len(found) == 1 else None

    @classmethod
    def _parse(cls, dns_name: str) -> Identity | None:
        """Reads `NODE.CLUSTER.trine.internal` or `NAME.client.CLUSTER.trine.internal`. Only a client's name may have dots."""
        if not dns_name.endswith(f".{DOMAIN}"):
            return None
        owner, _, cluster = dns_name.removesuffix(f".{DOMAIN}").rpartition(".")
        if not re.fullmatch(r"[a-z0-9_.-]+", owner):
            return None
        if owner.endswith(".client"):
            return cls(owner.removesuffix(".client"), cluster, is_client=True)
        return None if "." in owner else cls(owner, cluster, is_client=False)


class Loaded(NamedTuple):
    """The result of loading the files."""

    contents: tuple[bytes, ...]
    """The bytes of each file, by which a change is noticed."""
    context: ssl.SSLContext
    own: Identity | None
    """Whom the client's own certificate names."""


class Tls:
    """The certificates of a client: a file of `trine cert client`, a directory with `tls.crt`, `tls.key` and `ca.crt`, or the CA's
    certificate alone, which checks the nodes and proves nothing.
    """

    def __init__(self, path: str | Path) -> None:
        """Raises `ValueError` if the files cannot be used."""
        self.path = Path(path)
        self._loaded = _load(self.path)

    def latest(self) -> Loaded:
        """The certificates for the next connection. Files that have changed are loaded again.

        A renewal may have replaced the certificate and not yet its key when this reads them. The old ones then stay until the next call.
        """
        try:
            if _contents(_files(self.path)) != self._loaded.contents:
                self._loaded = _load(self.path)
        except ValueError as error:
            log.warning("the new certificates do not fit, so the old ones stay: %s", error)
        return self._loaded

    def explain(self, error: ssl.SSLCertVerificationError) -> str:
        """Why the certificate of a node was refused, and what would be right."""
        if error.verify_code == _EXPIRED:
            return "the node's certificate has ended, or that of a CA in its chain: `trine cert show` says which"
        if error.verify_code == _NOT_YET_VALID:
            return "the node's certificate is not valid yet: is a clock wrong?"
        if error.verify_code == _WRONG_PURPOSE:
            return "the node's certificate is not made for accepting connections (server authentication)"
        if error.verify_code in _UNTRUSTED:
            return f"the node's certificate is not signed by a CA in {self.path}: take the files of the cluster that is meant"
        return f"the node's certificate is not valid: {error.verify_message}"


def judge(shown: Any, own: Identity | None) -> None:
    """Decides whether a node of this cluster has this certificate, in the form of `getpeercert`. Raises `Unauthenticated`."""
    node = Identity.of(name for kind, name in shown.get("subjectAltName", ()) if kind == "DNS")
    if node is None:
        raise Unauthenticated(f"the certificate names no node: NODE.CLUSTER.{DOMAIN} is expected among its names")
    if node.is_client:
        raise Unauthenticated(f"the certificate is that of {node}, which is no node")
    if own and own.cluster != node.cluster:
        raise Unauthenticated(f"the certificate is that of {node}, and the one of this client is for cluster {own.cluster}")


def _files(path: Path) -> tuple[Path, ...]:
    """One file with everything, or those with the CA, the certificate and its key."""
    if not path.is_dir():
        return (path,)
    if (path / "ca.crt").exists():
        own = path / "tls.crt", path / "tls.key"
        return (path / "ca.crt", *own) if any(map(os.path.lexists, own)) else (path / "ca.crt",)
    found = sorted(path.glob("*.pem"))
    if not found:
        raise ValueError(f"{path}: there is neither ca.crt nor a .pem file")
    if len(found) > 1:
        raise ValueError(f"{path}: there are several .pem files: name one of them")
    return (found[0],)


def _contents(files: tuple[Path, ...]) -> tuple[bytes, ...]:
    found = []
    for file in files:
        try:
            with file.open("rb") as opened:
                found.append(opened.read(FILE_BYTES_MAX + 1))
        except OSError as error:
            raise ValueError(f"{file}: {error.strerror}") from error
        if len(found[-1]) > FILE_BYTES_MAX:
            raise ValueError(f"{file}: the file is too large for certificates")
    return tuple(found)


def _load(path: Path) -> Loaded:
    files = _files(path)
    contents = _contents(files)
    try:
        return _load_contents(files, contents)
    except (ssl.SSLError, ValueError, IndexError) as error:
        # A plain `ValueError` is a sentence for the user. The other errors come from parsers.
        why = str(error) if type(error) is ValueError else f"a certificate cannot be read: {error}"
        raise ValueError(f"{path}: {why}") from error


def _load_contents(files: tuple[Path, ...], contents: tuple[bytes, ...]) -> Loaded:
    """Sorts the certificates into those that the client trusts and those that it presents, and makes a context of them."""
    certificates_by_file = [_certificates_in(content) for content in contents]
    if files[0].name == "ca.crt":
        trusted = certificates_by_file[0]
        own_files = files[1:]
        own_contents = contents[1:]
        has_key = bool(own_files)
        presented = certificates_by_file[1] if own_files else []
    else:
        # One file has everything, and the CA is the certificate that has signed itself.
        presented = certificates_by_file[0]
        own_files, own_contents = files, contents
        has_key = _KEY in pem(contents[0])
        trusted = [certificate for certificate in presented if certificate.is_root]

    context = _context_trusting(trusted)
    own = next((certificate for certificate in presented if not certificate.is_ca), None)
    if own:
        _present(context, own_files, own_contents)
        return Loaded(contents, context, Identity.of(own.names))
    # A client that has lost its certificate must not go on as an anonymous one without notice.
    if has_key and not _is_key_of_ca(presented, own_files, own_contents):
        raise ValueError("there is a key, but no certificate of a node or client for it")
    return Loaded(contents, context, None)


def _certificates_in(content: bytes) -> list[_Certificate]:
    blocks = _PEM.findall(pem(content))
    return [_Certificate.read(ssl.PEM_cert_to_DER_cert(block.decode("ascii"))) for block in blocks]


def _context_trusting(authorities: list[_Certificate]) -> ssl.SSLContext:
    if not authorities:
        raise ValueError("there is no CA certificate")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # `judge` checks the names of node and cluster.
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # An intermediate CA is trusted without the root that has signed it.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata="".join(ssl.DER_cert_to_PEM_cert(authority.der) for authority in authorities))
    return context


def _present(context: ssl.SSLContext, files: tuple[Path, ...], contents: tuple[bytes, ...]) -> None:
    """Makes the client's own certificate that of its connections. Its key is in the last file."""
    try:
        # OpenSSL reads a key only from a file. It copes with the line ends of Windows, but a file in which `pem` has to repair more needs a
        # temporary copy. The empty password keeps OpenSSL from prompting for one.
        is_plain_pem = all(pem(content).strip() == content.replace(b"\r\n", b"\n").strip() for content in contents)
        if is_plain_pem:
            context.load_cert_chain(files[0], files[-1], password=lambda: b"")
        else:
            with tempfile.NamedTemporaryFile(buffering=0) as copy:
                copy.write(b"".join(map(pem, contents)))
                context.load_cert_chain(copy.name, password=lambda: b"")
    except (ssl.SSLError, OSError) as error:
        why = "a key without a passphrase is needed, and the first certificate must be that of the key"
        raise ValueError(f"certificate and key cannot be used: {why} ({error})") from error


def _is_key_of_ca(certificates: list[_Certificate], files: tuple[Path, ...], contents: tuple[bytes, ...]) -> bool:
    """Whether the first certificate is a root CA, and the key in the files belongs to it."""
    if not certificates or not certificates[0].is_root:
        return False
    try:
        _present(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), files, contents)
    except ValueError:
        return False
    return True


class _Certificate(NamedTuple):
    """The facts that `ssl` does not tell about a certificate of one's own."""

    names: list[str]
    is_ca: bool
    is_root: bool
    der: bytes

    @classmethod
    def read(cls, der: bytes) -> _Certificate:
        """Takes the fields out of RFC 5280, section 4.1: version, serial, algorithm, issuer, validity, subject, key and extensions."""
        signed_part = _items(der)[0]
        fields = [field for field in _values(signed_part.content) if field.tag != _VERSION]
        extensions = _extensions(fields)
        names = [name.content.decode("ascii") for name in extensions.get(_ALTERNATIVE_NAMES, []) if name.tag == _DNS_NAME]
        # The constraints begin with the flag of a CA, which may be left out if it is false.
        constraints = extensions.get(_BASIC_CONSTRAINTS, [])
        is_ca = bool(constraints) and constraints[0].tag == _BOOLEAN and constraints[0].content != b"\0"
        is_root = is_ca and fields[_ISSUER] == fields[_SUBJECT]
        return cls(names, is_ca, is_root, der)


class _Value(NamedTuple):
    """A value in DER, the binary form of certificates. It is written as a tag, a length and the content."""

    tag: int
    content: bytes


def _extensions(fields: list[_Value]) -> dict[bytes, list[_Value]]:
    """The items of the two extensions that matter here, by their object identifier."""
    found = {}
    for field in fields:
        if field.tag != _EXTENSIONS:
            continue
        for extension in _items(field.content):
            parts = _values(extension.content)
            identifier, payload = parts[0].content, parts[-1]  # The flag "critical" may be between them.
            # Other extensions need not be sequences: a key identifier is random bytes.
            if identifier in (_ALTERNATIVE_NAMES, _BASIC_CONSTRAINTS) and payload.tag == _OCTETS:
                found[identifier] = _items(payload.content)
    return found


def _items(sequence: bytes) -> list[_Value]:
    """The values inside an encoded sequence."""
    return _values(_values(sequence)[0].content)


def _values(der: bytes) -> list[_Value]:
    """Splits bytes into the values that follow each other there."""
    found = []
    offset = 0
    while offset < len(der):
        tag, length = der[offset], der[offset + 1]
        offset += 2
        if length & 0x80:  # The other seven bits then say how many bytes the real length has.
            length_bytes = length & 0x7F
            length = int.from_bytes(der[offset : offset + length_bytes], "big")
            offset += length_bytes
        found.append(_Value(tag, der[offset : offset + length]))
        offset += length
    return found
