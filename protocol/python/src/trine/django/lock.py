"""The lock of `cache.lock`, with the interface of redis-py's.

It is a key with its owner's token, and not one of Trine's locks. Programs rely on that: they let it expire at its `timeout`, look at it with
`has_key` and `ttl`, and break it with `delete`. Unlike a key from `add`, it is not evictable.

A lock without a `timeout` never expires. So whenever the key may be stored and nobody is left to release it, as after a lost answer or an
interrupted `with` (see `trine._leases.scope`), a background task deletes it if it has our token.
"""

from __future__ import annotations

import asyncio
import importlib
import math
import pickle
import secrets
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from .. import wire
from .._cache.batches import KeyWrite, write_each
from .._leases.hold import ms
from .._leases.scope import Scope, scope_of, watched
from .._runtime.portal import PORTAL
from .._runtime.within import within
from ..app import Trine
from ..cache import repeated
from ..errors import ConditionFailed, NotDone, OutcomeUnknown, Refused, TrineError, Unknown
from ..writes import condition

if TYPE_CHECKING:
    from typing_extensions import Self

# A watch outlasts any outage, so a waiter reads the key again after this time, which raises the error.
WATCH_S = 1.0
# All versions of Python have to store a token as the same bytes.
PICKLE_PROTOCOL = 4
# With Redis as main memory, the nodes keep a value of this type themselves, so that Redis cannot evict or lose it.
CONTENT_TYPE = "application/x-trine-lock"


def _base(name: str) -> Any:
    """The exception of redis-py with this name, which a program that comes from django-redis catches, or else `ValueError`."""
    try:
        return getattr(importlib.import_module("redis.exceptions"), name)
    except ImportError:
        return ValueError


class LockError(_base("LockError")):  # type: ignore[misc]
    """The lock could not be acquired, or is used in a wrong way."""


class LockNotOwnedError(LockError, _base("LockNotOwnedError")):  # type: ignore[misc]
    """The lock has expired or was deleted."""


def _stored(token: str | bytes) -> bytes:
    return pickle.dumps(token.encode() if isinstance(token, str) else token, PICKLE_PROTOCOL)


