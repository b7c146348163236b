"""A cache backend for Django.

    CACHES = {"default": {"BACKEND": "trine.django.TrineCache", "LOCATION": "trine://node1/node2/node3"}}

Reads come from the client-side cache. Every write waits for a majority and may go to any node, so that a site outlives the loss of one.
A full cache may evict the values, except counters: after an addition or a `touch`, an integer is not evictable. Sessions and the keys from
`add` are evicted last.

Code that uses Django's cache knows nothing of jobs and locks, so their loss stops no write here. It also expects a dead cache to fail fast.

Values are pickled, except for integers, which the cluster adds to. An integer is stored with `BIAS` on top. A number without it is an
orphan, which counts as absent: an `incr` of version 0.5.0 or earlier could leave one if its key had just gone.
`large` compresses a value above the cluster's size limit.
"""

from __future__ import annotations

import hashlib
import pickle
import time
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

try:
    from asgiref.sync import sync_to_async
    from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache  # type: ignore[import-untyped]
    from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("trine.django needs Django: pip install 'trine[django]'", name=missing.name) from missing

from .. import wire
from .._cache.backends import EVICT_LAST, wait_for
from .._cache.batches import KeyWrite, delete_present, write_each
from .._cache.fill import LOG
from .._cache.large import follow_ttl, in_parts, tidy
from .._cache.references import is_internal
from .._cache.uncommitted_rows import sees_uncommitted_rows
from .._client.repeating import repeated
from .._client.routes import Backoff
from .._leases.hold import ms
from ..app import Trine, connect
from ..cached import MISS
from ..errors import ConditionFailed, DeadlineExceeded, Forbidden, NotANumber, NotDone, TooLarge, TrineError, Unknown, Unreachable
from ..writes import condition
from .eviction import content_type_for
from .large import NotStored, is_large, shrink
from .patterns import KeyPattern
from .settings import read_location, warn_of_overlaps

if TYPE_CHECKING:
    from .lock import CacheLock

A = TypeVar("A")

BIAS = 2**62
# Larger integers are pickled, so that a sum neither overflows nor looks like an orphan.
COUNTER_MAX = 2**59
# `incr` adds at most this much without a look at the counter. A million such steps beyond `COUNTER_MAX` still do no harm.
BLIND_STEP_MAX = 2**40
# Django makes a backend for each thread, and under ASGI for each request. Those with the same settings share connections and copies.
_CLIENTS: dict[str, Trine] = {}


def _is_counter(value: object) -> bool:
    return type(value) is int and abs(value) <= COUNTER_MAX


def _dump(value: Any) -> bytes:
    return b"%d" % (value + BIAS) if _is_counter(value) else shrink(pickle.dumps(value, pickle.HIGHEST_PROTOCOL))


def _try_dump(value: Any) -> bytes | Exception:
    try:
        return _dump(value)
    except Exception as error:  # noqa: BLE001 - `_replace` raises it
        return error


def _load(stored: bytes | None) -> Any:
    """`MISS` also for a value whose class this release no longer has."""
    try:
        if stored is None:
            return MISS
        return pickle.loads(stored) if stored.startswith(pickle.PROTO) else int(stored) - BIAS
    except (AttributeError, ImportError, TypeError, ValueError, LookupError, EOFError, pickle.UnpicklingError, zlib.error):
        return MISS


def _live(stored: bytes | None) -> bytes | None:
    """The stored value, unless it is an orphan or another program's."""
    if not stored or stored.startswith(pickle.PROTO):
        return stored or None
    is_counter = stored.isdigit() and len(stored) < 20 and int(stored) > BIAS // 2
    return stored if is_counter else None


def _seconds(timeout: Any, unit_s: float) -> Any:
    """A timeout in seconds, where a number counts units of `unit_s` seconds. None and `DEFAULT_TIMEOUT` stay as they are."""
    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    return timeout * unit_s if isinstance(timeout, (int, float)) else timeout


def _seconds_until(when: datetime | float, unit_s: float) -> float:
    return (when.timestamp() if isinstance(when, datetime) else when * unit_s) - time.time()


