"""`Cache`, the public class of the cache: one value for each key, which every process sees as soon as it is written.

Two helpers of `trine._cache.ephemeral` appear in most writes, and matter only for keys that this client holds with `ephemeral`: `own_grant` keeps
such a key tied to its lock, and `on_purpose` keeps the client's own write from being reported as a loss. Methods that end in `_here` serve
`trine.sync`.

A value above the cluster's size limit is stored in parts: see `trine._cache.large`. So each read ends with `whole`, and each write with `tidy`.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias

from . import wire
from ._cache.batches import KeyWrite, write_all, write_each
from ._cache.ephemeral import CHECK_S, EphemeralKey, on_purpose, own_grant, under_own_grant
from ._cache.fill import FillLease
from ._cache.large import check_limit, follow_ttl, in_parts, prepare_ttl, tidy
from ._cache.reads import read_each, whole
from ._cache.references import is_internal, keys_of, needs_parts
from ._cache.uncommitted_rows import coroutine_sees_uncommitted_rows, sees_uncommitted_rows
from ._client.client import Caller
from ._client.repeating import repeated
from ._client.routes import Backoff
from ._leases.conditions import LEFT_OUT, check_conditions
from ._leases.hold import Duration, ms
from .errors import (
    ConditionFailed,
    DeadlineExceeded,
    NotDone,
    Overloaded,
    Refused,
    TrineError,
    Unknown,
)
from .locks import Held, Lock, if_token_of
from .placement import placement_key
from .values.bodies import to_bytes
from .writes import condition

if TYPE_CHECKING:
    from .jobs import Job

__all__ = ["Cache", "Change", "Fill", "Wait", "repeated"]

# How long the first request for a change waits, and each later one. The node keeps a request whose caller is cancelled.
FIRST_WATCH_S, WATCH_S = 1.0, 10.0
# The pause between two requests of `watch_keys`.
LISTING_S = 0.5
LOG = logging.getLogger("trine.cache")

# These may return an awaitable, too.
Fill: TypeAlias = Callable[[], object]
Change: TypeAlias = Callable[[Any], object]
Wait: TypeAlias = Callable[[Awaitable[Any]], Any]


class Cache:
    """Bytes and texts are stored as they are, everything else as JSON. What is read are bytes. A value may have 64 MiB."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    async def get(self, key: str) -> bytes | None:
        """The value, or None. As new as the last write that was answered, on any node."""
        return (await self.read(key)).value

    async def read(self, key: str) -> wire.Got:
        """The value with its version and content type."""
        return await whole(self._caller, key, await self._caller.call(wire.Get(key)))

    async def get_many(self, keys: Iterable[str]) -> dict[str, bytes]:
        """The values of the keys that exist."""
        keys = list(keys)
        values = {}
        for key, got in zip(keys, await read_each(self._caller, keys)):
            value = (await whole(self._caller, key, got)).value if keys_of(got.value) else got.value
            if value is not None:
                values[key] = value
        return values

    async def set(
        self,
        key: str,
        value: object,
        *,
        ttl: Duration = 0,
        only_if: wire.Version | wire.OnlyIf = "Anything",
        through: bool = False,
        content_type: str = "",
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        evictable: bool = False,
        ends_with: Held = LEFT_OUT,
        keep_ttl: bool = False,
        write_back: bool = False,
    ) -> wire.Version:
        """Writes a key. When this returns, nobody reads the old value any more.

        ttl: Time to live; 0 for no expiry. Without one, a key that this client holds with `ephemeral` stays ephemeral.
        only_if: "Absent", "Present", or the version that the key has to have. Otherwise the error is `ConditionFailed`.
        through: Demands that a majority has the value. That is the default, except for the nodes' write-back prefixes.
        if_token: A lock that has to be held when the value is written.
        if_delivery: A job that has to be this worker's then. Otherwise the error is `StaleReceipt`. The key needs the job's `{tag}`.
        evictable: Lets a full cache evict the value. Implies `through`. Not with `if_delivery`.
        ends_with: A lock with the key's `{tag}`. The cluster deletes the value when that lock is released or lost.
        keep_ttl: The value ends when the old one would have, and is evictable if that was.
        write_back: Waits only for the disk of one node, which is faster for a key that keeps changing. The latest writes are lost with
            that disk, and the key is unavailable while that node is down. No effect on a value that expires, is evictable or is fenced.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery, ends_with=ends_with)
        if through and write_back:
            raise ValueError("a write cannot have both `through` and `write_back`: leave one of them out")
        if keep_ttl and (ms(ttl) or evictable or ends_with):
            raise ValueError("a write with `keep_ttl` takes no `ttl`, `evictable` or `ends_with`")
        if ends_with and (ttl or if_token or if_delivery or evictable):
            raise ValueError("a write with `ends_with` takes no `ttl`, `if_token`, `if_delivery` or `evictable`")
        if evictable and if_delivery:
            raise ValueError("a write with `if_delivery` cannot be `evictable`: leave one of them out")
        put = wire.Put(key, to_bytes(value), condition(only_if), ms(ttl), through, content_type, 0, if_token_of(if_token))
        grant = if_token_of(ends_with) or own_grant(self._caller, put)
        return await self._put(put, grant, if_delivery, evictable=evictable, keep_ttl=keep_ttl, write_back=write_back)

    async def _put(
        self,
        put: wire.Put,
        grant: wire.IfToken | None,
        if_delivery: Job | None = None,
        *,
        evictable: bool = False,
        keep_ttl: bool = False,
        write_back: bool = False,
    ) -> wire.Version:
        """Writes a value of any size. With a grant, the key ends with that."""
        if not needs_parts(put.value):
            version = await self._put_stored(put, grant, if_delivery, evictable, keep_ttl, write_back)
            await tidy(self._caller, (put.key,))
            return version
        check_limit(put.value)
        async with in_parts(self._caller, put, evictable=evictable and not grant, keep_ttl=keep_ttl) as reference:
            # If a write-back were lost, the old reference would come back without its parts.
            return await self._put_stored(reference._replace(through=True), grant, if_delivery, evictable, keep_ttl, write_back=False)

    async def _put_stored(
        self, put: wire.Put, grant: wire.IfToken | None, if_delivery: Job | None, evictable: bool, keep_ttl: bool, write_back: bool
    ) -> wire.Version:
        if grant:
            return await self._put_ephemeral(put, grant, if_delivery)
        with on_purpose(self._caller, [put]):
            if evictable:
                return (await write_each(self._caller, [put._replace(through=True)], evictable=True))[0]
            version: wire.Version = (await self._write(put, if_delivery, write_back=write_back, keep_ttl=keep_ttl)).version
            return version

    async def _put_ephemeral(self, put: wire.Put, grant: wire.IfToken, if_delivery: Job | None = None) -> wire.Version:
        if put.if_token in (None, grant) and not if_delivery:
            request = wire.PutEphemeral(put.key, put.value, grant, put.only_if, put.content_type)
            with on_purpose(self._caller, [request]):
                return (await self._caller.call(request)).version
        # `PutEphemeral` takes no further fence. A put that keeps the key's lifetime does.
        put = put._replace(if_token=put.if_token or grant)
        with on_purpose(self._caller, [put]):
            version: wire.Version = (await self._write(put, if_delivery, keep_ttl=True)).version
            return version

    async def update(
        self,
        key: str,
        function: Change,
        *,
        default: object = None,
        ttl: Duration | None = None,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
    ) -> bytes:
        """Replaces the value by what `function` makes of it, and returns the new one. If somebody writes the key meanwhile, it begins again,
        so no update is lost. After an `Unknown` error, the update may have happened; it is not repeated.

        function: Gets the bytes of the value, and returns a value as for `set`. It may run several times. If it raises, nothing is written.
        default: What `function` gets if the key does not exist.
        ttl: A new time to live; 0 for no expiry. None keeps the one that the key has.

        The function may be async. Conflicts never end in an error: each is followed by a short random wait. For a counter, `add` is faster.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        backoff = Backoff()
        ttl_ms = None if ttl is None else ms(ttl)
        while True:
            got = await self.read(key)
            made = function(default if got.value is None else got.value)
            value = to_bytes(await made if inspect.isawaitable(made) else made)
            if await self._try_update(key, got, value, ttl_ms, if_token, if_delivery):
                return value
            await asyncio.sleep(backoff.next())

    def _update_here(
        self, wait: Wait, key: str, function: Change, *, default: object, ttl: Duration | None, if_token: Held | None, if_delivery: Job | None
    ) -> bytes:
        """`update` for a thread, whose function may depend on that thread's database transaction."""
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        backoff = Backoff()
        ttl_ms = None if ttl is None else ms(ttl)
        while True:
            got = wait(self.read(key))
            made = function(default if got.value is None else got.value)
            value = to_bytes(wait(made) if inspect.isawaitable(made) else made)
            if wait(self._try_update(key, got, value, ttl_ms, if_token, if_delivery)):
                return value
            wait(asyncio.sleep(backoff.next()))

    async def _try_update(self, key: str, got: wire.Got, value: bytes, ttl_ms: int | None, if_token: Held | None, job: Job | None) -> bool:
        """False if the key has changed since it was read."""
        only_if = "Absent" if got.value is None else condition(got.version)
        put = wire.Put(key, value, only_if, ttl_ms or 0, content_type=got.content_type, if_token=if_token_of(if_token))
        with suppress(ConditionFailed):
            await self._put(put, own_grant(self._caller, put), job, keep_ttl=ttl_ms is None and got.value is not None)
            return True
        return False

    def ephemeral(self, key: str, value: object, *, lease: Duration = 10.0, wait: Duration | None = None) -> Lock:
        """A key that exists while the body of `async with` runs, and a moment longer. The body holds the lock `{key}`, or `key` if that has a tag.

        This client's writes of the key keep it ephemeral, until one gives it a `ttl` or persists it. If somebody else deletes or overwrites
        it, the body goes on: the logger `trine.cache` warns, and `held.is_key_lost` and `held.wait_key_lost` report it.

        lease: The key ends this long after its process has died.
        wait: Time to wait while another process has the key; None for no limit, 0 to raise `LockHeld` at once.

        Once the lock is released, the client's writes are ordinary ones again. If the lock is lost, they are refused until the block has
        ended. A `trine.Set` with another lock's `if_token` always detaches the key from its lock.

        The holder's own `delete`, `expire` or `persist` of the key is not reported, but a `delete_prefix` is. To notice a loss, the client
        watches the key from about a second after it wrote it, which needs the `cache:read` permission.
        """
        has_tag = placement_key("key", key) != key
        lock = key if has_tag else f"{{{key}}}"
        data = to_bytes(value)
        check_limit(data)

        async def send(put: wire.PutEphemeral) -> None:
            if not needs_parts(data):
                await self._caller.call(put, anywhere=True)
                return
            async with in_parts(self._caller, wire.Put(key, data)) as reference:
                await self._caller.call(put._replace(value=reference.value), anywhere=True)

        async def write(held: Held) -> None:
            put = wire.PutEphemeral(key, data, wire.IfToken(lock, held.token))
            hold = held.grant.hold
            await repeated(partial(send, put), self._caller.deadline_s)
            own = held.grant.key = EphemeralKey(self._caller, key, put.ends_with, hold)
            hold.watch = lambda: own.watch(lambda seen: self._stored_change(key, seen, time.monotonic() + CHECK_S))
            hold.after_loss = own.lock_lost

        wait_ms = wire.WAIT_MS_FOREVER if wait is None else ms(wait)
        return Lock(self._caller, wire.Acquire(lock, "", ms(lease), wait_ms=wait_ms), prepare=write)

    async def ttl(self, key: str) -> float | None:
        """The seconds until a key expires: `math.inf` if it has no time to live, None if it does not exist."""
        got = await self._caller.call(wire.GetTtl(key))
        if got.version is None:
            return None
        return got.ttl_ms / 1000 if got.ttl_ms else math.inf

    async def expire(self, key: str, ttl: Duration, *, only_if: wire.Version = LEFT_OUT, if_token: Held = LEFT_OUT) -> bool:
        """Gives a key a new time to live and a new version, and keeps its value. False if the key does not exist.

        only_if: The version that the key has to have. Otherwise the error is `ConditionFailed`.
        """
        check_conditions(only_if=only_if, if_token=if_token)
        if ttl == math.inf:
            return await self.persist(key, only_if=only_if, if_token=if_token)
        if not ms(ttl):
            raise ValueError("a time to live is above 0: use `delete` to end the key now, or `persist` to keep it")
        return await self._set_ttl(wire.SetTtl(key, ms(ttl), only_if or None, if_token_of(if_token)))

    async def persist(self, key: str, *, only_if: wire.Version = LEFT_OUT, if_token: Held = LEFT_OUT) -> bool:
        """Like `expire`, but the key stays for ever."""
        check_conditions(only_if=only_if, if_token=if_token)
        return await self._set_ttl(wire.SetTtl(key, 0, only_if or None, if_token_of(if_token)))

    async def _set_ttl(self, request: wire.SetTtl) -> bool:
        has_parts = await prepare_ttl(self._caller, request.key, request.ttl_ms)
        try:
            with on_purpose(self._caller, [request]):
                await self._caller.call(request)
        except ConditionFailed:
            if request.if_version is not None:
                raise
            return False
        if has_parts:
            await follow_ttl(self._caller, request.key)
        return True

    async def changed(self, key: str, seen: wire.Got | wire.Version | None, *, wait: Duration | None = None) -> wire.Got | None:
        """The key as soon as it differs from `seen`. None if it does not in time. Any node may answer, and an outage does not end the wait.

        seen: What `read` or this method has returned, or the version of a write; None waits until the key exists.
        wait: The longest wait; None for no limit.
        """
        if isinstance(seen, wire.Got):
            seen = None if seen.value is None else seen.version
        until = math.inf if wait is None else time.monotonic() + ms(wait) / 1000
        stored = await self._stored_change(key, seen, until)
        while stored:
            complete = partial(whole, self._caller, key, stored, anywhere=True)
            got = await repeated(complete, until - time.monotonic(), (NotDone, Unknown))
            if got.value is not None or seen is not None:
                return got
            # A large value has lost a part, so for the caller the key is still missing.
            stored = await self._stored_change(key, stored.version, until)
            if stored and stored.value is None:
                stored = await self._stored_change(key, None, until)
        return None

    async def _stored_change(self, key: str, seen: wire.Version | None, until: float) -> wire.Got | None:
        backoff = Backoff()
        longest_s = FIRST_WATCH_S
        while True:
            wait_s = min(max(until - time.monotonic(), 0), longest_s)
            longest_s = WATCH_S
            try:
                got = (await self._caller.call(wire.WatchKey(key, seen, ms(wait_s)), wait_s, anywhere=True)).changed
                if got or time.monotonic() >= until:
                    return got
            except TrineError as error:
                if isinstance(error, (Refused, Overloaded)) or time.monotonic() >= until:
                    raise
                await asyncio.sleep(backoff.next())

    async def watch(self, key: str) -> AsyncIterator[wire.Got]:
        """The key now, and after each change; `value` is None while it does not exist. Quick changes may be skipped, but never the latest."""
        # No state of a key has this version.
        seen: wire.Got | wire.Version = wire.Version(0, 0)
        while got := await self.changed(key, seen):
            seen = got
            yield got

    async def watch_keys(self, prefix: str) -> AsyncIterator[list[str]]:
        """The sorted keys that begin so, now and whenever one appears, goes, or is replaced or rewritten. So two lists in a row may be equal.
        The node checks twice a second, so it may miss a key that exists only briefly. An outage does not end the watch. With more than 1,000
        keys the error is `TooLarge`.
        """
        state: int | None = None
        while True:
            wait_s = 0 if state is None else WATCH_S
            try:
                watched = await self._caller.call(wire.WatchPrefix(prefix, state, ms(wait_s)), wait_s)
            except (NotDone, Unknown):
                pass
            else:
                if watched.state != state:
                    state = watched.state
                    yield [key for key in watched.keys if not is_internal(key)]
            await asyncio.sleep(LISTING_S)

    async def set_many(self, values: Mapping[str, object], *, ttl: Duration = 0, atomic: bool = False, evictable: bool = False) -> None:
        """Writes several keys, each for itself. Raises the first error; the others may be written all the same.

        atomic: Writes all or none. The keys, at most 256, need a common `{tag}`.
        evictable: Lets a full cache evict the values.
        """
        puts = [wire.Put(key, to_bytes(value), ttl_ms=ms(ttl)) for key, value in values.items()]
        if atomic:
            for put in puts:
                check_limit(put.value)
            async with AsyncExitStack() as stack:
                staged = partial(in_parts, self._caller, evictable=evictable)
                stored = [await stack.enter_async_context(staged(put)) if needs_parts(put.value) else put for put in puts]
                await self._write_many([under_own_grant(self._caller, put) for put in stored], atomic, evictable)
            return
        # Unlike a batch, a write of its own makes the key ephemeral also if it is gone.
        grants = [(put, own_grant(self._caller, put)) for put in puts]
        batch = [put for put, grant in grants if not (grant or needs_parts(put.value))]
        writes: list[Callable[[], Awaitable[object]]] = [partial(self._write_many, batch, atomic, evictable)]
        writes += [partial(self._put, put, grant, evictable=evictable) for put, grant in grants if grant or needs_parts(put.value)]
        refusals = []
        for write in writes:
            try:
                await write()
            except Refused as refusal:
                refusals.append(refusal)
        if refusals:
            raise refusals[0]

    async def _write_many(self, writes: Sequence[KeyWrite], atomic: bool, evictable: bool = False) -> None:
        with on_purpose(self._caller, writes):
            await (write_all if atomic else write_each)(self._caller, writes, evictable=evictable)
        await tidy(self._caller, [write.key for write in writes])

    async def add(
        self,
        key: str,
        by: int = 1,
        *,
        ttl: Duration = 0,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        write_back: bool = False,
    ) -> int:
        """Adds to the number in a key, which is 0 if the key does not exist. Returns the sum.

        ttl: A time to live that starts if the key is new or has none, so the counter counts one fixed window. Not with `if_delivery`.
        write_back: As for `set`.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        if ms(ttl):
            if if_delivery:
                raise ValueError("a counter that expires takes no `if_delivery`: set it with a `ttl` first, which `add` keeps")
            return (await self._caller.call(wire.AddExpiring(key, by, ms(ttl), if_token_of(if_token)))).sum
        total: int = (await self._write(wire.Add(key, by, through=False, if_token=if_token_of(if_token)), if_delivery, write_back=write_back)).sum
        return total

    async def delete(
        self,
        key: str,
        *,
        only_if: wire.Version | wire.OnlyIf = "Anything",
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        write_back: bool = False,
    ) -> None:
        """Deletes a key. When this returns, nobody reads the old value any more. The options are those of `set`."""
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        delete = wire.Delete(key, condition(only_if), through=False, if_token=if_token_of(if_token))
        with on_purpose(self._caller, [delete]):
            await self._write(delete, if_delivery, write_back=write_back)
        await tidy(self._caller, (key,))

    async def _write(
        self, write: wire.Put | wire.Add | wire.Delete, if_delivery: Job | None, *, write_back: bool = False, keep_ttl: bool = False
    ) -> Any:
        """Sends a `WriteKey`, or the write itself if it has no option. Either answer has the fields of the write's own."""
        if not (if_delivery or write_back or keep_ttl):
            return await self._caller.call(write)
        delivery = if_delivery.claim.named if if_delivery else None
        return await self._caller.call(wire.WriteKey({type(write).__name__: write}, write_back, keep_ttl, delivery))

    async def delete_many(self, keys: Iterable[str], *, atomic: bool = False) -> None:
        """Deletes several keys, each for itself. Raises the first error; the others may be deleted all the same.

        atomic: Deletes all or none. The keys, at most 256, need a common `{tag}`.
        """
        if isinstance(keys, str):
            raise TypeError("`delete_many` takes several keys, and would delete each character of this one: use `delete`")
        await self._write_many([wire.Delete(key, through=True) for key in dict.fromkeys(keys)], atomic)

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys that begin so, and ends their fills. Goes on while each request deletes some. Returns their number, in which
        each part of a value above 1 MiB counts too.

        prefix: Not a pattern: `*` stands for itself.

        If a prefix that ends in `*` matches no key, the `trine.cache` logger warns.
        """
        deleted = await self._delete_prefix(prefix)
        await tidy(self._caller, [key for key in list(self._caller.ledger.references) if key.startswith(prefix)] or [prefix])
        if not deleted and prefix.endswith("*"):
            LOG.warning("no key begins with '%s': `delete_prefix` takes a prefix and not a pattern, so leave out the `*`", prefix)
        return deleted

    async def _delete_prefix(self, prefix: str) -> int:
        before, requests_left = 0, 200  # Writers may bring new keys as fast as they go.
        while True:
            requests_left -= 1
            try:
                return before + (await self._caller.call(wire.DeletePrefix(prefix))).deleted
            except TrineError as error:
                # A request that runs out of time has the number of keys that it has deleted as its hint.
                has_progressed = isinstance(error, DeadlineExceeded) and error.hint.isdecimal() and int(error.hint) > 0
                if not (requests_left and has_progressed):
                    if before:
                        error.message = f"after {before} deleted keys: {error.message}"
                    raise
                before += int(error.hint)

    async def keys(self, prefix: str = "") -> AsyncIterator[str]:
        """The keys that begin so, ordered within each group of the cluster."""
        for group in range(await self._caller.groups()):
            after, more = "", True
            while more:
                keys, more = await self._caller.call(wire.ListKeys(group, prefix, after))
                for key in keys:
                    if not is_internal(key):
                        yield key
                    after = key

    async def get_or_fill(self, key: str, fill: Fill, *, ttl: Duration = 0, lease: Duration = 30.0, evictable: bool = False) -> bytes:
        """The value, or what `fill` returns, which is then stored. One caller in the cluster fills; the others wait for it.

        lease: Time for `fill`. After it, or if `fill` raises an exception, the next caller may fill.
        evictable: Lets a full cache evict the value.

        In an outage, each caller runs `fill` itself. Its value is then returned and not stored, as is one that is too large or finds no room.
        So is one that was computed in a transaction of Django that has written.
        """
        with FillLease(self._caller, key, ms(lease)) as filling:
            found = await filling.claim()
            if found and found.value is not None:
                return found.value
            made = fill()
            value = to_bytes(await made if inspect.isawaitable(made) else made)
            if not await coroutine_sees_uncommitted_rows():
                await filling.store(wire.Put(key, value, ttl_ms=ms(ttl)), evictable)
            return value

    def _get_or_fill_here(self, wait: Wait, key: str, fill: Fill, *, ttl: Duration, lease: Duration, evictable: bool) -> bytes:
        """`get_or_fill` for a thread, whose function may depend on that thread's database transaction."""
        with FillLease(self._caller, key, ms(lease)) as filling:
            found: wire.Got | None = wait(filling.claim())
            if found and found.value is not None:
                return found.value
            made = fill()
            value = to_bytes(wait(made) if inspect.isawaitable(made) else made)
            if not sees_uncommitted_rows():
                wait(filling.store(wire.Put(key, value, ttl_ms=ms(ttl)), evictable))
            return value
