"""Functions whose results all processes share.

    @t.cached("user:{user}", ttl=600)
    async def profile(user: int) -> Profile: ...

A call reads its key from the client-side cache. If the key does not exist, one caller in the cluster runs the function. An
invalidation ends that caller's fill lease, so a result that was computed before it is not stored after it.

Any node serves these keys, and each write waits for a majority, so a function goes on when a node is away. A full cache may evict the results.
While the cluster cannot serve, each caller runs the function and stores nothing.

A stored result names its function in its content type. So functions whose keys meet replace each other's results, but never return them.
"""

from __future__ import annotations

import asyncio
import functools
import hashlib
import inspect
import json
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Generic, ParamSpec, TypeVar, cast

from . import wire
from ._cache.cached_keys import CallKeys, identity_of
from ._cache.fill import FillLease, Warnings
from ._cache.large import tidy
from ._cache.parts import BYTES_MAX
from ._cache.uncommitted_rows import coroutine_sees_uncommitted_rows, sees_uncommitted_rows
from ._client.client import Caller
from ._client.repeating import repeated
from ._leases.guards import unguarded
from ._leases.hold import Duration, ms
from ._runtime.portal import PORTAL
from .errors import ConditionFailed, NotDone, Refused, Unknown
from .near import HITS_PER_TURN, Near
from .tasks import name_of
from .transactions import Work, with_django
from .values import Calls, load, read, write
from .values.key_arguments import Misfit

P = ParamSpec("P")
R = TypeVar("R")

MISS: Any = object()
FUNCTION_MARK = "; function="
# A result is stored as JSON, in which bytes take a third more room.
STORED_BYTES_MAX = BYTES_MAX * 3 // 2


