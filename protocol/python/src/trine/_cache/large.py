"""Writes values of the cache that are above the cluster's size limit. `references` has their form, and `reads.whole` reads them.

The keys of the parts begin with the value's own key. So the same permissions cover them, they have the same `{tag}`, and `delete_prefix` takes
them along. They also get its content type and its time to live, and are evictable if it is.

A write does not learn what it replaces, and reading first would slow down every small value. So parts are deleted in three ways:

- A client that has read or written a reference deletes its parts when it writes that key. A large write reads the key first.
- Each large write sweeps the index, which lists all values in parts. So the leftovers do not grow.
- A client that writes anything sweeps the index in the background. One that also knows of a large value goes on doing so.

The index is under the shortest prefix of the key that the client may read, write and list: its *scope*. Without permissions, that is empty.
"""

from __future__ import annotations

import asyncio
import logging
import random
import re
import time
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

from .. import wire
from .._client.client import Caller
from .._client.probes import probing
from .._leases.guards import unguarded
from ..errors import Forbidden, MainMemoryAway, NotDone, OutcomeUnknown, Overloaded, OwnerAway, TooLarge, TrineError
from .parts import BYTES_MAX, WRITE_S_MAX, IndexedParts, Parts
from .reads import read_each
from .references import INDEX, keys_of, new_reference

LOG = logging.getLogger("trine.cache")
# Leaves room for the rest of a part's key, and for the index before it.
BASE_BYTES_MAX = wire.KEY_BYTES_MAX - 64
# Follows the value's key in those of its parts. With a usual separator, `delete_prefix("report ")` would destroy the value of `report`.
KEY_END = "¶"
# Parts outlive their value by this time, so that a reader who has just found the reference also finds them.
GRACE_MS = 1000
# A sweep checks so many random entries at a time, and ends when all of them are in use.
SAMPLE = 64

NEEDS_INDEX = (
    f"a value above {wire.VALUE_BYTES_MAX} bytes needs a time to live, or the permissions cache:read,write,look on a prefix of its key: "
    "without them, nobody could find its parts once it is replaced"
)
NEEDS_READ = (
    f"a value above {wire.VALUE_BYTES_MAX} bytes has to be evictable, or its writer needs the permission cache:read on its key: "
    "without that, each write would leave the parts of the last one behind"
)


def check_limit(value: bytes, bytes_max: int = BYTES_MAX) -> None:
    if len(value) > bytes_max:
        raise TooLarge(f"the value has {len(value)} bytes, {bytes_max} are allowed: store the data elsewhere, and cache its address")


@asynccontextmanager
async def in_parts(
    caller: Caller, put: wire.Put, *, evictable: bool = False, keep_ttl: bool = False, needs_index: bool = True
) -> AsyncIterator[wire.Put]:
    """Stores the parts of a value, and gives the put of its reference. The body sends that once, with any conditions.

    needs_index: False if the caller itself deletes the value, and calls `look_for_parts` before.
    """
    if not 1 <= len(put.key.encode()) <= wire.KEY_BYTES_MAX or put.ttl_ms > wire.TTL_MS_MAX:
        # The node would refuse the reference. Let it say why before megabytes are sent.
        await caller.call(put._replace(value=b""))
    began = time.monotonic()
    scope = await _scope_of(caller, put.key)
    if scope is None and needs_index and not (put.ttl_ms or evictable):
        raise Forbidden(NEEDS_INDEX)
    may_read = await look_for_parts(caller, put.key)
    if not may_read and needs_index and not evictable:
        raise Forbidden(NEEDS_READ)
    # Leftovers may take the room that this value needs.
    await _sweep(caller)
    base = put.key.encode()[:BASE_BYTES_MAX].decode(errors="ignore") + KEY_END
    # The value's time to live starts only when the reference is stored.
    ttl_ms = put.ttl_ms and put.ttl_ms + WRITE_S_MAX * 1000
    if scope is None:
        parts = Parts(caller, evictable=evictable, content_type=put.content_type)
        reference = new_reference(base, put.value)
        await parts.write(reference, put.value, ttl_ms)
    else:
        parts = _indexed(caller, scope, evictable, put.content_type)
        reference = await parts.begin(base.removeprefix(scope), put.key, put.value, ttl_ms)
    try:
        # The other half of the time is for the write of the reference.
        if time.monotonic() > began + WRITE_S_MAX / 2:
            raise Overloaded("storing the parts of a large value has taken so long that they may be swept")
        yield put._replace(value=reference)
    except TrineError as error:
        await parts.undo(reference, error)
        raise
    with _tidying():
        if isinstance(parts, IndexedParts):
            await parts.finish(reference, put.key)
        if put.ttl_ms or keep_ttl:
            await _copy_ttl(caller, put.key, reference)
    await tidy(caller, [put.key])
    caller.ledger.note(put.key, reference)
    # Another large write may have come between the read of the key and this one.
    await _sweep(caller)


