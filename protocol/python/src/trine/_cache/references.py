"""The stored form of a value above the cluster's size limit.

The value is cut into *parts*, each of which is a key of the cache. A *reference*, which lists those keys, takes the value's place. The parts
are written first, have a random name and never change, so a reader gets the whole value or none, and never a mix of two.

The Rust client and the nodes' HTTP routes know `IN_PARTS` too, and refuse to return a reference.
"""

from __future__ import annotations

import json
import re
import secrets
from contextlib import suppress

from .. import wire

# No serializer's output begins like this.
IN_PARTS = b"\0trine-parts\0"
# Follows a prefix in the keys that list the large values with that prefix. See `trine._cache.parts.IndexedParts`.
INDEX = "#parts:{index}"
_PART = re.compile(r" part [0-9a-f]{16} [0-9]+\Z")


def needs_parts(value: bytes) -> bool:
    """Also true for a small value that a reader could take for a reference."""
    return len(value) > wire.VALUE_BYTES_MAX or value.startswith(IN_PARTS)


def new_reference(base: str, value: bytes) -> bytes:
    """Names the parts of a value. Their keys begin with `base` and a space."""
    name = secrets.token_hex(8)
    keys = [f"{base} part {name} {number}" for number, _ in enumerate(range(0, len(value), wire.VALUE_BYTES_MAX))]
    return IN_PARTS + json.dumps(keys).encode()


def keys_of(stored: bytes | None) -> list[str]:
    """The keys of the parts that a reference lists; empty for any other value.

    Another program may have stored a value that only begins like a reference. It must not make this client read or delete ordinary keys.
    """
    if stored and stored.startswith(IN_PARTS):
        with suppress(ValueError, TypeError, RecursionError):
            keys = json.loads(stored.removeprefix(IN_PARTS))
            if isinstance(keys, list) and all(map(_PART.search, keys)):
                return keys
    return []


def is_internal(key: str) -> bool:
    """Whether a key is a part or an entry of an index, which listings leave out."""
    return " part " in key and (INDEX in key or bool(_PART.search(key)))
