"""Deprecated: an imitation of a cluster in the memory of this process. Test with the pytest fixture `trine_node` instead.

This package is frozen. It keeps working for the tests that use it, but it gets no new features and does not follow changes in the server's
rules. Do not add to it: a new command or field has to raise `UnknownCommand` here, as `known` arranges.

It is a second implementation, and already differs from a node in ways that a test does not notice. docs/reference/versions.md lists them,
and shows how to move to `trine_node`. Creating a cluster gives a `DeprecationWarning`; importing the package does not.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Any, TypeVar

from .. import sync, wire
from ..app import Trine
from ..bodies import to_bytes
from ..call import Waited
from ..client import Caller
from ..clock import lease_time
from ..connection import Request
from ..jobs import VISIBILITY, Job
from ..jobs.job import FIRE_TIME_HEADER
from ..jobs.options import headers_to_wire
from ..jobs.record import BOOKMARK, key_of
from ..near.cache import NOTHING
from ..portal import bare
from ..values.untagged import dump
from .cache import Keys
from .checks import accepted
from .jobs import Jobs
from .known import unknown
from .locks import Locks
from .schedules import Schedules
from .state import Clock, Wait
from .transact import transact

A = TypeVar("A")

__all__ = ["Memory", "Testing", "connect", "job", "use"]

# Users filter the warning by its first three words.
_DEPRECATION = (
    "trine.testing is deprecated: its in-memory cluster behaves differently from a real node and gets no new features. "
    "Use the pytest fixture `trine_node` instead"
)
# The modules whose frames may lie between the user's line and the creation of a cluster.
_INTERMEDIATE_MODULES = (__name__, "contextlib", "unittest.case")


def _warn_deprecated() -> None:
    """Attributes the warning to the user's line, whose depth in the stack depends on the entry point."""
    stacklevel = 1
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__name__") in _INTERMEDIATE_MODULES:
        frame = frame.f_back
        stacklevel += 1
    warnings.warn(_DEPRECATION, DeprecationWarning, stacklevel=stacklevel)


class Memory(Caller):
    """Answers the commands of the wire contract from the memory of this process."""

    def __init__(self) -> None:
        _warn_deprecated()
        super().__init__("test", 5.0)
        self.clock = Clock()
        self.locks = Locks(self.clock)
        self.queues = Jobs(self.clock, self.locks)
        self.schedules = Schedules(self.queues, self.clock)
        self.keys = Keys(self.clock, self.locks)
        # Sync functions reach this cluster through an event loop in another thread.
        self._mutex = threading.RLock()
        self._changed: set[asyncio.Future[None]] = set()

    async def _send(self, request: Request[A], wait_s: float, late: Callable[[A], None] | None, anywhere: bool) -> A:
        answer: A = await self._repeat(accepted(request), self.clock.now() + round(wait_s * 1000))
        return answer

    async def link(self) -> None:
        """All values are in this process already, so there is no client-side cache."""

    async def wait(self, request: Request[Any], slice_s: float, total_s: float | None) -> Waited:
        request = accepted(request)
        wait_ms = request.wait_ms if isinstance(request, wire.Acquire) else wire.WAIT_MS_FOREVER
        until = None if wait_ms == wire.WAIT_MS_FOREVER else self.clock.now() + wait_ms
        try:
            return Waited(await self._repeat(request, until), lease_time(), None)
        finally:
            if isinstance(request, wire.Acquire):
                self.locks.leave_line(request)

    async def _repeat(self, request: Request[Any], until: int | None) -> Any:
        """Answers as soon as there is an answer, or with what is left to say at the end."""
        await asyncio.sleep(0)  # others have their turn, as during a round trip
        again: Callable[[], Any] | None = None
        while True:
            with self._mutex:
                self.queues.move_joins()
                try:
                    answer = again() if again else self.answer(request)
                except Wait as wait:
                    now, again = self.clock.now(), wait.again
                    if until is not None and now >= until:
                        return wait.outcome()
                else:
                    self.notify()
                    return answer
                due = [at for at in (until, self.queues.next_due(), self.locks.next_due(), self.keys.next_due()) if at is not None]
                changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                self._changed.add(changed)
            try:
                await asyncio.wait([changed], timeout=max((min(due) - now) / 1000, 0.001) if due else None)
            finally:
                with self._mutex:
                    self._changed.discard(changed)

    def notify(self) -> None:
        """Something has changed, which somebody may wait for."""
        with self._mutex:
            while self._changed:
                changed = self._changed.pop()
                changed.get_loop().call_soon_threadsafe(changed.set_result, None)

    def answer(self, request: Any) -> Any:
        name = type(request).__name__
        if isinstance(request, wire.Status):
            return wire.NodeStatus("test", 1, 1, "test", self.clock.now(), (), ())
        if isinstance(request, wire.Transact):
            return transact(self.queues, self.locks, self.keys, request)
        if isinstance(request, wire.WriteKey):
            self.queues.check_delivery(request.if_delivery)
        for part in (self.queues, self.locks, self.keys, self.schedules):
            command = getattr(part, name, None)
            if command:
                return command(request)
        raise unknown(name)

    async def groups(self) -> int:
        return 1

    async def close(self) -> None:
        await self.settle()


