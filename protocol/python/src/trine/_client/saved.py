"""Reads secrets and certificates as editors and shells save them, by the rules of the command line.

A secret is sent as it is given, and from a file without its last line break. Nodes compare only what is visible.
`protocol/tests/secrets.json` has the cases that both readers agree on.
"""

from __future__ import annotations

import codecs
import os
import re
from pathlib import Path

# Far more than any secret has, so that a wrong path is noticed.
SECRET_FILE_BYTES_MAX = 64 * 1024
# White space, a byte order mark, a space without width, and the end of a DOS file.
_INVISIBLE = "\t\v\f \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000\ufeff\x1a" + "".join(map(chr, range(0x2000, 0x200C)))


def decoded(content: bytes) -> bytes:
    """The contents of a text file in UTF-8, without a byte order mark. A file that is no text stays as it is."""
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return content.decode("utf-16" if is_utf_16 else "utf-8-sig").encode()
    except UnicodeError:
        return content


def visible(content: bytes) -> bytes:
    """The text without blank lines and without invisible characters around a line. Line feeds separate the lines."""
    lines = (line.strip(_INVISIBLE) for line in re.split("[\r\n]", content.decode(errors="replace")))
    return "\n".join(filter(None, lines)).encode()


def pem(content: bytes) -> bytes:
    """A PEM file as a strict parser needs it, which would skip a block whose first line has anything before the dashes."""
    # `cat` joins two lines if a file lacks its last line break.
    return visible(decoded(content).replace(b"-----BEGIN ", b"\n-----BEGIN ")) + b"\n"


def secret(credentials: str | bytes, file: str | Path) -> bytes:
    """The credentials, or those in the file. Without either, the environment has them."""
    if not credentials and not file:
        credentials = os.environ.get("TRINE_CREDENTIALS", "")
        file = os.environ.get("TRINE_CREDENTIALS_FILE", "")
    if credentials and file:
        raise ValueError("there are credentials and a file with credentials: give one of them")
    if file:
        return _in_file(Path(file))
    return credentials.encode(errors="surrogateescape") if isinstance(credentials, str) else credentials


def _in_file(path: Path) -> bytes:
    try:
        with path.open("rb") as opened:
            content = opened.read(SECRET_FILE_BYTES_MAX + 1)
    except OSError as error:
        why = error.strerror
    else:
        text = decoded(content)
        if len(content) <= SECRET_FILE_BYTES_MAX and visible(text):
            return text.removesuffix(b"\n").removesuffix(b"\r")
        why = "the file is too large for a secret" if len(content) > SECRET_FILE_BYTES_MAX else "the file is empty"
    # A user may have given the secret in place of its file. So the path is shown only if some part of it exists, and the error is raised
    # outside the handler, whose `OSError` has the path too.
    looks_like_path = any(part != part.parent and os.path.exists(part) for part in (path, *path.parents))
    if looks_like_path:
        raise ValueError(f"{path}: {why}")
    raise ValueError(f"the file with credentials: {why}. Its name is not shown, because it may be the secret itself")
