"""Locks and elections.

    async with t.lock("invoice/7", wait=5) as lock:     # renews itself, and cancels the body when it is lost
        await database.execute(PAY_IF_TOKEN_IS_NEWER, lock.token)

`Lock` says what to acquire, and gives the program a `Held`. Behind that, `Grant` has the state, a `Hold` renews the lease, and a `Scope`
has the lock released even if a signal handler interrupts the entry or the exit of the block.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from . import wire
from ._cache.ephemeral import EphemeralKey
from ._client.client import Caller
from ._client.routes import FAILOVER_WAIT_S_MAX
from ._leases.guards import Guard, note_acquired
from ._leases.hold import Duration, Hold, ms, owner
from ._leases.scope import Scope, Scoped, scope_of
from ._runtime.clock import lease_time
from ._runtime.within import within
from .errors import LockHeld, LockHeldByOther, LockNotHeld, Lost, NotDone, Refused, StaleToken, TrineError, Unknown
from .values.bodies import to_bytes

# How long one request for the next leader waits.
OBSERVE_S = 10.0
# No grant has this token, so an `Observe` with it is answered at once.
SEEN_NOTHING = 2**64 - 1
# A client remembers its grants of this many locks, because the holder of a lost one may never come back for it.
UNRELEASED_MAX = 4096
# How often an acquire checks whether its holder's earlier release has ended.
RELEASING_S = 0.002


def _keys(acquire: wire.Acquire) -> list[tuple[str, str]]:
    """The keys of a grant in `Caller.unreleased`: its holder, with each of its locks."""
    return [(acquire.client, lock) for lock in (acquire.lock, *acquire.also)]


class Grant:
    """The state of a lock that this program holds, which its `Held` shares with the rest of the package."""

    def __init__(self, caller: Caller, acquire: wire.Acquire, granted: wire.Granted, hold: Hold, scope: Scope) -> None:
        self.acquire = acquire
        self.granted = granted
        self.hold = hold
        self.scope = scope
        self.guard: Guard | None = None
        self.key: EphemeralKey | None = None
        # The stages of its end: the program does not rely on it any more, a release is on its way, the cluster has confirmed one.
        self.is_over = False
        self.is_releasing = False
        self.is_released = False
        self._unreleased = unreleased = caller.unreleased
        for key in _keys(acquire):
            unreleased.setdefault(key, []).append(self)
        if len(unreleased) > UNRELEASED_MAX:
            for key in list(unreleased)[: UNRELEASED_MAX // 2]:
                unreleased.pop(key, None)

    def forget(self) -> None:
        """The cluster does not have this grant any more."""
        for key in _keys(self.acquire):
            if others := [grant for grant in self._unreleased.pop(key, ()) if grant is not self]:
                self._unreleased[key] = others

    def note_release(self) -> None:
        self.is_released = True
        if not self.guard:  # There is no block whose exit would close it.
            self.scope.close()
        self.forget()

    def release(self, left: bytes = b"") -> wire.Release:
        """The request that releases this grant."""
        return wire.Release(self.acquire.lock, self.acquire.client, self.granted.token, left, self.acquire.also)

    def end_body(self) -> None:
        """From now on, the lock has no effect on the writes of the program."""
        if self.guard:
            self.guard.end()
        if self.key:
            self.key.end()

    def stop(self) -> None:
        """Nothing relies on the lock any more."""
        self.end_body()
        self.is_over = True
        self.hold.stop()


class Held:
    """A lock that this program holds."""

    def __init__(self, caller: Caller, grant: Grant) -> None:
        self._caller, self.grant = caller, grant
        self._may_be_released = False

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self.grant.acquire.lock

    @property
    def holder(self) -> str:
        """The name that the cluster knows this holder by."""
        return self.grant.acquire.client

    @property
    def token(self) -> int:
        """The fencing token. Pass it on with every write, so that a late one is rejected."""
        return self.grant.granted.token

    @property
    def previous(self) -> Sequence[wire.Previous]:
        """How the previous grant ended, unless it was a plain release: a holder that expired may have stopped half-way."""
        return self.grant.granted.previous

    @property
    def is_lost(self) -> bool:
        """Whether it is no longer certain that this program holds the lock."""
        return self.grant.is_over or self.grant.hold.why_lost is not None

    def check(self) -> None:
        """Raises `Lost` if it is no longer certain that this program holds the lock."""
        if self.grant.is_over:
            raise Lost(f"lock '{self.name}' was released")
        self.grant.hold.check()

    @property
    def is_key_lost(self) -> bool:
        """For `cache.ephemeral`: whether the lock is lost, or somebody has deleted the key or detached it from the lock."""
        return self._key().is_lost or self.is_lost

    async def wait_key_lost(self, wait: Duration | None = None) -> bool:
        """For `cache.ephemeral`: waits until somebody has deleted the key or detached it from the lock. `cache.set` puts it back.
        False if that does not happen in time. Raises `Lost` if the lock itself is lost or released.

        wait: The longest wait; None for no limit.
        """
        key = self._key()

        async def loss() -> None:
            while not self.is_key_lost:
                await key.news.wait()

        if not self.is_key_lost:
            with suppress(asyncio.TimeoutError):
                await within(loss(), None if wait is None else ms(wait) / 1000)
        self.check()
        return key.is_lost

    def _key(self) -> EphemeralKey:
        if self.grant.key is None:
            raise TypeError(f"lock '{self.name}' is not that of `cache.ephemeral`, so it has no key: use `is_lost`")
        return self.grant.key

    async def release(self, left: bytes | str = b"") -> bool:
        """Releases the lock, and leaves data for the next holder. Returns whether it was held until now. After an error or a cancellation, it
        may be called again.
        """
        if self.grant.is_released:
            return True
        self.grant.stop()
        # An interrupted thread may call this again while its first release is still on its way. If that one frees the lock, this one finds
        # it gone, which is then no loss.
        self._may_be_released = self._may_be_released or self.grant.is_releasing
        try:
            self.grant.is_releasing = True
            release = self.grant.release(to_bytes(left))
            was_held = (await self._caller.call(release)).was_held
        except (LockNotHeld, LockHeldByOther, StaleToken):
            self.grant.note_release()
            if not self._may_be_released:
                raise
            was_held = False
        except Unknown:
            self._may_be_released = True
            self._caller.spawn(self._release_in_background(release))
            raise
        except asyncio.CancelledError:
            self._may_be_released = True
            raise
        finally:
            self.grant.is_releasing = False
        self.grant.note_release()
        # If the lock is gone, an earlier attempt has released it.
        return was_held or self._may_be_released

    async def _leave(self, error: BaseException | None) -> None:
        """The end of a block."""
        if not self.grant.is_over:
            self.grant.end_body()
            self.grant.hold.leave(error)
        try:
            was_held = await self.release()
        except Refused:
            was_held = False
        except TrineError:
            return  # The body is done, and the lock is free when its lease is over at the latest.
        if error is None and not was_held:
            raise Lost(f"lock '{self.name}', token {self.token}, was lost before it was released")

    def _abandon(self) -> None:
        """Releases the lock of a block that was interrupted. A lost one is left to its expiry, which warns the next holder."""
        grant = self.grant
        grant.end_body()
        grant.hold.stop()
        grant.is_releasing = False
        if not (grant.is_released or grant.hold.why_lost):
            grant.stop()
            self._caller.spawn(self._release_in_background(grant.release()))

    async def _release_in_background(self, release: wire.Release) -> None:
        """Repeats a release for one lease, so that others need not wait for the expiry. Its token keeps it from ending a later grant."""
        with suppress(NotDone, Unknown):
            with suppress(Refused):  # The grant has ended.
                await _repeat_release(self._caller, release, time.monotonic() + self.grant.granted.lease_ms / 1000)
            self.grant.note_release()


async def _repeat_release(caller: Caller, release: wire.Release, until: float) -> None:
    """Sends a release until the cluster answers it, or the time is over."""
    while True:
        try:
            # A negative wait shortens the call's deadline to the time that is left.
            wait_s = min(until - time.monotonic() - caller.deadline_s, 0)
            await caller.call(release, wait_s)
            return
        except (NotDone, Unknown):
            if time.monotonic() + FAILOVER_WAIT_S_MAX >= until:
                raise
        await asyncio.sleep(FAILOVER_WAIT_S_MAX)


def if_token_of(held: Held | None) -> wire.IfToken | None:
    return wire.IfToken(held.name, held.token) if held else None


class Lock(Scoped[Held]):
    """A lock to acquire, and how. Several tasks may use one object."""

    def __init__(self, caller: Caller, acquire: wire.Acquire, prepare: Callable[[Held], Awaitable[object]] | None = None) -> None:
        self._caller = caller
        self._acquire = acquire
        # Runs between the grant and the body. If it fails, the lock is released.
        self._prepare = prepare

    async def acquire(self) -> Held:
        """Acquires the lock, and renews it until it is released or lost. Nothing is cancelled when it is lost: ask `is_lost` or `check`."""
        scope = Scope()
        return await scope.run(self._take(scope))

    async def _release_lost(self, acquire: wire.Acquire, until: float) -> None:
        """Leases stand still during an outage, so the cluster may still have a grant that this holder has lost or could not release. The
        holder would then wait for itself. No grant is released before that is needed, because an expiry warns the next holder.
        """
        grants = dict.fromkeys(grant for key in _keys(acquire) for grant in self._caller.unreleased.get(key, ()))
        for grant in grants:
            if grant.scope.is_abandoned:
                grant.scope.abandon()
            while grant.is_releasing and time.monotonic() < until:
                await asyncio.sleep(RELEASING_S)
            if (grant.is_over or grant.hold.why_lost) and not (grant.is_releasing or grant.is_released):
                with suppress(Refused):  # It has expired after all.
                    await _repeat_release(self._caller, grant.release(), until)
                grant.forget()

    async def _wait_for_grant(self, acquire: wire.Acquire, until: float) -> tuple[wire.Granted, float]:
        """Returns a grant, and a `lease_time` before which its lease cannot have begun."""
        lease_s = acquire.lease_ms / 1000
        # The lease counts from the start of a request that has waited, so each waits for only a part of it.
        slice_s = min(max(lease_s / 4, 0.02), 5.0)
        while True:
            left_s = None if until == math.inf else max(until - time.monotonic(), 0.001)
            waited = await self._caller.wait(acquire, slice_s, left_s)
            granted: wire.Granted = waited.answer
            is_fresh = lease_time() - waited.after < lease_s * 2 / 3
            if is_fresh or not acquire.wait_ms:
                return granted, waited.after
            # An outage has held the grant up, so its lease may be over. Only a renewal tells, and otherwise the wait goes on.
            with suppress(LockNotHeld, LockHeldByOther, StaleToken):
                return granted, await self._renew_late_grant(acquire, granted, until)

    async def _renew_late_grant(self, acquire: wire.Acquire, granted: wire.Granted, until: float) -> float:
        """Returns the time from which the lease now counts."""
        while True:
            sent = lease_time()
            try:
                await self._caller.call(wire.Renew(acquire.lock, acquire.client, granted.token, acquire.lease_ms, acquire.also))
                return sent
            except (NotDone, Unknown):
                if time.monotonic() >= until:
                    raise
            await asyncio.sleep(FAILOVER_WAIT_S_MAX)

    async def _take(self, scope: Scope, body: asyncio.Task[Any] | None = None) -> Held:
        """Acquires the lock and starts its renewal. `body` is the task to cancel if it is lost, and None without a block."""
        acquire = self._acquire
        if not acquire.client:
            acquire = acquire._replace(client=f"{self._caller.name}/{owner()}")
        lease_s = acquire.lease_ms / 1000
        # The call lasts longer than the wait itself, to allow for a failover.
        total_s = None if acquire.wait_ms == wire.WAIT_MS_FOREVER else acquire.wait_ms / 1000 + self._caller.deadline_s
        until = time.monotonic() + (total_s or math.inf)
        await self._release_lost(acquire, until)
        granted, after = await self._wait_for_grant(acquire, until)

        async def renew() -> None:
            await self._caller.call(wire.Renew(acquire.lock, acquire.client, granted.token, acquire.lease_ms, acquire.also))

        hold = Hold(f"lock '{acquire.lock}', token {granted.token},", renew, after, granted.lease_ms)
        hold.endpoints = self._caller.endpoints
        held = Held(self._caller, Grant(self._caller, acquire, granted, hold, scope))
        scope.own(held._abandon, lease_s)  # noqa: SLF001
        if self._prepare:
            hold.start(None)
            try:
                await self._prepare(held)
            except (Exception, asyncio.CancelledError):
                with suppress(TrineError):
                    await held.release()
                raise
        hold.start(body)
        if body is None:
            note_acquired(held)
        return held

    async def __aenter__(self) -> Held:
        """Holds the lock while the body runs. If it is lost, the body's next write and its end raise `Lost`."""
        return await self._enter(scope_of(self))

    async def _begin(self, scope: Scope) -> Held:
        held = await self._take(scope, asyncio.current_task())
        held.grant.guard = scope.guard(held.check)
        held.grant.guard.lock = held.name
        scope.leave = held._leave  # noqa: SLF001
        return held