class Testing(Trine):
    """Deprecated: use the fixture `trine_node`. A cluster in the memory of this process."""

    __test__ = False  # not a test case, whatever a test runner thinks of its name

    def __init__(self) -> None:
        self.memory = Memory()
        super().__init__(self.memory)

    def advance(self, seconds: float) -> None:
        """Moves the clock of this cluster forward: delays end, leases and keys expire."""
        self.memory.clock.advance(seconds)
        self.memory.notify()


def connect() -> Testing:
    """Deprecated: use the fixture `trine_node`. Returns a new and empty cluster in memory."""
    return Testing()


def job(
    body: object = b"",
    *,
    queue: str = "test",
    attempt: int = 1,
    headers: Mapping[str, str] | None = None,
    bookmark: object = ...,
    scheduled_for: datetime | None = None,
) -> Job:
    """Deprecated: send the job, and run it with the fixture `trine_node`.

    Returns a job to call a task's function with, in a cluster of its own. It may be acknowledged, returned or extended, as any other.

    bookmark: What an earlier worker has saved.
    scheduled_for: The fire time that a schedule has sent it for.
    """
    if scheduled_for:
        headers = {**(headers or {}), FIRE_TIME_HEADER: str(round(scheduled_for.timestamp() * 1000))}
    memory = Memory()
    sent = accepted(wire.Transact(enqueue=wire.Enqueue(queue, to_bytes(body)), headers=headers_to_wire(headers or {})))
    memory.queues.HandOff(wire.HandOff(enqueue=sent.enqueue), sent.headers)
    (delivery,) = memory.queues.Dequeue(wire.Dequeue(queue)).deliveries
    if bookmark is not ...:
        memory.keys.Put(wire.Put(key_of(queue, delivery.id, 1), dump(bookmark), content_type=BOOKMARK))
    return Job(memory, queue, delivery._replace(deliveries=attempt), lease_time(), wire.VISIBILITY_MS_DEFAULT)


@contextmanager
def use(t: Trine | sync.Trine) -> Iterator[Testing]:
    """Deprecated: the fixture `trine_node` redirects every client by itself.

    Lets a `Trine` of the program work without a server for a while: also the queues, locks and tasks that were made from it before.
    """
    own: Trine = bare(t)
    testing, real = connect(), own.caller
    swapped = ("call", "link", "wait", "groups", "spawn", "settle", "close")
    for name in swapped:
        setattr(real, name, getattr(testing.memory, name))
    testing.tasks, testing.program = own.tasks, own.program
    VISIBILITY.pop(real, None)
    real.refused.clear()
    own.near.reader.cache = NOTHING
    try:
        yield testing
    finally:
        VISIBILITY.pop(real, None)
        for name in swapped:
            delattr(real, name)
