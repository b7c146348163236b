"""A backend for cachelib, and so for the server-side sessions of Flask-Session. `trine.flask` has the one for Flask-Caching.

    app.config["SESSION_TYPE"] = "cachelib"
    app.config["SESSION_CACHELIB"] = TrineCache("trine://node1/node2/node3")

It behaves as cachelib's `RedisCache` does, and stores the same bytes: an integer in decimal, which the cluster can add to, and anything
else as a pickle. The cluster's key is the URL's prefix, then `cachelib:` or with a number `cachelib-2:`, then the `key_prefix` and the key.
So `clear` cannot reach the keys of Celery, or of any other user of the URL.
"""

from __future__ import annotations

import asyncio
import hashlib
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, TypeAlias, TypeVar

try:
    from cachelib.base import BaseCache
    from cachelib.serializers import BaseSerializer, RedisSerializer
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("trine.cachelib needs cachelib: pip install 'trine[flask]'", name=missing.name) from missing

from . import wire
from ._cache.backends import EVICT_LAST, wait_for
from ._client.repeating import repeated
from ._client.url import locate
from .app import connect
from .errors import ConditionFailed, TrineError

A = TypeVar("A")
Timeout: TypeAlias = int | timedelta | None

# The longest start of a key that still leaves room for the hash of a long one.
START_BYTES_MAX = wire.KEY_BYTES_MAX - len("#") - len(hashlib.sha256().hexdigest())


