"""Values of the cache backend whose pickle is above the cluster's size limit.

Such a value is compressed, into a pickle that any version of the backend can load. If that is still too large, it is stored in
`trine._cache.parts`, and its key has the reference. To a backend that knows no parts, that is a miss, which it can overwrite or delete.

A write does not learn what it replaces, and reading first would slow down every small value. So a process remembers which keys have parts,
from its own reads and writes and from a listing every few seconds. It deletes the old parts when it writes such a key. A sweep finds the
rest, which meanwhile expire and are evicted like any value.
"""

from __future__ import annotations

import hashlib
import pickle
import time
import zlib
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from .. import wire
from .._cache.fill import LOG
from .._cache.parts import WRITE_S_MAX, IndexedParts, compress, keys_of
from .._client.client import Caller
from .._client.probes import probing
from ..cache import Cache, repeated
from ..errors import Forbidden, TooLarge, TrineError

# How often a process that writes lists the large values, and how often it sweeps them.
LIST_S, SWEEP_S = 5.0, 30.0
# The pause after a denied listing, because a node notes each one in its audit log.
FORBIDDEN_S = 3600.0
# The most labels (see `_label`) in `_seen`. Only a listing empties that set, and a process that only reads makes none.
LABELS_MAX = 100_000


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


def _label(name: str) -> str:
    """Stands for a key in the names of its parts. The key itself may be too long, or a session's secret that no error should quote."""
    return hashlib.sha256(name.encode()).hexdigest()[:16]


class LargeValues:
    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller = caller
        self._cache = Cache(caller)
        self.prefix = f"{prefix}#parts:"
        self.parts = self._parts_with("")
        self._listed: set[str] = set()
        self._seen: set[str] = set()
        """The labels that this process has met since it began the last listing."""
        self._next_listing = self._next_sweep = 0.0

    async def put(self, put: wire.Put, send: Callable[[wire.Put], Awaitable[None]]) -> None:
        reference, parts = b"", self._parts_with(put.content_type)
        try:
            # The parts live for `WRITE_S_MAX` at first, and get the value's own time to live only when all are stored.
            reference = await parts.begin(_label(put.key), put.key, put.value, WRITE_S_MAX * 1000)
            await self.parts.expire(keys_of(reference), put.ttl_ms)
            await send(put._replace(value=reference))
        except TrineError as error:
            await self.parts.undo(reference, error)
            if isinstance(error, (TooLarge, Forbidden)):
                raise NotStored(error.message) from error
            raise
        await parts.finish(reference, put.key, put.ttl_ms)
        self._note(put.key)

    async def whole(self, name: str, stored: bytes | None) -> bytes | None:
        """Reads the parts of a reference. None if one is missing."""
        self._note(name)
        while stored and (value := await self.parts.whole(stored)) is None:
            # A writer may have replaced the value and deleted its parts since the key was read. It is a miss only if the reference stays.
            stored, incomplete = await self._cache.get(name), stored
            if stored == incomplete:
                return None
        return value if stored else None

    async def touch(self, name: str, reference: bytes, got: wire.Got, ttl_ms: int) -> bool:
        """Returns False if a part is missing. Raises `ConditionFailed` if the key has changed."""
        await self.parts.expire(keys_of(reference), ttl_ms)
        await self._parts_with(got.content_type).finish(reference, name, ttl_ms)
        is_complete = await self.parts.exist(reference)
        await repeated(partial(self._caller.call, wire.SetTtl(name, ttl_ms, got.version)), self._caller.deadline_s)
        return is_complete

    async def tidy(self, written: Iterable[str]) -> None:
        """Deletes the parts of the values that these keys had before. The write has succeeded, so this raises no error."""
        try:
            if time.monotonic() >= self._next_listing:
                with probing():
                    await self._list()
            if self._listed or self._seen:
                for label in [label for label in map(_label, written) if label in self._listed or label in self._seen]:
                    await self.parts.sweep(await self.parts.entries(label))
        except TrineError as error:
            if isinstance(error, Forbidden):
                self._next_listing = time.monotonic() + FORBIDDEN_S
            LOG.debug("the parts of replaced values stay for now: %s", error)

    def _parts_with(self, content_type: str) -> IndexedParts:
        """Parts get the content type of their value, so that a full cache evicts them no earlier than it."""
        return IndexedParts(self._caller, self.prefix, self._is_in_use, evictable=True, content_type=content_type)

    def _note(self, name: str) -> None:
        if len(self._seen) < LABELS_MAX:
            self._seen.add(_label(name))

    async def _list(self) -> None:
        self._next_listing = time.monotonic() + LIST_S
        self._listed, self._seen = self._listed | self._seen, set()
        entries = await self.parts.entries()
        self._listed = set(map(self.parts.label_of, entries))
        if entries and time.monotonic() >= self._next_sweep:
            self._next_sweep = time.monotonic() + SWEEP_S
            self._caller.spawn(self._sweep(entries))

    async def _sweep(self, entries: list[str]) -> None:
        with suppress(TrineError):
            await self.parts.sweep(entries)

    async def _is_in_use(self, name: str, reference: bytes) -> bool:
        return await self._cache.get(name) == reference