class TryLock(Scoped[Held | None]):
    """A lock that is taken only if it is free. Several tasks may use one object."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    async def acquire(self) -> Held | None:
        """As `Lock.acquire`, but None if the lock is not free."""
        scope = Scope()
        return await scope.run(self._take(scope))

    async def _take(self, scope: Scope) -> Held | None:
        with suppress(LockHeld):
            return await self._lock._take(scope)  # noqa: SLF001
        return None

    async def __aenter__(self) -> Held | None:
        """Holds the lock while the body runs. If the lock is not free, the body gets None, and has to skip its work."""
        return await self._enter(scope_of(self))

    async def _begin(self, scope: Scope) -> Held | None:
        with suppress(LockHeld):
            return await self._lock._begin(scope)  # noqa: SLF001
        scope.own(lambda: None)  # An abandoned block would otherwise stay in the list of this object.
        return None


class Leader(NamedTuple):
    """Who leads an election."""

    name: str
    note: bytes
    token: int


class Election:
    """An election, for candidates and observers. It is a lock whose holder publishes a note."""

    def __init__(self, caller: Caller, name: str) -> None:
        self._caller, self._name = caller, name

    def lead(self, note: bytes | str = b"", *, lease: Duration = 10.0, name: str = "") -> Lock:
        """Stands for election: the body of `async with` runs while this program leads, and is cancelled when it does not any more."""
        acquire = wire.Acquire(self._name, name, ms(lease), wait_ms=wire.WAIT_MS_FOREVER, note=to_bytes(note))
        return Lock(self._caller, acquire)

    async def leader(self) -> Leader | None:
        """The current leader."""
        return _leader(await self._caller.call(wire.Observe(self._name, SEEN_NOTHING)))

    async def follow(self) -> AsyncIterator[Leader | None]:
        """The current leader, and then each new one; None while there is none. Changes in quick succession may be skipped, but never the latest."""
        seen = SEEN_NOTHING
        while True:
            waited = await self._caller.wait(wire.Observe(self._name, seen), OBSERVE_S, None)
            seen = waited.answer.token
            yield _leader(waited.answer)


def _leader(observed: wire.Observed) -> Leader | None:
    return Leader(observed.client, observed.note, observed.token) if observed.token else None
