"""Functions whose results all processes share.

    @t.cached("user:{user}", ttl=600)
    async def profile(user: int) -> Profile: ...

A call reads its key from the client-side cache. If the key does not exist, one caller in the cluster runs the function. An
invalidation ends that caller's fill lease, so a result that was computed before it is not stored after it.

Any node serves these keys, and each write waits for a majority, so a function goes on when a node is away. A full cache may evict the results.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import json
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Generic, ParamSpec, TypeVar, cast

from . import wire
from .cache import repeated
from .client import Caller
from .errors import ConditionFailed, Lost, TrineError
from .fill import FillLease
from .guards import unguarded
from .hold import Duration, ms
from .keys import Keys
from .near import Near
from .portal import PORTAL
from .values import Calls, encode, read, write

P = ParamSpec("P")
R = TypeVar("R")

MISS: Any = object()
LOG = logging.getLogger("trine.cache")


class Cached(Generic[P, R]):
    """A function whose results are in the cache. Made by `t.cached`."""

    def __init__(self, caller: Caller, near: Near, function: Callable[P, R], key: str, ttl: Duration, lease: Duration) -> None:
        functools.update_wrapper(self, function)
        self._caller = caller
        self._near = near
        self._function = function
        self._ttl_ms = ms(ttl)
        self._lease_ms = ms(lease)
        self._calls = Calls(function)
        self._is_async = inspect.iscoroutinefunction(function)
        parameters = self._calls.signature.parameters
        self._is_positional = all(parameter.kind is parameter.POSITIONAL_OR_KEYWORD for parameter in parameters.values())
        self._names = tuple(parameters)
        self._keys = Keys(key, self._calls.key_kinds)
        self._has_warned = False
        self._owner: type | None = None

    def __set_name__(self, owner: type, name: str) -> None:
        """Python calls this in a class body. It notes a decorated method, for which `key` raises a helpful error."""
        self._owner = owner if self._names[:1] == ("self",) else None

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """The stored result, or a new one. Each caller gets an object of its own."""
        key = self.key(*args, **kwargs)
        run = functools.partial(self._function, *args, **kwargs)
        return cast("R", self._in_loop(key, cast("Any", run)) if self._is_async else self._in_thread(key, run))

    def key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The cache key for these arguments."""
        if self._owner and not (args and isinstance(args[0], self._owner)):
            raise TypeError("`cached` binds no method: let the method call a cached function with the fields that the result depends on")
        if self._is_positional and not kwargs and len(args) == len(self._names):  # `bind` takes longer than a hit
            return self._keys.of(dict(zip(self._names, args)))
        bound = self._calls.signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return self._keys.of(bound.arguments)

    async def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Deletes the result for these arguments. No call that begins afterwards gets the old one, in any process."""
        await self._delete(self.key(*args, **kwargs), "Anything")

    async def _delete(self, key: str, only_if: wire.OnlyIf) -> None:
        # An invalidation is never wrong, so the holder of a lost lock may send it too. It has to outlast the disk of one node.
        caller = self._caller
        delete = wire.Delete(key, only_if, through=True)
        with unguarded(), suppress(ConditionFailed):
            await repeated(lambda: caller.call(delete, anywhere=True), caller.deadline_s)

    async def _in_loop(self, key: str, run: Callable[[], Awaitable[object]]) -> Any:
        got = await self._near.read(key)
        if (value := self._load(got)) is not MISS:
            return value
        with FillLease(self._caller, key, self._lease_ms, anywhere=True) as filling:
            if (value := self._load(await self._claim(filling, key, got))) is MISS:
                value, stored = self._dump(await run())
                await self._store(filling, key, stored)
        return value

    def _in_thread(self, key: str, run: Callable[[], object]) -> Any:
        """As `_in_loop`, for a synchronous function. It runs in its caller's thread, which may have a database transaction."""
        got = self._near.reader.read_in_thread(key)
        if (value := self._load(got)) is not MISS:
            return value
        with FillLease(self._caller, key, self._lease_ms, anywhere=True) as filling:
            if (value := self._load(PORTAL.wait(self._claim(filling, key, got)))) is MISS:
                value, stored = self._dump(run())
                PORTAL.wait(self._store(filling, key, stored))
        return value

    @functools.cached_property
    def _content_type(self) -> str:
        """Names the return type with all its fields, so that a value of another release is known as one."""
        shape = " ".join(self._calls.result.shape())
        return f"application/json; shape={hashlib.sha256(shape.encode()).hexdigest()[:12]}"

    def _load(self, got: wire.Got | None) -> Any:
        """The stored result, or `MISS` if there is none or it does not fit the return type."""
        if got is None or got.value is None:
            return MISS
        try:
            return read(json.loads(got.value), self._calls.result, strict=got.content_type != self._content_type)
        except Exception:  # noqa: BLE001 - whatever a constructor raises
            return MISS

    def _dump(self, result: object) -> tuple[Any, bytes | None]:
        """The caller's result, and the value to store."""
        try:
            stored = encode(write(result, self._calls.result, "the result"))
        except (TypeError, ValueError) as error:
            self._warn(error)
            return result, None
        return read(json.loads(stored), self._calls.result), stored

    async def _claim(self, filling: FillLease, key: str, unfit: wire.Got) -> wire.Got | None:
        """Gets the fill lease, or the value that another caller has stored meanwhile. `unfit` is the read that `_load` found a miss."""
        if unfit.value is not None:
            # Only a missing key can be filled. Another caller may have replaced the unfit value since our read, so only that version goes.
            await self._delete(key, {"Version": unfit.version})
        return await filling.claim()

    async def _store(self, filling: FillLease, key: str, stored: bytes | None) -> None:
        """Stores a result under the fill lease. Errors other than `Lost` are only logged, so that the caller still gets its result."""
        if filling.token and stored is not None:
            put = wire.Put(key, stored, ttl_ms=self._ttl_ms, through=True, content_type=self._content_type)
            try:
                await filling.store(put, evictable=True)
            except Lost:
                raise
            except TrineError as error:
                self._warn(error)

    def _warn(self, why: Exception) -> None:
        level, self._has_warned = logging.DEBUG if self._has_warned else logging.WARNING, True
        LOG.log(level, "a result of %s is returned and not stored: %s", getattr(self, "__qualname__", self._function), why)
