"""Locks in memory. The methods have the names of the commands that they answer."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from .. import wire
from ..errors import Deadlock, InvalidArgument, LockHeld, LockHeldByOther, LockNotHeld, LockTimeout, StaleToken
from .state import Clock, Wait


@dataclass
class Grant:
    client: str
    token: int
    mode: wire.Mode
    until: int
    locks: Sequence[str]
    note: bytes
    delay_ms: int


def _fit(mode: wire.Mode, others: Sequence[wire.Mode]) -> bool:
    """Whether a lock can be had beside these grants."""
    if isinstance(mode, dict) and all(isinstance(other, dict) for other in others):
        count, total = mode["Permits"]
        return bool(count + sum(other["Permits"][0] for other in others if isinstance(other, dict)) <= total)
    return not others or (mode == "Shared" and all(other == "Shared" for other in others))


class Locks:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._grants: list[Grant] = []
        self._line: list[wire.Acquire] = []
        self._previous: dict[str, wire.Previous] = {}
        self._delayed: dict[str, int] = {}
        self._fences: dict[str, int] = {}

    def next_due(self) -> int | None:
        """When something happens by itself."""
        now = self._clock.now()
        return min((at for at in [*(grant.until for grant in self._grants), *self._delayed.values()] if at > now), default=None)

    def _active(self, lock: str) -> list[Grant]:
        """The grants of a lock, after those whose lease is over have ended."""
        now = self._clock.now()
        for grant in [grant for grant in self._grants if grant.until <= now]:
            self._end(grant, "Expired", b"")
        return [grant for grant in self._grants if lock in grant.locks]

    def _end(self, grant: Grant, ending: wire.Ending, left: bytes) -> None:
        self._grants.remove(grant)
        for lock in grant.locks:
            self._previous.pop(lock, None)
            if ending != "Released" or left:
                self._previous[lock] = wire.Previous(lock, ending, grant.client, grant.token, left)
            if ending != "Released" and grant.delay_ms:
                self._delayed[lock] = self._clock.now() + grant.delay_ms

    def check(self, if_token: wire.IfToken | None) -> None:
        """Whether the grant that a write names is active."""
        if if_token is None:
            return
        active = self._active(if_token.lock)
        if any(grant.token == if_token.token for grant in active):
            return
        newer = max((grant.token for grant in active), default=0)
        if newer > if_token.token:
            raise StaleToken(f"lock '{if_token.lock}' has the later token {newer}", 0, str(newer))
        raise LockNotHeld(f"lock '{if_token.lock}' is not held with token {if_token.token}")

    def Acquire(self, request: wire.Acquire) -> wire.Granted:
        if request.reenter or request.through_session:
            raise InvalidArgument("without a server, there are no reentries and no sessions")
        if request.lease_ms < 1:
            raise InvalidArgument("a lease has 1 ms at least")
        if request.wait_ms and not any(waiting is request for waiting in self._line):
            self._line.append(request)
        locks, holders = (request.lock, *request.also), self._in_the_way(request)
        if holders or any(self._delayed.get(lock, 0) > self._clock.now() for lock in locks):
            holder = holders[0] if holders else ""
            if not request.wait_ms:
                raise LockHeld(f"lock '{request.lock}' is held by '{holder}'", 0, holder)
            self._find_deadlock(request)
            raise Wait(lambda: self._time_out(request))
        self.leave_line(request)
        until = self._clock.now() + request.lease_ms
        grant = Grant(request.client, self._clock.index(), request.mode, until, locks, request.note, request.delay_ms)
        self._grants.append(grant)
        previous = [self._previous.pop(lock) for lock in locks if lock in self._previous]
        return wire.Granted(grant.token, request.lease_ms, 1, previous)

    def leave_line(self, request: wire.Acquire) -> None:
        self._line = [waiting for waiting in self._line if waiting is not request]

    def _time_out(self, request: wire.Acquire) -> None:
        raise LockTimeout(f"lock '{request.lock}' did not become available within {request.wait_ms} ms")

    def _in_the_way(self, request: wire.Acquire) -> list[str]:
        """The clients that hold one of the locks, or wait for it before this one."""
        found = []
        for lock in (request.lock, *request.also):
            active = self._active(lock)
            if not _fit(request.mode, [grant.mode for grant in active]):
                found += [grant.client for grant in active]
            for waiting in self._line:
                if waiting is request:
                    break
                if lock in (waiting.lock, *waiting.also):
                    found.append(waiting.client)
        return found

    def _find_deadlock(self, request: wire.Acquire) -> None:
        """Follows who waits for whom, back to this client."""
        seen: set[str] = set()
        left: list[tuple[str, tuple[str, ...]]] = [(name, (request.client, name)) for name in self._in_the_way(request)]
        while left:
            name, path = left.pop()
            if name == request.client:
                cycle = "→".join(path)
                raise Deadlock(f"'{request.client}' would wait for itself: {cycle}", 0, cycle)
            if name not in seen:
                seen.add(name)
                waits = [waiting for waiting in self._line if waiting.client == name]
                left += [(holder, (*path, holder)) for waiting in waits for holder in self._in_the_way(waiting)]

    def _of(self, lock: str, client: str, token: int) -> Grant | None:
        active = self._active(lock)
        grant = next((grant for grant in active if grant.client == client and token in (0, grant.token)), None)
        if grant or not active:
            return grant
        if any(other.client == client and other.token > token for other in active):
            raise StaleToken(f"'{client}' has a later grant of lock '{lock}'")
        raise LockHeldByOther(f"lock '{lock}' is held by '{active[0].client}'")

    def Release(self, request: wire.Release) -> wire.Released:
        grant = self._of(request.lock, request.client, request.token)
        if grant:
            self._end(grant, "Released", request.left)
        return wire.Released(grant is not None)

    def Renew(self, request: wire.Renew) -> wire.Granted:
        grant = self._of(request.lock, request.client, request.token)
        if grant is None:
            raise LockNotHeld(f"nobody holds lock '{request.lock}'")
        grant.until = self._clock.now() + request.lease_ms
        return wire.Granted(grant.token, request.lease_ms, 1)

    def ForceRelease(self, request: wire.ForceRelease) -> wire.ForceReleased:
        active = self._active(request.lock)
        for grant in active:
            self._end(grant, "Forced", b"")
        return wire.ForceReleased([grant.client for grant in active], self._clock.index())

    def check_fence(self, request: wire.Fence) -> int:
        if request.token < 1:
            raise InvalidArgument("a token is at least 1")
        before = self._fences.get(request.resource, 0)
        if before > request.token:
            raise StaleToken(f"resource '{request.resource}' has seen the later token {before}", 0, str(before))
        return before

    def Fence(self, request: wire.Fence) -> wire.Fenced:
        before = self.check_fence(request)
        self._fences[request.resource] = request.token
        return wire.Fenced(before)

    def Inspect(self, request: wire.Inspect) -> wire.Inspected:
        active = self._active(request.lock)
        return wire.Inspected(active[0].client, active[0].token) if active else wire.Inspected("", 0)

    def Observe(self, request: wire.Observe) -> wire.Observed:
        active = self._active(request.lock)
        observed = wire.Observed(active[0].client, active[0].token, active[0].note) if active else wire.Observed("", 0, b"")
        if observed.token == request.seen:
            raise Wait(lambda: observed)
        return observed
