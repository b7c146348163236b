"""The locks and fences of the deprecated in-memory cluster. `Memory.answer` calls the method that has the name of a command.

Nothing runs in the background: a lease expires when somebody looks at it. An acquire that has to wait stays in `_line` and raises `Wait`,
and `Memory` repeats it after each change.
"""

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
    lock: str
    note: bytes
    delay_ms: int


def _fit(request: wire.Acquire, others: Sequence[Grant]) -> bool:
    """Whether a lock can be had beside these grants."""
    if isinstance(request.mode, dict) and all(isinstance(other.mode, dict) for other in others):
        count, total = request.mode["Permits"]
        taken = sum(other.mode["Permits"][0] for other in others if isinstance(other.mode, dict))
        return bool(count + taken <= total)
    return all(request.mode == other.mode == "Shared" and other.client != request.client for other in others)


@dataclass
class KeptFence:
    token: int
    ttl_ms: int
    accepted: int


class Locks:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._grants: list[Grant] = []
        self._line: list[wire.Acquire] = []
        self._previous: dict[str, wire.Previous] = {}
        self._delayed: dict[str, int] = {}
        self._fences: dict[str, KeptFence] = {}

    def next_due(self) -> int | None:
        """When something happens by itself."""
        now = self._clock.now()
        return min((at for at in [*(grant.until for grant in self._grants), *self._delayed.values()] if at > now), default=None)

    def _active(self, lock: str) -> list[Grant]:
        """The grants of a lock, after those whose lease is over have ended."""
        now = self._clock.now()
        for grant in [grant for grant in self._grants if grant.until <= now]:
            self._end(grant, "Expired", b"")
        return [grant for grant in self._grants if grant.lock == lock]

    def _end(self, grant: Grant, ending: wire.Ending, left: bytes) -> None:
        self._grants.remove(grant)
        self._previous.pop(grant.lock, None)
        if ending != "Released" or left:
            self._previous[grant.lock] = wire.Previous(grant.lock, ending, grant.client, grant.token, left)
        if ending != "Released" and grant.delay_ms:
            self._delayed[grant.lock] = self._clock.now() + grant.delay_ms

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
        token = self._clock.index()
        self._grants += [Grant(request.client, token, request.mode, until, lock, request.note, request.delay_ms) for lock in locks]
        previous = [self._previous.pop(lock) for lock in locks if lock in self._previous]
        return wire.Granted(token, request.lease_ms, 1, previous)

    def leave_line(self, request: wire.Acquire) -> None:
        self._line = [waiting for waiting in self._line if waiting is not request]

    def _time_out(self, request: wire.Acquire) -> None:
        raise LockTimeout(f"lock '{request.lock}' did not become available within {request.wait_ms} ms")

    def _in_the_way(self, request: wire.Acquire) -> list[str]:
        """The clients that hold one of the locks, or wait for it before this one."""
        found = []
        for lock in (request.lock, *request.also):
            active = self._active(lock)
            if not _fit(request, active):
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

    def _own(self, lock: str, client: str) -> list[Grant]:
        active = self._active(lock)
        if not active:
            raise LockNotHeld(f"nobody holds lock '{lock}'")
        if own := [grant for grant in active if grant.client == client]:
            return own
        raise LockHeldByOther(f"lock '{lock}' is held by '{active[0].client}'")

    def _find(self, lock: str, client: str, token: int) -> Grant:
        own = self._own(lock, client)
        for grant in own:
            if grant.token == token:
                return grant
        if token < own[-1].token:
            raise StaleToken(f"token {token} is older than the grant's token, {own[-1].token}")
        raise InvalidArgument(f"token {token} was never issued; the grant's token is {own[-1].token}")

    def named(self, request: wire.Release | wire.Renew) -> list[Grant]:
        """The grants of a request, if its client holds all its locks under its token."""
        return [self._find(lock, request.client, request.token) for lock in (request.lock, *request.also)]

    def Release(self, request: wire.Release) -> wire.Released:
        grants: list[Grant] = []
        for lock in filter(self._active, (request.lock, *request.also)):
            grants += [self._find(lock, request.client, request.token)] if request.token else self._own(lock, request.client)
        for grant in grants:
            self._end(grant, "Released", request.left)
        return wire.Released(bool(grants))

    def Renew(self, request: wire.Renew) -> wire.Granted:
        for grant in self.named(request):
            grant.until = self._clock.now() + request.lease_ms
        return wire.Granted(request.token, request.lease_ms, 1)

    def ForceRelease(self, request: wire.ForceRelease) -> wire.ForceReleased:
        active = self._active(request.lock)
        for grant in active:
            self._end(grant, "Forced", b"")
        return wire.ForceReleased([grant.client for grant in active], self._clock.index())

    def check_fence(self, request: wire.Fence | wire.FenceFor | wire.Unfence) -> int:
        if request.token > self._clock.last_index + 1:
            raise InvalidArgument(f"token {request.token} was never issued: present that of a lock or job")
        before = fence.token if (fence := self._live_fences().get(request.resource)) else 0
        if before > request.token:
            raise StaleToken(f"resource '{request.resource}' has seen the later token {before}", 0, str(before))
        return before

    def Fence(self, request: wire.Fence) -> wire.Fenced:
        fence = self._live_fences().get(request.resource)
        return wire.Fenced(self.FenceFor(wire.FenceFor(request.resource, request.token, fence.ttl_ms if fence else 0)).before)

    def FenceFor(self, request: wire.FenceFor) -> wire.FencedFor:
        before = self.check_fence(request)
        self._fences[request.resource] = KeptFence(request.token, request.ttl_ms, self._clock.now())
        return wire.FencedFor(before)

    def Unfence(self, request: wire.Unfence) -> wire.Unfenced:
        if request.token:
            self.check_fence(request)
        fence = self._live_fences().pop(request.resource, None)
        return wire.Unfenced(fence.token if fence else 0)

    def UnfencePrefix(self, request: wire.UnfencePrefix) -> wire.PrefixUnfenced:
        resources = [resource for resource in self._live_fences() if resource.startswith(request.prefix)]
        for resource in resources:
            del self._fences[resource]
        return wire.PrefixUnfenced(len(resources), more=False)

    def ListFences(self, request: wire.ListFences) -> wire.FencePage:
        now = self._clock.now()
        views = sorted(
            wire.FenceView(resource, fence.token, max(fence.accepted + fence.ttl_ms - now, 1) if fence.ttl_ms else 0, "")
            for resource, fence in self._live_fences().items()
            if resource.startswith(request.prefix) and resource > request.after
        )
        return wire.FencePage(views[: wire.FENCES_LISTED_MAX], len(views) > wire.FENCES_LISTED_MAX)

    def _live_fences(self) -> dict[str, KeptFence]:
        """The fences, after those whose time to live is over have gone."""
        now = self._clock.now()
        self._fences = {resource: fence for resource, fence in self._fences.items() if not fence.ttl_ms or now < fence.accepted + fence.ttl_ms}
        return self._fences

    def Inspect(self, request: wire.Inspect) -> wire.Inspected:
        active = self._active(request.lock)
        return wire.Inspected(active[0].client, active[0].token) if active else wire.Inspected("", 0)

    def Observe(self, request: wire.Observe) -> wire.Observed:
        active = self._active(request.lock)
        observed = wire.Observed(active[0].client, active[0].token, active[0].note) if active else wire.Observed("", 0, b"")
        if observed.token == request.seen:
            raise Wait(lambda: observed)
        return observed
