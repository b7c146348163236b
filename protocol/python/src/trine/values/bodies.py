"""Values as bytes where no annotation describes them: messages, cache values and bookmarks. `trine.values` has arguments and results."""

from __future__ import annotations

from .untagged import dump


def to_bytes(value: object) -> bytes:
    """Bytes and texts as they are, everything else as JSON."""
    if type(value) is bytes:
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    return value.encode() if isinstance(value, str) else dump(value)