class _Tolerance:
    """Surrounds an operation. With `IGNORE_EXCEPTIONS`, it logs and swallows the errors that pass by themselves, but no refusal.

    It always does so for `NotStored`.
    """

    def __init__(self, operation: str, ignores: bool) -> None:
        self._operation, self._ignores = operation, ignores

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> bool:
        if isinstance(error, NotStored):
            error.warn()
            return True
        if not (self._ignores and isinstance(error, (NotDone, Unknown))):
            return False
        LOG.warning("an error of %s is ignored: %s", self._operation, error)
        return True


class TrineCache(BaseCache):  # type: ignore[misc]
    """`LOCATION` has a `trine://` URL or the endpoints, and may end with a number such as `/1`, which keeps this cache apart from others.
    `OPTIONS` has the other arguments of `trine.connect`, and two of its own.

    prefix: Begins all keys, in place of that number. The prefix of a URL comes before it.
    IGNORE_EXCEPTIONS: While the cluster is unavailable, a read is a miss and a write is dropped, with a warning in the log.

    The default prefix is `django:`. `node1,node2,node3/2` has the prefix `django-2:`, and `/0` has the default. `clear` deletes every key
    with the prefix, regardless of `KEY_PREFIX`, so give each site and each cache its own. The `trine.cache` logger warns if one cache of a
    project would clear another by accident.

    `IGNORE_EXCEPTIONS` turns a `NotDone` or `Unknown` error into a warning of that logger. A `Refused` error, such as a wrong token, is
    still raised. The global setting `DJANGO_REDIS_IGNORE_EXCEPTIONS` does not apply.

    After an ignored error, `get`, `get_many`, `has_key` and `get_or_set` see a miss. `set`, `add`, `touch`, `expire`, `persist` and
    `delete` return False. `ttl`, `delete_many` and `delete_pattern` return 0, and `incr` and `decr` return None. `keys` returns those found
    before the error, and `set_many` reports all its keys as failed.
    """

    def __init__(self, location: str | Sequence[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        url, self._prefix, _ = read_location(location, options)
        options.pop("prefix", None)
        self._ignores_outages = bool(options.pop("IGNORE_EXCEPTIONS", False))
        options = url.adapter_options(**options)
        settings = repr(options)
        if settings not in _CLIENTS:
            warn_of_overlaps()
        try:
            self._t = _CLIENTS.get(settings) or _CLIENTS.setdefault(settings, connect(**options))
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the OPTIONS of a TrineCache are `prefix`, `IGNORE_EXCEPTIONS` and the arguments of `trine.connect`: {error}") from error

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        value = _load(self._near(self._name(key, version)))
        return default if value is MISS else value

    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._near(self._name(key, version)) is not None

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {self._name(key, version): key for key in keys}
        found = {}
        with self._tolerating("get_many"):
            found = {name: _live(stored) for name, stored in self._near_many(names).items()}
        return {names[name]: value for name, stored in found.items() if (value := _load(stored)) is not MISS}

    def set(
        self, key: str, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None, *, nx: bool = False, xx: bool = False
    ) -> bool:
        """Returns whether it has written. With `nx` the key has to be absent, and with `xx` present."""
        if nx and xx:
            raise ValueError("a key cannot be both absent and present: pass `nx` or `xx`")
        if nx:
            return self.add(key, value, timeout, version)
        name, content_type = self._name(key, version), content_type_for(key)
        with self._tolerating("set"):
            if xx:
                try:
                    return self._write_if("Present", name, _dump(value), timeout, content_type=content_type)
                except NotStored:
                    self._write_if("Present", name, None)
                    raise
            entries = {name: _try_dump(value)}
            return not self._wait(lambda: self._replace(entries, timeout, {name: content_type}))
        return False

    def set_many(self, data: Mapping[str, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[str]:
        keys = {self._name(key, version): key for key in data}
        entries = {name: _try_dump(data[key]) for name, key in keys.items()}
        content_types = {name: content_type_for(key) for name, key in keys.items()}
        with self._tolerating("set_many"):
            return [keys[name] for name in self._wait(lambda: self._replace(entries, timeout, content_types))]
        return list(data)

    def add(self, key: str, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Such a key often serves as a lock, or records that something was done, so a full cache evicts it last."""
        return self._set_if_absent(key, value, timeout, version, EVICT_LAST)

    # Django builds these two from `add`, but their values can be computed again.

    def get_or_set(self, key: str, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        if (value := self.get(key, MISS, version=version)) is not MISS:
            return value
        value = default() if callable(default) else default
        # A plain default is stored like a value of `set`. It may be the start of a counter, which has to exist for `incr`.
        if callable(default) and sees_uncommitted_rows():
            return value
        self._set_if_absent(key, value, timeout, version, content_type_for(key))
        # Another caller may have stored its value first.
        return self.get(key, value, version=version)

    async def aget_or_set(self, key: str, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        if (value := await self.aget(key, MISS, version=version)) is not MISS:
            return value
        value = default() if callable(default) else default
        await sync_to_async(self._set_if_absent)(key, value, timeout, version, content_type_for(key))
        return await self.aget(key, value, version=version)

    def touch(self, key: str, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._name(key, version)
        with self._tolerating("touch"):
            if not (stored := _live(self._wait(partial(self._t.cache.get, name)))):
                return False
            write = self._request(name, stored, timeout)
            if isinstance(write, wire.Delete):
                return self._write_if("Present", name, None)
            if stored.isdigit():
                # Adding 0 protects the counter from eviction. A new time to live alone would leave it evictable.
                self._add(name, 0)
            exists = self._wait(partial(self._set_ttl, name, write.ttl_ms))
            if is_large(stored):
                self._wait(partial(follow_ttl, self._t.caller, name))
            return exists
        return False

    def incr(self, key: str, delta: Any = 1, version: int | None = None, *, ignore_key_check: bool = False) -> Any:
        """With `ignore_key_check`, a missing key counts as 0 and gets no expiry.

        An existing key keeps its expiry: exactly for an integer no larger than 2^59, and to within a round trip for any other number.
        """
        name = self._name(key, version)
        with self._tolerating("incr"):
            is_small_step = type(delta) is int and abs(delta) <= BLIND_STEP_MAX
            total = self._add(name, delta) if is_small_step else None
            if total is None:
                total = self._read_and_add(name, delta, creates=ignore_key_check)
            elif not _is_counter(total):
                # The sum is stored, and only has to become a pickle. If that fails, the next addition tries again.
                with suppress(TrineError):
                    self._read_and_add(name, 0, creates=False)
            if total is MISS:
                raise ValueError(f"Key '{key}' not found")
            return total
        return None

    def incr_version(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Keeps the key's expiry, as django-redis does."""
        old: int = self.version if version is None else version
        timeout = self.default_timeout
        # The time is read first, because a key that has just expired would seem to have no expiry.
        with self._tolerating("incr_version"):
            timeout = self._wait(partial(self._time_left, self._name(key, old)))
        if (value := self.get(key, MISS, old)) is MISS:
            raise ValueError(f"Key '{key}' not found")
        self.set(key, value, timeout, old + delta)
        self.delete(key, old)
        return old + delta

    async def aincr_version(self, key: str, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr_version)(key, delta, version)

    def delete(self, key: str, version: int | None = None) -> bool:
        with self._tolerating("delete"):
            return self._write_if("Present", self._name(key, version), None)
        return False

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> int | None:
        """Returns how many of the keys existed. Django requires None for no keys."""
        names = {self._name(key, version) for key in keys}
        with self._tolerating("delete_many"):
            return self._delete(iter(names)) if names else None
        return 0

    def clear(self) -> None:
        caller = self._t.caller
        delete = wire.DeletePrefix(self._prefix)
        with self._tolerating("clear"):
            try:
                self._wait(lambda: repeated(lambda: caller.call(delete), caller.deadline_s))
            except DeadlineExceeded:  # There are many keys.
                self._wait(lambda: repeated(lambda: caller.call(delete, wire.DEADLINE_MS_MAX / 1000), caller.deadline_s))

    # The extensions of django-redis. Their `itersize` and `sleep` tune how Redis is polled, and have no effect here.

    def ttl(self, key: str, version: int | None = None) -> int | None:
        """The seconds until the key expires: None if it never does, and 0 if it is absent."""
        left_ms = self.pttl(key, version)
        return left_ms and round(left_ms / 1000)

    def pttl(self, key: str, version: int | None = None) -> int | None:
        """As `ttl`, in milliseconds."""
        request = wire.GetTtl(self._name(key, version))
        with self._tolerating("ttl"):
            left = self._wait(lambda: self._t.call(request))
            if left.ttl_ms:
                return left.ttl_ms
            # An orphan has no time to live either, but counts as absent.
            if left.version is not None and self.has_key(key, version):
                return None
        return 0

    def expire(self, key: str, timeout: float | timedelta, version: int | None = None) -> bool:
        return self.touch(key, _seconds(timeout, 1), version)

    def pexpire(self, key: str, timeout: float | timedelta, version: int | None = None) -> bool:
        return self.touch(key, _seconds(timeout, 0.001), version)

    def expire_at(self, key: str, when: float | datetime, version: int | None = None) -> bool:
        return self.touch(key, _seconds_until(when, 1), version)

    def pexpire_at(self, key: str, when: float | datetime, version: int | None = None) -> bool:
        return self.touch(key, _seconds_until(when, 0.001), version)

    def persist(self, key: str, version: int | None = None) -> bool:
        """Removes the key's expiry, and returns whether it had one."""
        return bool(self.pttl(key, version)) and self.touch(key, None, version)

    def keys(self, search: str, version: int | None = None) -> list[str]:
        return list(self.iter_keys(search, version=version))

    def iter_keys(self, search: str, itersize: int | None = None, *, version: int | None = None) -> Iterator[str]:
        """The keys that match a pattern. It reads the names of all keys that begin with the text before the first wildcard.

        Patterns are those of Redis, and need the permission `cache:look`. One that starts with `*` scans the whole cache. A key longer than
        1 KiB is stored under its hash, so `keys` omits it, and every `delete_pattern` deletes it.
        """
        pattern = self._pattern(search, version)
        with self._tolerating("keys"):
            yield from (key for name in self._names(pattern.start) if (key := pattern.key_of(name)) is not None)

    def delete_pattern(self, pattern: str, version: int | None = None, prefix: str | None = None, *, itersize: int | None = None) -> int:
        """Deletes the keys that match, and returns their number. `prefix` replaces `KEY_PREFIX`."""
        wanted = self._pattern(pattern, version, prefix)
        with self._tolerating("delete_pattern"):
            # Any key that is stored under its hash may match, and a miss does less harm than a stale value.
            hashed = KeyPattern("[0-9a-f]" * 64, self._hashed_name)
            self._delete_matches(hashed)
            return self._delete_matches(wanted)
        return 0

    def lock(
        self,
        key: str,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        *,
        thread_local: bool = True,
    ) -> CacheLock:
        """A lock that ends at its release or after `timeout` seconds. It raises errors even with `IGNORE_EXCEPTIONS`.

        It has the methods of redis-py's lock. As with Redis, it ends at its `timeout` even if its holder still works, and without a
        `timeout` it outlives a killed holder. In new code, prefer `t.lock`, which renews itself while its holder lives.

        If `acquire()` or the end of a `with` fails in an outage, the process frees the lock when the cluster is back. `delete` and `clear`
        remove it, but a full cache does not. It raises `LockError` and `LockNotOwnedError` of `trine.django.lock`, which are subclasses of
        redis-py's if that is installed.
        """
        from .lock import CacheLock  # It imports redis-py if that is installed, which is slow.

        return CacheLock(self._t, self._wait, self._name(key, version), timeout, blocking, blocking_timeout, thread_local)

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
        """The cluster's key for a key of Django. One that would be too long is replaced by its hash."""
        name = f"{self._prefix}{self.make_and_validate_key(key, version)}"
        raw = name.encode()
        return name if len(raw) <= wire.KEY_BYTES_MAX else self._hashed_name(hashlib.sha256(raw).hexdigest())

    def _hashed_name(self, digest: str) -> str:
        return f"{self._prefix}#{digest}"

    def _pattern(self, pattern: str, version: int | None, key_prefix: str | None = None) -> KeyPattern:
        key_prefix = self.key_prefix if key_prefix is None else key_prefix
        version = self.version if version is None else version
        return KeyPattern(pattern, lambda key: f"{self._prefix}{self.key_func(key, key_prefix, version)}")

    def _names(self, start: str) -> Iterator[str]:
        """Unlike `Cache.keys`, it goes to the event loop once for each page, and not for each key."""
        if len(start.encode()) > wire.KEY_BYTES_MAX:
            return
        for group in range(self._wait(self._t.caller.groups)):
            after, more = "", True
            while more:
                names, more = self._wait(partial(self._t.call, wire.ListKeys(group, start, after)))
                yield from (name for name in names if not is_internal(name))
                after = names[-1] if names else after

    def _delete_matches(self, pattern: KeyPattern) -> int:
        return self._delete(name for name in self._names(pattern.start) if pattern.key_of(name) is not None)

    def _delete(self, names: Iterator[str]) -> int:
        caller, deleted = self._t.caller, 0
        while batch := list(islice(names, wire.MULTI_MAX)):
            deleted += self._wait(partial(repeated, partial(delete_present, caller, batch), caller.deadline_s))
            self._wait(partial(tidy, caller, batch))
        return deleted

    def _tolerating(self, operation: str) -> _Tolerance:
        return _Tolerance(operation, self._ignores_outages)

    def _wait(self, work: Callable[[], Awaitable[A]]) -> A:
        """Every request of the backend is made through this."""
        return wait_for(self._t.caller, work)

    def _set_if_absent(self, key: str, value: Any, timeout: float | None, version: int | None, content_type: str) -> bool:
        name = self._name(key, version)
        with self._tolerating("add"):
            stored = _dump(value)
            for got in self._attempts(name):
                if _load(_live(got.value)) is not MISS:
                    break
                if self._write_if("Absent" if got.value is None else got.version, name, stored, timeout, content_type=content_type):
                    return True
        return False

    async def _replace(self, entries: Mapping[str, bytes | Exception], timeout: float | None, content_types: Mapping[str, str]) -> list[str]:
        """Returns the names whose values are too large. After any failure the old value goes: Django's sessions log an error, and would go
        on reading it.
        """
        values = {name: stored for name, stored in entries.items() if isinstance(stored, bytes)}
        errors = {name: error for name, error in entries.items() if isinstance(error, Exception)}
        try:
            for name in [name for name, stored in values.items() if is_large(stored)]:
                try:
                    await self._send_one(self._request(name, values[name], timeout, content_type=content_types[name]))
                except NotStored as refusal:
                    errors[name] = refusal
            small = {name: stored for name, stored in values.items() if not is_large(stored)}
            writes = [self._request(name, stored, timeout, content_type=content_types[name]) for name, stored in small.items()]
            await self._send([*writes, *(self._request(name, None) for name in errors)])
        except Unreachable:
            raise
        except Exception:
            with suppress(TrineError):
                await self._send([self._request(name, None) for name in entries])
            raise
        await tidy(self._t.caller, small.keys() | errors.keys())
        for error in errors.values():
            if not isinstance(error, NotStored):
                raise error
            error.warn()
        return list(errors)

    def _near(self, name: str) -> bytes | None:
        """The stored value, read through the client-side cache."""
        reader = self._t.near.reader
        if got := reader.hit(name):
            return _live(got.value)
        with self._tolerating("get"):
            return _live(self._wait(lambda: reader.fetch(name)).value)
        return None

    def _near_many(self, names: Iterable[str]) -> dict[str, bytes]:
        """The stored values of the keys that exist. Only those without a copy in this process are fetched, together."""
        reader = self._t.near.reader
        entries = {name: reader.hit(name) for name in names}
        if missed := [name for name, got in entries.items() if got is None]:
            entries.update(self._wait(partial(reader.fetch_many, missed)))
        return {name: got.value for name, got in entries.items() if got and got.value}

    def _attempts(self, name: str) -> Iterator[wire.Got]:
        """Reads the key for each attempt of a conditional write. There is no last one: an attempt fails only if another write succeeds."""
        backoff = Backoff()
        while True:
            yield self._wait(lambda: self._t.cache.read(name))
            time.sleep(backoff.next())

    def _add(self, name: str, delta: int) -> int | None:
        """The sum, or None if the key is missing or has no counter."""
        request = wire.WriteKey({"Add": wire.Add(name, delta, through=True)}, if_exists=True)
        with suppress(ConditionFailed, NotANumber):
            added = self._wait(lambda: self._t.call(request))
            if added.sum and added.sum > BIAS // 2:
                return added.sum - BIAS
            # It is an orphan, which further additions could make look like a counter.
            self._write_if(added.version, name, None)
        return None

    def _read_and_add(self, name: str, delta: Any, *, creates: bool) -> Any:
        """Adds to a number of any kind, and returns the sum. `MISS` if the key is missing, unless it `creates` that."""
        for got in self._attempts(name):
            stored = _live(got.value)
            if stored is None or (value := _load(stored)) is MISS:
                if not creates:
                    break
                if self._write_if("Absent" if got.value is None else got.version, name, _dump(delta), evictable=False):
                    return delta
                continue
            total = value + delta
            if stored.isdigit() and _is_counter(delta) and _is_counter(total):
                if (total := self._add(name, delta)) is not None:
                    return total
            else:
                new_value = _dump(total)
                timeout = self._wait(partial(self._time_left, name))
                if self._write_if(got.version, name, new_value, timeout, evictable=False):
                    return total
        return MISS

    async def _time_left(self, name: str) -> float | None:
        """The timeout with which a write keeps the expiry of a key. `keep_ttl` would also keep a counter evictable."""
        asked = time.monotonic()
        left = await self._t.caller.call(wire.GetTtl(name))
        if not left.ttl_ms:
            return None
        # About one round trip passes until the write. Without this, a busy counter would keep putting its expiry off.
        round_trip_s = time.monotonic() - asked
        return max(left.ttl_ms / 1000 - round_trip_s, 0.001)

    async def _set_ttl(self, name: str, ttl_ms: int) -> bool:
        """Returns whether the key exists."""
        caller = self._t.caller
        request = wire.SetTtl(name, ttl_ms)
        try:
            await repeated(lambda: caller.call(request), caller.deadline_s)
        except ConditionFailed:
            return False
        return True

    def _request(
        self, name: str, stored: bytes | None, timeout: float | None = None, only_if: wire.Version | wire.OnlyIf = "Anything", content_type: str = ""
    ) -> KeyWrite:
        """The request that stores a value, or that deletes the key if `stored` is None or the timeout is not positive."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if stored is None or (seconds is not None and seconds <= 0):
            return wire.Delete(name, condition(only_if), through=True)
        return wire.Put(name, stored, condition(only_if), ms(min(seconds or 0, wire.TTL_MS_MAX / 1000)), through=True, content_type=content_type)

    async def _send(self, writes: Sequence[KeyWrite], evictable: bool = True) -> None:
        caller = self._t.caller
        await repeated(lambda: write_each(caller, writes, evictable=evictable), self._repeat_for_s(writes))

    def _repeat_for_s(self, writes: Sequence[KeyWrite]) -> float:
        # The writes of `add` and `incr` are not repeated. After a lost answer, the repetition would fail its condition because of the first
        # attempt, and the caller would take that for another client's write.
        is_harmless = all(write.only_if in ("Anything", "Present") for write in writes)
        return self._t.caller.deadline_s if is_harmless else 0

    async def _send_one(self, write: KeyWrite, evictable: bool = True) -> None:
        if isinstance(write, wire.Put) and is_large(write.value):
            await repeated(partial(self._send_in_parts, write), self._repeat_for_s([write]))
        else:
            await self._send([write], evictable)
            await tidy(self._t.caller, (write.key,))

    async def _send_in_parts(self, put: wire.Put) -> None:
        try:
            async with in_parts(self._t.caller, put, evictable=True) as reference:
                await write_each(self._t.caller, [reference], evictable=True)
        except (TooLarge, Forbidden) as error:
            raise NotStored(error.message) from error

    def _write_if(
        self,
        only_if: wire.Version | wire.OnlyIf,
        name: str,
        stored: bytes | None,
        timeout: float | None = None,
        evictable: bool = True,
        content_type: str = "",
    ) -> bool:
        """Stores a value, or for None deletes the key, on a condition. Returns whether the condition held."""
        write = self._request(name, stored, timeout, only_if, content_type)
        try:
            self._wait(partial(self._send_one, write, evictable))
        except ConditionFailed:
            return False
        return True