class Cached(Generic[P, R]):
    """A function whose results are in the cache. Made by `t.cached`."""

    def __init__(self, caller: Caller, near: Near, function: Callable[P, R], key: str, ttl: Duration, lease: Duration, ignore: Sequence[str]) -> None:
        functools.update_wrapper(self, function)
        self._caller = caller
        self._reader = near.reader
        self._function = function
        self._ttl_ms = ms(ttl)
        self._lease_ms = ms(lease)
        self._calls = Calls(function)
        self._is_async = inspect.iscoroutinefunction(function)
        self._keys = CallKeys(key, function, self._calls, ignore)
        self._function_mark = FUNCTION_MARK + _digest(identity_of(function))
        self._warnings = Warnings(name_of(function))
        self._owner: type | None = None

    def __set_name__(self, owner: type, name: str) -> None:
        """Python calls this in a class body. It notes a decorated method, for which `key` raises a helpful error."""
        self._owner = owner if next(iter(self._calls.signature.parameters), None) == "self" else None

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """The stored result, or a new one. Each caller gets an object of its own."""
        run = functools.partial(self._function, *args, **kwargs)
        try:
            key = self._key_as_given(args, kwargs)
        except Misfit:
            try:
                # `"7"` shares the key of `7`, so the function has to get `7` as well.
                new_args, new_kwargs = self._keys.fitted(args, kwargs)
                key = self._keys.of(new_args, new_kwargs)
                run = functools.partial(self._function, *new_args, **new_kwargs)
            except Misfit as error:  # No invalidation could name this result.
                self._warnings.not_stored(error)
                key = None
        if key is None:
            return run()
        return cast("R", self._in_loop(key, cast("Any", run)) if self._is_async else self._in_thread(key, run))

    def key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The cache key for these arguments. Raises `TypeError` for one that cannot be converted to the class of its annotation."""
        try:
            return self._key_as_given(args, kwargs)
        except Misfit:
            new_args, new_kwargs = self._keys.fitted(args, kwargs)
        return self._keys.of(new_args, new_kwargs)

    def _key_as_given(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        if self._owner and not (args and isinstance(args[0], self._owner)):
            raise TypeError("`cached` binds no method: let the method call a cached function with the fields that the result depends on")
        return self._keys.of(args, kwargs)

    async def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Deletes the result for these arguments. No call that begins afterwards gets the old one, in any process.

        In a transaction of Django, that of `trine.sync` deletes it again after the commit, which raises `NotSent` if that fails.
        """
        await self._delete(self.key(*args, **kwargs), "Anything")

    def _invalidate_here(self, wait: Callable[[Awaitable[Any]], Any], key: str) -> None:
        """`invalidate` for a thread, which may be in a transaction. Until its commit, other callers read the old rows and store them again."""
        delete = functools.partial(self._delete, key, "Anything")
        for database in with_django.in_transaction():
            with_django.add(database, Work(f"the invalidation of '{key}'", [], self._caller, "", delete))
        wait(delete())

    async def _delete(self, key: str, only_if: wire.OnlyIf) -> None:
        # An invalidation is never wrong, so the holder of a lost lock may send it too. It has to outlast the disk of one node.
        caller = self._caller
        delete = wire.Delete(key, only_if, through=True)
        with unguarded(), suppress(ConditionFailed):
            await repeated(lambda: caller.call(delete, anywhere=True), caller.deadline_s)
            await tidy(caller, [key])

    async def _in_loop(self, key: str, run: Callable[[], Awaitable[object]]) -> Any:
        got = self._reader.hit(key)
        if got is None:
            got = await self._fetch(key)
        elif not self._reader.hits % HITS_PER_TURN:
            await asyncio.sleep(0)
        if (value := self._load(got)) is not MISS:
            return value
        with self._fill_lease(key) as filling:
            if (value := self._load(await self._claim(filling, key, got))) is MISS:
                value, stored = self._dump(await run())
                if not await coroutine_sees_uncommitted_rows():
                    await self._store(filling, key, stored)
        return value

    def _in_thread(self, key: str, run: Callable[[], object]) -> Any:
        """As `_in_loop`, for a synchronous function. It runs in its caller's thread, which may have a database transaction."""
        got = self._reader.hit(key) or PORTAL.wait(self._fetch(key))
        if (value := self._load(got)) is not MISS:
            return value
        with self._fill_lease(key) as filling:
            if (value := self._load(PORTAL.wait(self._claim(filling, key, got)))) is MISS:
                value, stored = self._dump(run())
                if not sees_uncommitted_rows():
                    PORTAL.wait(self._store(filling, key, stored))
        return value

    def _fill_lease(self, key: str) -> FillLease:
        return FillLease(self._caller, key, self._lease_ms, anywhere=True, warnings=self._warnings)

    async def _fetch(self, key: str) -> wire.Got | None:
        """Reads the key from a node. None if the cluster cannot serve."""
        try:
            return await self._caller.unless_down(functools.partial(self._reader.fetch, key), or_leaderless=True)
        except (NotDone, Unknown) as error:
            self._warnings.not_stored(error)
            return None

    @functools.cached_property
    def _content_type(self) -> str:
        """Names the function, and the return type with all its fields, so that a value of another release is known as one."""
        shape = " ".join(self._calls.result.shape())
        return f"application/json; shape={_digest(shape)}{self._function_mark}"

    def _load(self, got: wire.Got | None) -> Any:
        """The stored result, or `MISS` if there is none, it is another function's, or it does not fit the return type."""
        if got is None or got.value is None:
            return MISS
        is_own = got.content_type == self._content_type
        if not is_own and FUNCTION_MARK in got.content_type and not got.content_type.endswith(self._function_mark):
            self._warnings.log("replaces that of another function with the same key; unless it was renamed, give each its own key")
            return MISS
        try:
            return load(got.value, self._calls.result) if is_own else read(json.loads(got.value), self._calls.result, strict=True)
        except Exception:  # noqa: BLE001 - whatever a constructor raises
            return MISS

    def _dump(self, result: object) -> tuple[Any, bytes | None]:
        """The caller's result, and the value to store."""
        try:
            stored = write(result, self._calls.result, "the result")
        except (TypeError, ValueError) as error:
            self._warnings.not_stored(error)
            return result, None
        return load(stored, self._calls.result), stored

    async def _claim(self, filling: FillLease, key: str, unfit: wire.Got | None) -> wire.Got | None:
        """Gets the fill lease, or the value that another caller has stored meanwhile. `unfit` is the read that `_load` found a miss."""
        if unfit is None:  # The read has already waited for the cluster in vain.
            return None
        if unfit.value is not None:
            # Only a missing key can be filled. Another caller may have replaced the unfit value since our read, so only that version goes.
            try:
                await self._delete(key, {"Version": unfit.version})
            except (NotDone, Unknown) as error:
                self._warnings.not_stored(error)
                return None
        return await filling.claim()

    async def _store(self, filling: FillLease, key: str, stored: bytes | None) -> None:
        """Stores a result under the fill lease. Errors other than `Lost` are only logged, so that the caller still gets its result."""
        if stored is not None:
            put = wire.Put(key, stored, ttl_ms=self._ttl_ms, through=True, content_type=self._content_type)
            try:
                await filling.store(put, evictable=True, bytes_max=STORED_BYTES_MAX)
            except Refused as error:
                self._warnings.not_stored(error)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]