async def look_for_parts(caller: Caller, key: str) -> bool:
    """Reads a key before it is written, so that `tidy` knows whether it had parts. Returns False if the client may not read it."""
    try:
        # These two errors stop a read, but not the write that follows.
        with probing(), suppress(OwnerAway, MainMemoryAway):
            if reference := await _reference_in(caller, key):
                caller.ledger.note(key, reference)
    except Forbidden:
        return False
    return True


async def tidy(caller: Caller, written: Collection[str]) -> None:
    """Follows a write or a deletion of these keys. It makes no request unless one of them is known to have had parts."""
    ledger = caller.ledger
    for key in written:
        ledger.last_written, ledger.sweep = key, _sweep_after_writes
        if reference := ledger.references.pop(key, None):
            with _tidying():
                # This client may have met the reference only after its own write, which another one has then replaced.
                if await _reference_in(caller, key) != reference:
                    scope = await _scope_of(caller, key)
                    await (Parts(caller) if scope is None else _indexed(caller, scope)).delete(reference)


async def prepare_ttl(caller: Caller, key: str, ttl_ms: int) -> bool:
    """Precedes a change of a key's time to live. Returns whether it has parts.

    A client that may not read the key gets `Forbidden`. It could otherwise prolong a value whose parts expire.
    """
    reference = await _reference_in(caller, key)
    if reference and not ttl_ms and await _scope_of(caller, key) is None:
        raise Forbidden(NEEDS_INDEX)
    return reference is not None


async def follow_ttl(caller: Caller, key: str) -> None:
    """Follows a change of the time to live of a key that has parts, and gives the same to them."""
    try:
        with unguarded():
            if reference := await _reference_in(caller, key):
                await _copy_ttl(caller, key, reference)
    except NotDone as error:
        raise OutcomeUnknown(f"the key has its new time to live, but the parts of its value may not, so repeat the call: {error.message}") from error


async def _reference_in(caller: Caller, key: str) -> bytes | None:
    stored = (await caller.call(wire.Get(key), anywhere=True)).value
    return stored if keys_of(stored) else None


async def _copy_ttl(caller: Caller, key: str, reference: bytes) -> None:
    """Two clients may change the time to live at once, and reach the parts in the other order. So this goes on until the key has stayed the same."""
    copied = None
    while True:
        left, got = await asyncio.gather(caller.call(wire.GetTtl(key), anywhere=True), caller.call(wire.Get(key), anywhere=True))
        if got.value != reference or got.version == copied:
            return
        if left.version == got.version:
            await Parts(caller).expire(keys_of(reference), left.ttl_ms and min(left.ttl_ms + GRACE_MS, wire.TTL_MS_MAX))
            copied = got.version


async def _scope_of(caller: Caller, key: str) -> str | None:
    """None if the client has the permissions on no prefix of the key."""
    ledger = caller.ledger
    if known := [scope for scope in ledger.scopes if key.startswith(scope)]:
        return min(known)
    # The text of a permission cannot have these characters in its prefix.
    start = re.split(r"[\s*\x00-\x1f]", key[: wire.LIST_MAX - 1], maxsplit=1)[0]
    lines = {f"cache:read,write,look {start[:length]}*": start[:length] for length in range(len(start) + 1)}
    missing = set((await caller.call(wire.CheckPermissions((), list(lines)))).missing)
    scope = next((prefix for line, prefix in lines.items() if line not in missing), None)
    if scope is not None:
        ledger.scopes |= {scope}
    return scope


def _indexed(caller: Caller, scope: str, evictable: bool = False, content_type: str = "") -> IndexedParts:
    async def is_in_use(key: str, reference: bytes) -> bool:
        return await _reference_in(caller, key) == reference

    return IndexedParts(caller, scope, is_in_use, index=INDEX, evictable=evictable, content_type=content_type)


async def _sweep_after_writes(caller: Caller) -> None:
    with _tidying():
        await _scope_of(caller, caller.ledger.last_written)
    await _sweep(caller)


async def _sweep(caller: Caller) -> None:
    """Deletes the parts that nothing refers to, in the scopes that the client knows."""
    for scope in caller.ledger.scopes:
        with _tidying():
            try:
                await _sweep_index(caller, _indexed(caller, scope))
            except Forbidden:  # The access file has changed.
                caller.ledger.scopes -= {scope}


async def _sweep_index(caller: Caller, parts: IndexedParts) -> None:
    names = await parts.entries()
    random.shuffle(names)
    for start in range(0, len(names), SAMPLE):
        entries = await parts.read_entries(names[start : start + SAMPLE])
        owners = await read_each(caller, [entry.owner for entry in entries], anywhere=True)
        unused = [entry for entry, got in zip(entries, owners) if got.value != entry.reference]
        if not unused:
            return
        for entry in unused:
            await parts.delete_if_unused(entry)


@contextmanager
def _tidying() -> Iterator[None]:
    """Surrounds work whose failure is no failure of the caller's write. A later sweep makes up for it."""
    try:
        with unguarded(), probing():
            yield
    except TrineError as error:
        LOG.debug("the parts of replaced values stay for now: %s", error)
