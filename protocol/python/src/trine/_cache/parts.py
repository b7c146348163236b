"""Values above the cluster's size limit: Celery's results and messages, and the values of Django's cache.

A value is cut into parts, each of which is a key of the cache. A *reference*, which lists those keys, takes the value's place. The parts are
written first, have a random name and never change, so a reader gets the whole value or none, and never a mix of two.

A reference can go away unnoticed: its queue is purged, its key is overwritten, or its writer dies before storing it. `IndexedParts` finds
the parts that are left then.
"""

from __future__ import annotations

import json
import random
import secrets
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from .. import wire
from .._client.client import Caller
from ..cache import Cache, repeated
from ..errors import ConditionFailed, NotDone, Refused, TooLarge, TrineError, Unreachable
from ..jobs.sending import together
from ..placement import Ring
from .batches import write_all

# No serializer's output begins like this.
IN_PARTS = b"\0trine-parts\0"
# The limit of a message or a cached value. Its writer and each reader have several copies of it in memory.
BYTES_MAX = 64 * 1024 * 1024
# A writer that has not stored its reference after this time counts as dead.
WRITE_S_MAX = 600
# A sweep ends when it has found so many values in use. It takes them in random order, so later sweeps reach the others.
IN_USE_MAX = 32
# How much is compressed between two looks at the size of the output.
STEP_BYTES = 256 * 1024


def check_size(value: bytes, what: str) -> None:
    if len(value) > BYTES_MAX:
        raise TooLarge(f"{what} has {len(value)} bytes, {BYTES_MAX} are allowed: store the data elsewhere, and send its address")


def compress(value: bytes, what: str) -> bytes:
    """Raises `TooLarge` above `BYTES_MAX`, unless the value shrinks so far that it needs no parts. It is too slow for an event loop."""
    compressor = zlib.compressobj()
    output = bytearray()
    read = 0
    while len(output) <= wire.VALUE_BYTES_MAX:
        if read >= len(value):
            return bytes(output + compressor.flush())
        output += compressor.compress(value[read : read + STEP_BYTES])
        read += STEP_BYTES
    check_size(value, what)
    # It needs parts anyway, so time now counts for more than size.
    compresses_well = len(output) < read * 2 / 3
    return zlib.compress(value, zlib.Z_BEST_SPEED if compresses_well else zlib.Z_NO_COMPRESSION)


def new_reference(base: str, value: bytes) -> bytes:
    """Names the parts of a value. Their keys begin with `base` and a space."""
    name = secrets.token_hex(8)
    keys = [f"{base} part {name} {number}" for number, _ in enumerate(range(0, len(value), wire.VALUE_BYTES_MAX))]
    return IN_PARTS + json.dumps(keys).encode()


def keys_of(stored: bytes | None) -> list[str]:
    """The keys of the parts that a reference lists; empty for any other value."""
    return list(json.loads(stored.removeprefix(IN_PARTS))) if stored and stored.startswith(IN_PARTS) else []


class Parts:
    """Everything here is safe to repeat. A `ttl_ms` of 0 means no expiry."""

    def __init__(self, caller: Caller, *, evictable: bool = False, content_type: str = "") -> None:
        self._caller = caller
        self._cache = Cache(caller)
        self._evictable = evictable
        self._content_type = content_type

    async def write(self, reference: bytes, value: bytes, ttl_ms: int) -> None:
        """Writes one part at a time, so that other clients' requests get their turns."""
        try:
            for key, start in zip(keys_of(reference), range(0, len(value), wire.VALUE_BYTES_MAX)):
                await self._put(key, value[start : start + wire.VALUE_BYTES_MAX], ttl_ms)
        except TrineError as error:
            await self.undo(reference, error)
            raise

    async def undo(self, reference: bytes, error: TrineError) -> None:
        """Deletes the parts if the error shows that the reference is not stored."""
        if isinstance(error, (Refused, NotDone)) and not isinstance(error, Unreachable):
            with suppress(TrineError):
                await self.delete(reference)

    async def whole(self, stored: bytes | None) -> bytes | None:
        """The value for a reference, or None if a part is missing. Anything else stands for itself."""
        parts = []
        for key in keys_of(stored):
            if (part := await self._cache.get(key)) is None:
                return None
            parts.append(part)
        return b"".join(parts) if parts else stored

    async def exist(self, reference: bytes) -> bool:
        return None not in await together([partial(self._cache.ttl, key) for key in keys_of(reference)])

    async def expire(self, keys: Sequence[str], ttl_ms: int) -> None:
        async def expire_key(key: str) -> None:
            with suppress(ConditionFailed):
                await repeated(partial(self._caller.call, wire.SetTtl(key, ttl_ms)), self._caller.deadline_s)

        await together([partial(expire_key, key) for key in keys])

    async def delete(self, stored: bytes | None) -> None:
        await self._cache.delete_many(keys_of(stored))

    async def _put(self, key: str, value: bytes, ttl_ms: int, only_if: wire.OnlyIf = "Anything") -> None:
        put = wire.Put(key, value, only_if, min(ttl_ms, wire.TTL_MS_MAX), through=True, content_type=self._content_type)
        await repeated(partial(write_all, self._caller, [put], evictable=self._evictable), self._caller.deadline_s)


