"""A cache backend for Django.

    CACHES = {"default": {"BACKEND": "trine.django.TrineCache", "LOCATION": "node1,node2,node3"}}

Reads come from near copies. Every write waits for a majority and may go to any node, so that a site outlives the loss of one.

Values are pickled, except for integers, which the cluster adds to. Its addition makes a missing key, without expiry, where Django demands
an error. So an integer is stored with `BIAS` on top: a number without it is an orphan, made by an `incr` whose key had just gone, and counts
as absent.
"""

from __future__ import annotations

import asyncio
import hashlib
import pickle
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from . import wire
from .app import Trine, connect
from .errors import ConditionFailed, NotANumber
from .hold import ms
from .portal import PORTAL
from .routes import Backoff
from .writes import condition

A = TypeVar("A")

BIAS = 2**62
# Larger integers are pickled, so that a sum neither overflows nor looks like an orphan.
COUNTER_MAX = 2**59
PREFIX_BYTES_MAX = 256
# Django makes a backend for each thread, and under ASGI for each request. Those with the same settings share connections and copies.
_CLIENTS: dict[str, Trine] = {}


def _is_counter(value: object) -> bool:
    return type(value) is int and abs(value) <= COUNTER_MAX


def _dump(value: Any) -> bytes:
    return b"%d" % (value + BIAS) if _is_counter(value) else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _load(stored: bytes) -> Any:
    return pickle.loads(stored) if stored.startswith(pickle.PROTO) else int(stored) - BIAS


def _live(stored: bytes | None) -> bytes | None:
    """What is stored, unless it is an orphan."""
    return stored if stored and (stored.startswith(pickle.PROTO) or int(stored) > BIAS // 2) else None


async def _each(call: Callable[[A], Awaitable[object]], items: Sequence[A]) -> None:
    for start in range(0, len(items), wire.MULTI_MAX):
        for result in await asyncio.gather(*map(call, items[start : start + wire.MULTI_MAX]), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result


class TrineCache(BaseCache):  # type: ignore[misc]
    """`LOCATION` has the endpoints. `OPTIONS` has the other arguments of `trine.connect`, and `prefix`, which begins all keys."""

    def __init__(self, location: str | Sequence[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        options = {"cache_any": True, **params.get("OPTIONS", {})}
        self._prefix: str = options.pop("prefix", "django:")
        if not isinstance(self._prefix, str) or not 1 <= len(self._prefix.encode()) <= PREFIX_BYTES_MAX:
            raise ImproperlyConfigured(f"the prefix of a TrineCache is a text of 1 to {PREFIX_BYTES_MAX} bytes, not {self._prefix!r}")
        settings = repr((location, options))
        try:
            self._t = _CLIENTS.get(settings) or _CLIENTS.setdefault(settings, connect(location, **options))
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the OPTIONS of a TrineCache are `prefix` and the arguments of `trine.connect`: {error}") from error

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        stored = self._near(self._name(key, version))
        return default if stored is None else _load(stored)

    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._near(self._name(key, version)) is not None

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {self._name(key, version): key for key in keys}
        return {names[name]: _load(stored) for name, stored in PORTAL.wait(self._t.cache.get_many(names)).items() if _live(stored)}

    def set(self, key: str, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        PORTAL.wait(self._write(self._name(key, version), _dump(value), timeout))

    def set_many(self, data: Mapping[str, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[str]:
        values = {self._name(key, version): _dump(value) for key, value in data.items()}
        PORTAL.wait(_each(lambda name: self._write(name, values[name], timeout), list(values)))
        return []

    def add(self, key: str, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, stored = self._name(key, version), _dump(value)
        for got in self._attempts(name):
            if _live(got.value):
                break
            if PORTAL.wait(self._write(name, stored, timeout, "Absent" if got.value is None else got.version)):
                return True
        return False

    def touch(self, key: str, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._name(key, version)
        for got in self._attempts(name):
            if not _live(got.value):
                break
            if PORTAL.wait(self._write(name, got.value, timeout, got.version)):
                return True
        return False

    def incr(self, key: str, delta: Any = 1, version: int | None = None) -> Any:
        name = self._name(key, version)
        for got in self._attempts(name):
            stored = _live(got.value)
            if stored is None:
                break
            total = _load(stored) + delta
            if stored.isdigit() and _is_counter(delta) and _is_counter(total):
                with suppress(NotANumber):  # Somebody has just written something else.
                    added: wire.Added = PORTAL.wait(self._t.call(wire.Add(name, delta, through=True)))
                    if added.sum > BIAS // 2:
                        return added.sum - BIAS
                    PORTAL.wait(self._write(name, None, only_if=added.version))
            elif PORTAL.wait(self._write(name, _dump(total), DEFAULT_TIMEOUT, got.version)):
                return total
        raise ValueError(f"Key '{key}' not found")

    def delete(self, key: str, version: int | None = None) -> bool:
        return bool(PORTAL.wait(self._write(self._name(key, version), None, only_if="Present")))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        PORTAL.wait(_each(lambda name: self._write(name, None), [self._name(key, version) for key in keys]))

    def clear(self) -> None:
        PORTAL.wait(self._t.cache.delete_prefix(self._prefix))

    # Django builds these four from single reads and writes, which is slow, and for `aincr` not atomic.

    async def aincr(self, key: str, delta: Any = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(self, data: Mapping[str, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[str]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    def _name(self, key: str, version: int | None) -> str:
        name = f"{self._prefix}{self.make_and_validate_key(key, version)}"
        raw = name.encode()
        return name if len(raw) <= wire.KEY_BYTES_MAX else f"{self._prefix}#{hashlib.sha256(raw).hexdigest()}"

    def _near(self, name: str) -> bytes | None:
        near = self._t.near
        return _live((near._hit(name) or PORTAL.wait(near._fetch(name))).value)

    def _attempts(self, name: str) -> Iterator[wire.Got]:
        """Reads the key for each attempt of a conditional write, until the deadline."""
        until, backoff = time.monotonic() + self._t._caller.deadline_s, Backoff()
        while time.monotonic() < until:
            yield PORTAL.wait(self._t.cache.read(name))
            time.sleep(backoff.next())
        raise ConditionFailed(f"others have written '{name}' before each attempt")

    async def _write(self, name: str, stored: bytes | None, timeout: float | None = None, only_if: wire.Version | wire.OnlyIf = "Anything") -> bool:
        """Deletes the key if there is no value or no time. Returns whether the condition held."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        try:
            if stored is None or (seconds is not None and seconds <= 0):
                await self._t.call(wire.Delete(name, condition(only_if), through=True))
            else:
                await self._t.call(wire.Put(name, stored, condition(only_if), ms(min(seconds or 0, wire.TTL_MS_MAX / 1000)), through=True))
        except ConditionFailed:
            return False
        return True
