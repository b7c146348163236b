"""Values of the cache backend whose pickle is above the cluster's size limit.

Such a value is compressed, into a pickle that any version of the backend can load. If that is still too large, the client stores it in parts.
"""

from __future__ import annotations

import pickle
import zlib
from collections.abc import Callable
from dataclasses import dataclass

from .. import wire
from .._cache.fill import LOG
from .._cache.parts import compress
from ..errors import TooLarge


class NotStored(TooLarge):
    """A value that is too large is no error for the caller, as with Memcached: Django's sessions would fail on each read."""

    def warn(self) -> None:
        LOG.warning("a value is not stored: %s", self.message)


@dataclass
class _Call:
    """Unpickles as the result of the call."""

    function: Callable[..., object]
    argument: object

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object]]:
        return self.function, (self.argument,)


def is_large(stored: bytes) -> bool:
    return len(stored) > wire.VALUE_BYTES_MAX


def shrink(pickled: bytes) -> bytes:
    """Compresses a large pickle into one that decompresses and loads itself."""
    if not is_large(pickled):
        return pickled
    try:
        compressed = compress(pickled, "its pickle")
    except TooLarge as error:
        raise NotStored(error.message) from None
    return pickle.dumps(_Call(pickle.loads, _Call(zlib.decompress, compressed)), pickle.HIGHEST_PROTOCOL)