class IndexedParts(Parts):
    """Each value also has an *entry*: a small key that names its *owner*, the place where the reference should be.

    The entry is written before the parts and deleted after them. All entries are in one group, so one request lists them. An entry always
    has a time to live: that tells its age by the cluster's clock, and a cluster with Redis as main memory lists no other keys.
    """

    def __init__(
        self, caller: Caller, prefix: str, is_in_use: Callable[[Any, bytes], Awaitable[bool]], *, evictable: bool = False, content_type: str = ""
    ) -> None:
        """is_in_use: Tells whether an owner still has a reference."""
        super().__init__(caller, evictable=evictable, content_type=content_type)
        self.prefix = prefix
        self._index = f"{prefix}{{index}}"
        self._is_in_use = is_in_use

    async def begin(self, label: str, owner: Any, value: bytes, ttl_ms: int) -> bytes:
        """Stores the parts, under keys that have the label. The caller then stores the reference, and calls `finish` or `undo`."""
        reference = new_reference(self.prefix + label, value)
        await self._put(self.entry_of(reference), _entry(reference, owner, is_finished=False), wire.TTL_MS_MAX)
        await self.write(reference, value, ttl_ms)
        return reference

    async def finish(self, reference: bytes, owner: Any, ttl_ms: int = 0) -> None:
        """Lets a sweep delete the parts as soon as the owner has lost the reference. If this fails, the sweep waits for `WRITE_S_MAX`."""
        with suppress(TrineError):
            await self._put(self.entry_of(reference), _entry(reference, owner, is_finished=True), ttl_ms or wire.TTL_MS_MAX, "Present")

    async def delete(self, stored: bytes | None) -> None:
        if stored:
            await super().delete(stored)
            await self._cache.delete_many([self.entry_of(stored)])

    def entry_of(self, reference: bytes) -> str:
        """The key of a value's entry: `PREFIX{index}LABEL part NAME`, for the parts `PREFIXLABEL part NAME 0` and so on."""
        return self._index + keys_of(reference)[0].removeprefix(self.prefix).removesuffix(" 0")

    def label_of(self, entry: str) -> str:
        return entry.removeprefix(self._index).rpartition(" part ")[0]

    async def entries(self, label: str = "") -> list[str]:
        group = Ring(await self._caller.groups()).group("key", self._index)
        entries: list[str] = []
        more = True
        while more:
            page, more = await self._caller.call(wire.ListKeys(group, self._index + label, entries[-1] if entries else ""))
            entries += page
        return entries

    async def sweep(self, entries: Sequence[str]) -> None:
        """Deletes the values that nothing refers to."""
        in_use = 0
        for entry in random.SystemRandom().sample(entries, len(entries)):
            if not (stored := await self._cache.get(entry)):
                continue
            fields = json.loads(stored)
            reference = fields["reference"].encode()
            # A writer stores the parts first and the reference last. A sweep in between would find no reference, and delete the parts of a
            # value that is about to appear. So it waits until the writer has finished or counts as dead.
            has_writer_ended = fields["finished"] or await self._is_overdue(entry)
            if has_writer_ended and not await self._is_in_use(fields["owner"], reference):
                await self.delete(reference)
                continue
            in_use += 1
            if in_use == IN_USE_MAX:
                return

    async def _is_overdue(self, entry: str) -> bool:
        """Whether an unfinished entry is older than `WRITE_S_MAX`. It began with the longest time to live, so the rest tells its age."""
        left_s = await self._cache.ttl(entry)
        return left_s is not None and wire.TTL_MS_MAX / 1000 - left_s >= WRITE_S_MAX


def _entry(reference: bytes, owner: Any, *, is_finished: bool) -> bytes:
    return json.dumps({"owner": owner, "finished": is_finished, "reference": reference.decode()}).encode()
