"""Functions whose results all processes share.

    @t.cached("user:{user}", ttl=600)
    async def profile(user: int) -> Profile: ...

A call reads the near copy of its key. If the key does not exist, one caller in the cluster runs the function. An invalidation ends that
caller's right to fill the key, so a result that was computed before it is not stored after it.
"""

from __future__ import annotations

import functools
import inspect
import json
import re
from collections.abc import Awaitable, Callable
from string import Formatter
from typing import Any, Generic, ParamSpec, TypeVar, cast

from . import wire
from .bodies import dump, hints_of, load
from .cache import Cache
from .hold import Duration, ms
from .near import Near
from .portal import PORTAL

P = ParamSpec("P")
R = TypeVar("R")


class Cached(Generic[P, R]):
    """A function whose results are in the cache. Made by `t.cached`."""

    def __init__(self, cache: Cache, near: Near, function: Callable[P, R], key: str, ttl: Duration, lease: Duration) -> None:
        functools.update_wrapper(self, function)
        self._cache, self._near, self._function, self._key = cache, near, function, key
        self._ttl_ms, self._lease_ms = ms(ttl), ms(lease)
        self._signature = inspect.signature(function)
        self._is_async = inspect.iscoroutinefunction(function)
        parameters = self._signature.parameters
        self._is_plain = all(parameter.kind is parameter.POSITIONAL_OR_KEYWORD for parameter in parameters.values())
        self._names = tuple(parameters)
        for _, field, _, _ in Formatter().parse(key):
            if field is not None and re.split(r"[.\[]", field)[0] not in parameters:
                raise ValueError(f"the key {key!r} names {{{field}}}, but the parameters are {list(parameters)}; write a tag as {{{{tag}}}}")

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """The stored result, or a new one. Each caller gets an object of its own."""
        key, run = self.key(*args, **kwargs), functools.partial(self._function, *args, **kwargs)
        return cast("R", self._in_loop(key, cast("Any", run)) if self._is_async else self._in_thread(key, run))

    def key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The cache key for these arguments."""
        if self._is_plain and not kwargs and len(args) == len(self._names):  # `bind` takes longer than a hit
            return self._key.format_map(dict(zip(self._names, args)))
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return self._key.format_map(bound.arguments)

    async def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Deletes the result for these arguments. No call that begins afterwards gets the old one, in any process."""
        # An invalidation is never wrong, so the holder of a lost lock may send it too. It has to outlast the disk of one node.
        await self._cache._caller.call(wire.Delete(self.key(*args, **kwargs), through=True))

    @functools.cached_property
    def _kind(self) -> Any:
        return hints_of(self._function).get("return", Any)

    async def _in_loop(self, key: str, run: Callable[[], Awaitable[object]]) -> Any:
        async def fill() -> bytes:
            return dump(await run())

        value = await self._near.get(key)
        if value is None:
            value = await self._cache.get_or_fill(key, fill, ttl=self._ttl_ms / 1000, lease=self._lease_ms / 1000)
        return load(json.loads(value), self._kind)

    def _in_thread(self, key: str, run: Callable[[], object]) -> Any:
        """The function runs in its caller's thread, which may have a database transaction."""
        value = (self._near._hit(key) or PORTAL.wait(self._near._fetch(key))).value
        if value is None:
            value, token = PORTAL.wait(self._cache._claim(key, self._lease_ms))
        if value is None:
            try:
                value = dump(run())
                PORTAL.wait(self._cache._fill(key, value, self._ttl_ms, token))
            except BaseException:
                PORTAL.wait(self._cache._abandon(key))
                raise
        return load(json.loads(value), self._kind)