class TrineCache(BaseCache):
    """url: The cluster's URL, such as `trine://node1/node2/node3?prefix=shop.`. With `trine://` alone, the environment names the nodes.
    default_timeout: For a write without a timeout. As on Redis, 0 and -1 mean no expiry. A value with a lower one has expired already.
    key_prefix: A text, or a function that returns one for each call. `clear` deletes the keys of all caches whose prefix begins so.
        Without one, it deletes only those of the caches that have none either.
    ignore_delete_many_errors: As on Redis, it hides no outage or refusal. `delete_many` has no other way to fail.
    check_connection: Raises `RuntimeError` now if the cluster does not answer. Otherwise the first call connects.
    options: The other arguments of `trine.connect`, such as `deadline`.

    Values are pickled, so anyone who may write these keys can run code in your application. Assign another `serializer` to avoid that.

    Reads come from the client-side cache, except those of sessions. Writes wait for a majority of the nodes.

    A full cache evicts the values of `set` and `set_many` first, and the sessions of Flask-Session and the keys from `add` last. It does
    not evict a counter after `inc` or `dec`.

    Errors are those of the package. Once a call has found no node, further calls raise `Unreachable` at once, until a node is back.
    `add`, `inc` and `dec` are atomic, and raise `OutcomeUnknown` if their node fails during the call. The other writes are repeated.
    """

    serializer: BaseSerializer = RedisSerializer()
    # Stands in for an empty `key_prefix`, with which `clear` would empty the caches that have one.
    _fallback_key_prefix = ":"

    def __init__(
        self,
        url: str = "",
        default_timeout: int | timedelta = 300,
        key_prefix: str | Callable[[], str] | None = None,
        ignore_delete_many_errors: bool = True,
        check_connection: bool = False,
        **options: Any,
    ) -> None:
        BaseCache.__init__(self, default_timeout, ignore_delete_many_errors)
        if not url:
            # Flask-Caching calls this class so, without the application's settings. A default would connect to the wrong place.
            raise ValueError("a TrineCache needs a URL, such as trine://node1. For Flask-Caching, CACHE_TYPE is trine.flask.TrineCache")
        location = locate(url)
        try:
            self._t = connect(**location.adapter_options(**options))
        except TypeError as error:
            raise TypeError(f"a TrineCache takes the options of `trine.connect`, such as `deadline`, and none of Redis: {error}") from error
        self._cache, self._reader = self._t.cache, self._t.near.reader
        self._namespace = location.prefix + (f"cachelib-{location.number}:" if location.number else "cachelib:")
        self.key_prefix = key_prefix or ""
        if check_connection:
            try:
                self._wait(partial(self._cache.ttl, self._start()))
            except TrineError as error:
                raise RuntimeError(f"could not connect to Trine: {error}") from error

    def get(self, key: str) -> Any:
        return self._load(self._read(key))

    def has(self, key: str) -> bool:
        return self._read(key) is not None

    def get_many(self, *keys: str) -> list[Any]:
        names = self._names(keys)
        copies = {name: got for name in names if (got := self._reader.hit(name))}
        missed = [name for name in dict.fromkeys(names) if name not in copies]
        found = copies | self._wait(partial(self._reader.fetch_many, missed)) if missed else copies
        return [self._load(found[name].value) for name in names]

    def set(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        name, stored, ttl_s = self._name(key), self._dump(value), self._ttl_s(timeout)
        if ttl_s < 0:
            self._repeat(partial(self._cache.delete, name))
        else:
            content_type = EVICT_LAST if self._is_session(key) else ""
            self._repeat(partial(self._cache.set, name, stored, ttl=ttl_s, evictable=True, content_type=content_type))
        return True

    def set_many(self, mapping: Mapping[str, Any], timeout: Timeout = None) -> list[Any]:
        keys, ttl_s = list(mapping), self._ttl_s(timeout)
        values = {name: self._dump(mapping[key]) for key, name in zip(keys, self._names(keys))}
        if ttl_s < 0:
            self._repeat(partial(self._cache.delete_many, values))
        else:
            self._repeat(partial(self._cache.set_many, values, ttl=ttl_s, evictable=True))
        return keys

    def add(self, key: str, value: Any, timeout: Timeout = None) -> bool:
        """Such a key often serves as a lock, or records that something was done, so a full cache evicts it last."""
        name, stored, ttl_s = self._name(key), self._dump(value), self._ttl_s(timeout)
        if ttl_s < 0:
            return not self.has(key)
        try:
            # After a lost answer, a repetition would find the value of the first attempt, and take it for another client's.
            self._wait(partial(self._cache.set, name, stored, ttl=ttl_s, only_if="Absent", evictable=True, content_type=EVICT_LAST))
        except ConditionFailed:
            return False
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        """A missing key counts as 0 and gets no expiry. Any other keeps its expiry, and raises `NotANumber` unless it is an integer."""
        return self._wait(partial(self._cache.add, self._name(key), delta))

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)

    def delete(self, key: str) -> bool:
        return self._repeat(partial(self._delete_if_present, self._name(key)))

    def delete_many(self, *keys: str) -> list[Any]:
        """Returns all keys: as on Redis, one that did not exist counts as deleted."""
        self._repeat(partial(self._cache.delete_many, self._names(keys)))
        return list(keys)

    def unlink(self, *keys: str) -> Any:
        return self.delete_many(*keys)

    def clear(self) -> bool:
        """As on Redis, a cache with a `key_prefix` returns False if it was empty."""
        deleted = self._repeat(partial(self._cache.delete_prefix, self._start()))
        return deleted > 0 or not self.key_prefix

    def _start(self) -> str:
        """What all keys of this cache begin with in the cluster."""
        key_prefix = self.key_prefix() if callable(self.key_prefix) else self.key_prefix
        start = f"{self._namespace}{key_prefix or self._fallback_key_prefix}"
        if len(start.encode()) > START_BYTES_MAX:
            raise ValueError(f"the key prefix is too long: with '{self._namespace}' before it, it may have {START_BYTES_MAX} bytes")
        return start

    def _name(self, key: str) -> str:
        return _shortened(f"{self._start()}{key}")

    def _names(self, keys: Sequence[str]) -> list[str]:
        start = self._start()
        return [_shortened(f"{start}{key}") for key in keys]

    def _ttl_s(self, timeout: Timeout) -> int:
        """0 for no expiry, and negative for a value that has expired already."""
        seconds = self._normalize_timeout(timeout)
        return 0 if seconds == -1 else min(seconds, wire.TTL_MS_MAX // 1000)

    def _dump(self, value: Any) -> bytes:
        stored = self.serializer.dumps(value)
        # Some serializers log their error and return None, which the client would store as JSON's `null`.
        if stored is None:
            raise TypeError(f"{type(self.serializer).__name__} cannot serialize this value of type {type(value).__name__}")
        return stored

    def _load(self, stored: bytes | None) -> Any:
        return None if stored is None else self.serializer.loads(stored)

    def _is_session(self, key: str) -> bool:
        """Flask-Session tells a backend nothing about a value. But it calls during a request, whose application knows its key prefix."""
        flask = sys.modules.get("flask")
        if not (flask and flask.has_app_context()):
            return False
        sessions = flask.current_app.session_interface
        return getattr(sessions, "cache", None) is self and str(key).startswith(getattr(sessions, "key_prefix", ""))

    def _read(self, key: str) -> bytes | None:
        name = self._name(key)
        if self._is_session(key):
            # By default each request writes its session. A copy would never be used, and that write would wait for its holder.
            return self._wait(partial(self._cache.get, name))
        got = self._reader.hit(name) or self._wait(partial(self._reader.fetch, name))
        return got.value

    def _count_deleted(self, keys: Sequence[str]) -> int:
        """Deletes the keys, and returns how many of them existed."""

        async def delete_together(names: Sequence[str]) -> int:
            return sum(await asyncio.gather(*map(self._delete_if_present, names)))

        names = self._names(keys)
        batches = (names[first : first + wire.MULTI_MAX] for first in range(0, len(names), wire.MULTI_MAX))
        return sum(self._repeat(partial(delete_together, batch)) for batch in batches)

    async def _delete_if_present(self, name: str) -> bool:
        try:
            await self._cache.delete(name, only_if="Present")
        except ConditionFailed:
            return False
        return True

    def _repeat(self, write: Callable[[], Awaitable[A]]) -> A:
        """As `_wait`, for a write that does no harm twice, and so can outlast the death of its node."""
        return self._wait(partial(repeated, write, self._t.caller.deadline_s))

    def _wait(self, call: Callable[[], Awaitable[A]]) -> A:
        return wait_for(self._t.caller, call)


def _shortened(name: str) -> str:
    """A key that is too long for the cluster keeps its start, by which `clear` finds it, and ends with its hash."""
    raw = name.encode()
    if len(raw) <= wire.KEY_BYTES_MAX:
        return name
    return f"{raw[:START_BYTES_MAX].decode(errors='ignore')}#{hashlib.sha256(raw).hexdigest()}"
