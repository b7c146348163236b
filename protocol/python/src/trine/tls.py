"""TLS: the files with the certificates, and whom a certificate names.

    files --> Tls.latest --> context --> handshake: did one of our CAs sign it, and is it valid now?
                                             |
                                             v
                                         Identity.judge: is it a node of this cluster?

A node proves that it is `NODE.CLUSTER.trine.internal`. No address counts, so proxies, NAT and moved nodes cannot break a connection.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import ssl
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from .errors import Unauthenticated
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
_ALTERNATIVE_NAMES, _BASIC_CONSTRAINTS = b"\x55\x1d\x11", b"\x55\x1d\x13"
_BOOLEAN, _OCTETS, _DNS_NAME, _VERSION, _EXTENSIONS = 0x01, 0x04, 0x82, 0xA0, 0xA3

# The meaning of OpenSSL's codes for whoever runs the nodes.
_ENDED, _BEGINS_LATER, _PURPOSE = 10, 9, 26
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
        found = set()
        for name in names:
            owner, _, cluster = name.lower().removesuffix(f".{DOMAIN}").rpartition(".")
            client = owner.removesuffix(".client")
            if name.lower().endswith(f".{DOMAIN}") and re.fullmatch(r"[a-z0-9_.-]+", owner) and (client != owner or "." not in owner):
                found.add(cls(client, cluster, client != owner))
        return found.pop() if len(found) == 1 else None


class Loaded(NamedTuple):
    """The result of loading the files."""

    files: tuple[bytes, ...]
    context: ssl.SSLContext
    own: Identity | None


class Tls:
    """The certificates of a client: a file of `trine cert client`, a directory with `tls.crt`, `tls.key` and `ca.crt`, or the CA's
    certificate alone, which checks the nodes and proves nothing.
    """

    def __init__(self, path: str | Path) -> None:
        """Raises `ValueError` if the files cannot be used."""
        self.path = Path(path)
        self._loaded = _load(self.path)

    def latest(self) -> Loaded:
        """The certificates for the next connection. If the files have changed and do not fit together, those before them stay."""
        try:
            if _contents(_files(self.path)) != self._loaded.files:
                self._loaded = _load(self.path)
        except ValueError as error:
            log.warning("the new certificates do not fit, so the old ones stay: %s", error)
        return self._loaded

    def explain(self, error: ssl.SSLCertVerificationError) -> str:
        """Why the certificate of a node was refused, and what would be right."""
        if error.verify_code == _ENDED:
            return "the node's certificate has ended, or that of a CA in its chain: `trine cert show` says which"
        if error.verify_code == _BEGINS_LATER:
            return "the node's certificate is not valid yet: is a clock wrong?"
        if error.verify_code == _PURPOSE:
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
    if len(found) != 1:
        raise ValueError(f"{path}: there {'are several .pem files: name one of them' if found else 'is neither ca.crt nor a .pem file'}")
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
        texts = [pem(content) for content in contents]
        first, *others = [[(_Certificate.read(ssl.PEM_cert_to_DER_cert(one.decode("ascii"))), one) for one in _PEM.findall(text)] for text in texts]
        # In a file for everything, the CA is the one that has signed itself.
        apart = files[0].name == "ca.crt"
        ca_certificates = [one for certificate, one in first if apart or certificate.is_root]
        shown = others[0] if others else [] if apart else first
        chain = [certificate for certificate, _ in shown if not certificate.is_ca]
        if not ca_certificates:
            raise ValueError("there is no CA certificate")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False  # `judge` checks the names of node and cluster
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # A CA is trusted for itself, also if another one has signed it.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(cadata=b"\n".join(ca_certificates).decode("ascii"))
        if chain:
            _show(context, files[-2:], contents[-2:])
        elif others or (not apart and _KEY in texts[0]):
            _check_no_identity([certificate for certificate, _ in shown], files[-2:], contents[-2:])
    except (ssl.SSLError, ValueError, IndexError) as error:
        raise ValueError(f"{path}: {error if type(error) is ValueError else f'a certificate cannot be read: {error}'}") from error
    return Loaded(contents, context, Identity.of(chain[0].names) if chain else None)


def _show(context: ssl.SSLContext, files: tuple[Path, ...], contents: tuple[bytes, ...]) -> None:
    """Makes the client's own certificate that of its connections. Its key is in the last file."""
    try:
        # OpenSSL reads a key only from a file. It copes with the line ends of Windows, so most files need no private copy.
        if all(pem(content).strip() == content.replace(b"\r\n", b"\n").strip() for content in contents):
            context.load_cert_chain(files[0], files[-1], password=lambda: b"")
        else:
            with tempfile.NamedTemporaryFile(buffering=0) as copy:
                copy.write(b"".join(map(pem, contents)))
                context.load_cert_chain(copy.name, password=lambda: b"")
    except (ssl.SSLError, OSError) as error:
        why = "a key without a passphrase is needed, and the first certificate must be that of the key"
        raise ValueError(f"certificate and key cannot be used: {why} ({error})") from error


def _check_no_identity(shown: list[_Certificate], files: tuple[Path, ...], contents: tuple[bytes, ...]) -> None:
    """Files with a part of an identity are an error, or their client would be taken for anyone. A CA's own key is no such part."""
    if shown and shown[0].is_root:
        with contextlib.suppress(ValueError):
            return _show(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), files, contents)
    raise ValueError("there is a key, but no certificate of a node or client for it")


class _Certificate(NamedTuple):
    """The facts that `ssl` does not tell about a certificate of one's own."""

    names: list[str]
    is_ca: bool
    is_root: bool

    @classmethod
    def read(cls, der: bytes) -> _Certificate:
        """Takes the fields out of RFC 5280, section 4.1: version, serial, algorithm, issuer, validity, subject, key and extensions."""
        body = _parts(_parts(_parts(der)[0][1])[0][1])
        fields = [content for tag, content in body if tag != _VERSION]
        names, is_ca = [], False
        for extension in (part for tag, content in body if tag == _EXTENSIONS for part in _parts(_parts(content)[0][1])):
            parts = _parts(extension[1])
            # Other extensions need not be lists: a key identifier is random bytes.
            is_list = parts[0][1] in (_ALTERNATIVE_NAMES, _BASIC_CONSTRAINTS) and parts[-1][0] == _OCTETS
            inside = _parts(_parts(parts[-1][1])[0][1]) if is_list else []
            if parts[0][1] == _ALTERNATIVE_NAMES:
                names = [content.decode("ascii") for tag, content in inside if tag == _DNS_NAME]
            if parts[0][1] == _BASIC_CONSTRAINTS:
                is_ca = bool(inside) and inside[0][0] == _BOOLEAN and inside[0][1] != b"\0"
        return cls(names, is_ca, is_ca and fields[2] == fields[4])


def _parts(der: bytes) -> list[tuple[int, bytes]]:
    """The values that stand one after the other: tag and content."""
    found, at = [], 0
    while at < len(der):
        tag, length, at = der[at], der[at + 1], at + 2
        if length & 0x80:
            length, at = int.from_bytes(der[at : at + (length & 0x7F)], "big"), at + (length & 0x7F)
        found.append((tag, der[at : at + length]))
        at += length
    return found