class CacheLock:
    """Made by `TrineCache.lock`."""

    def __init__(
        self,
        t: Trine,
        wait: Callable[[Callable[[], Awaitable[Any]]], Any],
        name: str,
        timeout: float | None,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
    ) -> None:
        self._t, self._wait = t, wait
        self.name = name
        self.timeout = timeout
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        self.local.token = None
        # The scopes of the `with` blocks that hold the lock, by their stored token.
        self._scopes: dict[bytes, Scope] = {}

    def __enter__(self) -> Self:
        scope = scope_of(self)
        # The `acquire` of a subclass or a mock has to be called, although it cannot take the scope.
        is_overridden = getattr(self.acquire, "__func__", None) is not CacheLock._own_acquire
        is_acquired = self.acquire() if is_overridden else self._acquire(scope, self.blocking, self.blocking_timeout, None)
        if not is_acquired:
            raise LockError(f"the lock '{self.name}' did not become free in time")
        return self

    @watched
    def __exit__(self, *_: object, _scope: Scope | None = None) -> None:
        token = self._token()
        try:
            self.release()
        except LockError:
            raise
        except BaseException:
            PORTAL.finish(partial(self._abandon, _stored(token)))  # No caller is left that would try again.
            raise
        self._close_scope(_stored(token))  # The `release` of a subclass may leave the key to its timeout.

    def acquire(
        self, sleep: float | None = None, blocking: bool | None = None, blocking_timeout: float | None = None, token: str | bytes | None = None
    ) -> bool:
        """Returns whether it has got the lock. `sleep` has no effect, because a waiter is told of a release."""
        blocks = self.blocking if blocking is None else blocking
        wait_s = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        return self._acquire(None, blocks, wait_s, token)

    _own_acquire = acquire

    def _acquire(self, scope: Scope | None, blocks: bool, wait_s: float | None, token: str | bytes | None) -> bool:
        until = math.inf if wait_s is None else time.monotonic() + wait_s
        while not self._try_acquire(scope, token):
            if not (blocks and self._wait(partial(self._becomes_free, until))):
                return False
        return True

    def _try_acquire(self, scope: Scope | None, given_token: str | bytes | None) -> bool:
        token = given_token or secrets.token_hex(16).encode()
        stored, may_be_stored = _stored(token), False

        async def take() -> bool:
            nonlocal may_be_stored
            may_be_stored = True
            try:
                is_taken = await self._take(stored)
            except (asyncio.CancelledError, NotDone, Unknown):
                if not given_token:  # The caller's thread may be interrupted again before it calls `_abandon`.
                    self._start_clean_up(stored)
                raise
            if is_taken and scope:
                self._scopes[stored] = scope
                scope.own(partial(self._start_clean_up, stored))
            return is_taken

        try:
            is_taken: bool = self._wait(take)
            if is_taken:
                self.local.token = token
        except BaseException as error:
            # After an interruption of this thread, the event loop may be about to begin `take`.
            is_interrupted = not isinstance(error, TrineError)
            may_be_held = (may_be_stored or is_interrupted) and not isinstance(error, Refused)
            # A caller with a token of its own can release the lock, and may hold it from another attempt.
            if may_be_held and not given_token:
                PORTAL.finish(partial(self._abandon, stored))
            raise
        return is_taken

    def release(self) -> None:
        """Raises `LockNotOwnedError` if the lock has ended before. After an error of the cluster, it may be called again."""
        token = self._token()
        # This comes first. Once the key is gone, a thread that shares `local` may acquire the lock, and clearing would erase its token.
        self.local.token = None
        try:
            self.do_release(token)
        except LockError:
            raise
        except BaseException:
            self.local.token = self.local.token or token
            raise

    def do_release(self, expected_token: str | bytes) -> None:
        """Releases a lock that was acquired with this token, in any process."""
        self._wait(partial(self._release, _stored(expected_token)))

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Adds seconds to the time that is left, or replaces it."""
        stored = _stored(self._token())
        if not self.timeout:
            raise LockError("a lock without a `timeout` does not expire, so it cannot be extended")
        left_ms = 0 if replace_ttl else self._wait(lambda: self._t.call(wire.GetTtl(self.name))).ttl_ms
        self._wait(partial(self._change, stored, max(left_ms + ms(additional_time), 1)))
        return True

    def reacquire(self) -> bool:
        """Starts the `timeout` again."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    def locked(self) -> bool:
        """Whether anybody holds the lock."""
        return self._wait(self._read).value is not None

    def owned(self) -> bool:
        """Whether this object holds the lock."""
        token = getattr(self.local, "token", None)
        return token is not None and self._wait(self._read).value == _stored(token)

    def _token(self) -> str | bytes:
        token: str | bytes | None = getattr(self.local, "token", None)
        if token is None:
            raise LockError(f"the lock '{self.name}' was not acquired here: to share it between threads, pass thread_local=False")
        return token

    async def _read(self) -> wire.Got:
        return await self._t.cache.read(self.name)

    async def _write(self, write: KeyWrite) -> bool | None:
        """Whether its condition held. None if it failed after an attempt that was cut off, and which may be the reason."""
        caller, was_cut_off = self._t.caller, False

        async def attempt() -> None:
            nonlocal was_cut_off
            try:
                await write_each(caller, [write])
            except OutcomeUnknown:
                was_cut_off = True
                raise

        with suppress(ConditionFailed):
            await repeated(attempt, caller.deadline_s)
            return True
        return None if was_cut_off else False

    async def _take(self, stored: bytes) -> bool:
        is_taken = await self._write(wire.Put(self.name, stored, "Absent", ms(self.timeout or 0), through=True, content_type=CONTENT_TYPE))
        return (await self._read()).value == stored if is_taken is None else is_taken

    async def _abandon(self, stored: bytes) -> None:
        """Deletes the key in the background if it has this token. Without a timeout, it would block all others for good."""
        with suppress(asyncio.TimeoutError):  # The process may be about to end.
            await within(self._start_clean_up(stored).wait(), WATCH_S)

    def _start_clean_up(self, stored: bytes) -> asyncio.Event:
        has_checked = asyncio.Event()
        self._t.caller.spawn(self._clean_up(stored, has_checked))
        self._close_scope(stored)
        return has_checked

    def _close_scope(self, stored: bytes) -> None:
        if scope := self._scopes.pop(stored, None):
            scope.close()

    async def _release(self, stored: bytes) -> None:
        try:
            await self._change(stored, None)
        except LockNotOwnedError:
            self._close_scope(stored)
            raise
        self._close_scope(stored)

    async def _clean_up(self, stored: bytes, has_checked: asyncio.Event) -> None:
        # An interrupted write may arrive after a check has found no key, so the checks go on until its deadline has passed.
        checks_left = math.ceil(self._t.caller.deadline_s / WATCH_S) + 1
        while checks_left:
            try:
                with suppress(NotDone, Unknown):
                    await self._change(stored, None)
                    break
            except (LockNotOwnedError, Refused):
                checks_left -= 1
            finally:
                has_checked.set()
            await asyncio.sleep(WATCH_S)

    async def _becomes_free(self, until: float) -> bool:
        while (left_s := until - time.monotonic()) > 0:
            got = await self._read()
            if got.value is None:
                return True
            await self._t.cache.changed(self.name, got, wait=min(left_s, WATCH_S))
        return False

    async def _change(self, stored: bytes, ttl_ms: int | None) -> None:
        """Gives the owner's key a new time to live, or for None deletes it."""
        may_be_deleted = False
        while (got := await self._read()).value == stored:
            unchanged = condition(got.version)
            if ttl_ms is None:
                is_done = await self._write(wire.Delete(self.name, unchanged, through=True))
                may_be_deleted = is_done is None
            else:
                is_done = await self._write(wire.Put(self.name, stored, unchanged, ttl_ms, through=True, content_type=CONTENT_TYPE))
            if is_done:
                return
        if not may_be_deleted:
            raise LockNotOwnedError(f"the lock '{self.name}' has expired or was deleted")
