"""The state of the client-side cache: the copies from one connection, and whether they are valid. `link` does the I/O.

Before a write completes, the node sends a *notice* that makes this client drop its copy, or waits for the client's lease to expire. The
rules are those of `GetCopy` in the wire contract:

- A copy is valid only until its group's lease expires, counted from before the request for the lease was sent.
- A lease that has ended stays ended. Only a value that was requested afterwards begins another one.
- A value is stored only if no notice about its key or a whole group has arrived since it was requested.
- The copies stay within the given size.

Only the event loop changes this state, but any thread may `read`. So a read does not reorder the copies: it marks one, and a marked copy
gets a second chance when space is needed.
"""

from __future__ import annotations

import os
from collections import OrderedDict, deque
from dataclasses import dataclass
from weakref import WeakSet

from .. import wire
from .._cache.references import keys_of
from .._runtime.clock import certain_until, lease_time

# The memory that Python needs for a copy beyond its key and value.
COPY_BYTES = 500
# The node does not see the reads of a copy, and a full cache evicts what seems unread. So a copy is reported at its first read, and
# again after this time. One renewal takes at most so many keys along.
REPORT_S = 5.0
REPORTS_MAX = wire.MULTI_MAX
# A value in parts is kept only if it takes at most this share of the memory, so that it does not push out all other copies.
LARGE_SHARE_MAX = 1 / 4


@dataclass(slots=True)
class Lease:
    number: int
    until: float = 0.0
    is_used: bool = True

    def prolong(self, sent: float, given: wire.CopyLease) -> None:
        self.until = max(self.until, certain_until(sent, given.lease_ms))


@dataclass(slots=True)
class Copy:
    got: wire.Got
    lease: Lease
    size: int
    group: int
    is_reference: bool = False
    """Such a copy serves no read until `complete` has put the value in its place."""
    report_at: float = 0.0
    is_used: bool = False


@dataclass(slots=True, eq=False)
class Fetch:
    """A read in progress."""

    key: str
    sent: float


class NearCache:
    """The copies from one connection."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.bytes = 0
        self.copies: OrderedDict[str, Copy] = OrderedDict()
        self._leases: dict[int, Lease] = {}
        # The reads in progress whose answers may still be kept.
        self._to_store: set[Fetch] = set()
        self._to_report: deque[tuple[int, str]] = deque()
        # For the hit ratio: the reads of copies that found no value, and those that found one. There is no lock, so simultaneous reads may
        # count as one.
        self._reads = [0, 0]
        _ALL.add(self)

    def read(self, key: str) -> wire.Got | None:
        """The copy of a key, if it is valid. The clock is read after the lookup, because the process may be suspended in between."""
        copy = self.copies.get(key)
        if copy is None or copy.is_reference:
            return None
        lease, now = copy.lease, lease_time()
        copy.is_used = lease.is_used = True
        if now >= lease.until:
            return None
        self._reads[copy.got.value is not None] += 1
        if now >= copy.report_at and len(self._to_report) < REPORTS_MAX:
            copy.report_at = now + REPORT_S
            self._to_report.append((copy.group, key))
        return copy.got

    def ask(self, key: str) -> Fetch:
        """Begins a read from the node. `finish` ends it."""
        fetch = Fetch(key, lease_time())
        self._to_store.add(fetch)
        return fetch

    def finish(self, fetch: Fetch, answer: wire.CopyGot | None) -> None:
        # The node may have read the value, somebody may have overwritten it, and that notice may have been handled before this runs. No
        # further notice would come for the old value, so `gone` has taken the fetch out.
        if fetch not in self._to_store:
            return
        self._to_store.remove(fetch)
        if answer is None or answer.lease is None:
            return
        given = answer.lease
        lease = self._leases.get(given.group)
        if lease is None or lease.number < given.number:
            self._end(given.group)
            lease = self._leases[given.group] = Lease(given.number)
        if lease.number == given.number:
            lease.prolong(fetch.sent, given)
            size = len(fetch.key) + len(answer.got.value or b"") + COPY_BYTES
            self._store(fetch.key, Copy(answer.got, lease, size, given.group, is_reference=bool(keys_of(answer.got.value))))

    def complete(self, key: str, reference: wire.Got, whole: wire.Got) -> None:
        """Keeps a large value in place of its reference, if that is still here. Parts never change, so the key's notices cover them."""
        copy = self.copies.get(key)
        if copy and copy.got is reference and whole.value and whole.version == reference.version:
            size = copy.size + len(whole.value)
            if size <= self._bytes_max * LARGE_SHARE_MAX:
                self._store(key, Copy(whole, copy.lease, size, copy.group))

    def _store(self, key: str, copy: Copy) -> None:
        self._remove(key)
        if copy.size > self._bytes_max:
            return
        # Other threads may mark copies as fast as this clears the marks, so the second chances have a limit.
        chances = len(self.copies)
        while self.bytes + copy.size > self._bytes_max:
            name, oldest = next(iter(self.copies.items()))
            if oldest.is_used and oldest.lease.until and chances:
                oldest.is_used, chances = False, chances - 1
                self.copies.move_to_end(name)
            else:
                self._remove(name)
        self.copies[key] = copy
        self.bytes += copy.size

    def to_renew(self) -> list[tuple[int, Lease]]:
        """The leases that were used since the last call, with their groups."""
        used = [(group, lease) for group, lease in self._leases.items() if lease.is_used]
        for _, lease in used:
            lease.is_used = False
        return used

    def to_report(self) -> dict[int, list[str]]:
        """The keys in use that the node has not heard of lately, by group."""
        by_group: dict[int, list[str]] = {}
        for _ in range(min(len(self._to_report), REPORTS_MAX)):
            group, key = self._to_report.popleft()
            by_group.setdefault(group, []).append(key)
        return by_group

    def take_reads(self) -> tuple[int, int]:
        """The reads of copies since the last call: those that found a value, and the others."""
        (missing, found), self._reads = self._reads, [0, 0]
        return found, missing

    def renewed(self, group: int, lease: Lease, sent: float, given: wire.CopyLease | None) -> None:
        """An answer prolongs only the lease that it was asked for: a notice may have ended that meanwhile."""
        if self._leases.get(group) is not lease:
            return
        if given and given.number == lease.number:
            lease.prolong(sent, given)
        else:
            self._end(group)

    def gone(self, notice: wire.CopiesGone) -> None:
        """Drops the copies in a notice. Only after this may `DropCopies` be sent."""
        if not notice.keys:
            self._end(notice.group)
            self._to_store.clear()
        keys = set(notice.keys)
        self._to_store = {fetch for fetch in self._to_store if fetch.key not in keys}
        for key in keys:
            self._remove(key)

    def clear(self) -> None:
        for group in list(self._leases):
            self._end(group)
        self._to_store.clear()
        self.copies.clear()
        self.bytes = 0

    def _end(self, group: int) -> None:
        if lease := self._leases.pop(group, None):
            lease.until = 0.0

    def _remove(self, key: str) -> None:
        if copy := self.copies.pop(key, None):
            self.bytes -= copy.size


_ALL: WeakSet[NearCache] = WeakSet()
NOTHING = NearCache(0)


def drop_all() -> None:
    for cache in list(_ALL):
        cache.clear()


if hasattr(os, "register_at_fork"):
    # The parent answers the notices, so a write would not wait for the child's copies.
    os.register_at_fork(after_in_child=drop_all)
