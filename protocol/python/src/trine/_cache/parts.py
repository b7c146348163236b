"""Writes and deletes the parts of large values of the cache and of Celery's large messages. `references` has their form.

A reference can go away unnoticed: its queue is purged, its key is overwritten, or its writer dies before storing it. `IndexedParts` finds
the parts that are left then.
"""

from __future__ import annotations

import json
import random
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.repeating import repeated
from .._leases.guards import unguarded
from ..errors import ConditionFailed, Lost, NotDone, Refused, TooLarge, TrineError, Unreachable
from ..jobs.sending import together
from ..placement import Ring
from .batches import write_all, write_each
from .reads import joined, read_each
from .references import keys_of, new_reference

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


class Entry(NamedTuple):
    """See `IndexedParts`."""

    key: str
    owner: Any
    reference: bytes
    is_finished: bool


class Parts:
    """Everything here is safe to repeat. A `ttl_ms` of 0 means no expiry."""

    def __init__(self, caller: Caller, *, evictable: bool = False, content_type: str = "") -> None:
        self._caller = caller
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
        if isinstance(error, (Refused, NotDone, Lost)) and not isinstance(error, Unreachable):
            with unguarded(), suppress(TrineError):
                await self.delete(reference)

    async def whole(self, stored: bytes | None) -> bytes | None:
        """The value for a reference, or None if a part is missing. Anything else stands for itself."""
        keys = keys_of(stored)
        return await joined(self._caller, keys) if keys else stored

    async def expire(self, keys: Sequence[str], ttl_ms: int) -> None:
        async def expire_key(key: str) -> None:
            with suppress(ConditionFailed):
                await repeated(partial(self._caller.call, wire.SetTtl(key, ttl_ms)), self._caller.deadline_s)

        await together([partial(expire_key, key) for key in keys])

    async def delete(self, stored: bytes | None) -> None:
        await self._delete_keys(keys_of(stored))

    async def _delete_keys(self, keys: Sequence[str]) -> None:
        await write_each(self._caller, [wire.Delete(key, through=True) for key in keys])

    async def _put(self, key: str, value: bytes, ttl_ms: int, only_if: wire.OnlyIf = "Anything") -> None:
        put = wire.Put(key, value, only_if, min(ttl_ms, wire.TTL_MS_MAX), through=True, content_type=self._content_type)
        await repeated(partial(write_all, self._caller, [put], evictable=self._evictable), self._caller.deadline_s)


class IndexedParts(Parts):
    """Each value also has an *entry*: a small key that names its *owner*, the place where the reference should be.

    The entry is written before the parts and deleted after them. All entries are in one group, so one request lists them. An entry always
    has a time to live: that tells its age by the cluster's clock, and a cluster with Redis as main memory lists no other keys.
    """

    def __init__(
        self,
        caller: Caller,
        prefix: str,
        is_in_use: Callable[[Any, bytes], Awaitable[bool]],
        *,
        index: str = "{index}",
        evictable: bool = False,
        content_type: str = "",
    ) -> None:
        """is_in_use: Tells whether an owner still has a reference.
        index: Follows the prefix in the keys of the entries. It has a tag.
        """
        super().__init__(caller, evictable=evictable, content_type=content_type)
        self.prefix = prefix
        self._index = prefix + index
        self._is_in_use = is_in_use

    async def begin(self, label: str, owner: Any, value: bytes, ttl_ms: int) -> bytes:
        """Stores the parts, under keys that have the label. The caller then stores the reference, and calls `finish` or `undo`."""
        reference = new_reference(self.prefix + label, value)
        await self._put(self.entry_of(reference), _entry(reference, owner, is_finished=False), wire.TTL_MS_MAX)
        await self.write(reference, value, ttl_ms)
        return reference

    async def finish(self, reference: bytes, owner: Any) -> None:
        """Lets a sweep delete the parts as soon as the owner has lost the reference. If this fails, the sweep waits for `WRITE_S_MAX`."""
        with suppress(TrineError):
            await self._put(self.entry_of(reference), _entry(reference, owner, is_finished=True), wire.TTL_MS_MAX, "Present")

    async def delete(self, stored: bytes | None) -> None:
        if stored and keys_of(stored):
            await super().delete(stored)
            await self._delete_keys([self.entry_of(stored)])

    def entry_of(self, reference: bytes) -> str:
        """The key of a value's entry: `PREFIX{index}LABEL part NAME`, for the parts `PREFIXLABEL part NAME 0` and so on."""
        return self._index + keys_of(reference)[0].removeprefix(self.prefix).removesuffix(" 0")

    async def entries(self) -> list[str]:
        group = Ring(await self._caller.groups()).group("key", self._index)
        entries: list[str] = []
        more = True
        while more:
            page, more = await self._caller.call(wire.ListKeys(group, self._index, entries[-1] if entries else ""))
            entries += page
        return entries

    async def sweep(self, entries: Sequence[str]) -> None:
        """Deletes the values that nothing refers to."""
        in_use = 0
        for key in random.SystemRandom().sample(entries, len(entries)):
            for entry in await self.read_entries([key]):
                in_use += not await self.delete_if_unused(entry)
            if in_use == IN_USE_MAX:
                return

    async def read_entries(self, keys: Sequence[str]) -> list[Entry]:
        """Leaves out those that are gone, and whatever else a program has stored under such a key."""
        entries = []
        for key, got in zip(keys, await read_each(self._caller, keys, anywhere=True)):
            with suppress(ValueError, LookupError, TypeError, AttributeError):
                fields = json.loads(got.value or b"")
                entries.append(Entry(key, fields["owner"], fields["reference"].encode(), fields["finished"]))
        return entries

    async def delete_if_unused(self, entry: Entry) -> bool:
        # A writer stores the parts first and the reference last. A sweep in between would find no reference, and delete the parts of a
        # value that is about to appear. So it waits until the writer has finished or counts as dead.
        has_writer_ended = entry.is_finished or await self._is_overdue(entry)
        if not has_writer_ended or await self._is_in_use(entry.owner, entry.reference):
            return False
        await self._delete_keys(keys_of(entry.reference))
        await self._delete_keys([entry.key])
        return True

    async def _is_overdue(self, entry: Entry) -> bool:
        """Whether an unfinished entry is older than `WRITE_S_MAX`. It began with the longest time to live, so the rest tells its age."""
        left = await self._caller.call(wire.GetTtl(entry.key), anywhere=True)
        return left.version is not None and wire.TTL_MS_MAX - left.ttl_ms >= WRITE_S_MAX * 1000


def _entry(reference: bytes, owner: Any, *, is_finished: bool) -> bytes:
    return json.dumps({"owner": owner, "finished": is_finished, "reference": reference.decode()}).encode()
