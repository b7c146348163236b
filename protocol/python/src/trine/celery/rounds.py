"""Lets the slots of a prefork worker share their commits while it works off a backlog of quick tasks.

    a task returns --> gathered --> results stored --> Celery learns of the success --> slot is free
                   '-- waits for other quick tasks that have just started

A *round* is the tasks that go this way together. One request stores their results (see `handover`), and one acknowledges them or their
successors. A slot stays taken until its result is stored, so a kill still affects one task for each slot.

The keys of results belong to any group, and an acknowledgement to that of its queue. If both were sent at once, the second could be
committed without the first. So they follow each other, and overlap with those of other rounds.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import celery  # type: ignore[import-untyped]
from billiard.einfo import ExceptionInfo  # type: ignore[import-untyped]
from celery.worker import state  # type: ignore[import-untyped]

from .._client.client import Caller
from .._deliveries.lease import CHECK_S
from .._runtime.portal import PORTAL
from .backend import Backend
from .handover import ResultWrite, trace_and_hand_over
from .process import LOG
from .timings import Timings

# The longest that a slot waits for others. A task that runs longer stores its result itself.
WAIT_S = 0.025
# A round does not wait for more tasks than this.
ROUND_MAX = 16
# In a smaller pool, waiting costs more than a shared acknowledgement alone saves.
SLOTS_MIN = 4


class Returned(NamedTuple):
    """A task that has succeeded, of which Celery's main process knows nothing yet."""

    request: Any
    callback: Callable[[Any], object]
    answer: tuple[Any, ...]
    write: ResultWrite | None


def _can_take_results(app: Any) -> bool:
    """Whether each answer of the pool is read soon, and the backend does nothing else after it has stored a result."""
    # An older Celery discards the answers when its consumer restarts. A soft shutdown sleeps, and then cancels the tasks that it has missed.
    return type(app.backend) is Backend and celery.VERSION >= (5, 7) and not app.conf.worker_soft_shutdown_timeout


class Rounds:
    """Belongs to the consumer's thread, in which prefork makes its callbacks. Other threads only append to a deque."""

    def __init__(self, consumer: Any, caller: Caller, has_backlog: Callable[[], bool]) -> None:
        self.wake: Callable[[], None] = lambda: None
        self.returned: set[Any] = set()
        """The requests that have left the pool, and still have their slots."""
        self._hub, self._pool, self._caller = consumer.hub, consumer.pool, caller
        self._is_prefork = bool(consumer.hub and consumer.pool.uses_semaphore)
        self._backend = consumer.app.backend
        self._takes_results = _can_take_results(consumer.app)
        self._has_backlog = has_backlog
        self._go_on: Callable[[], None] | None = None
        self._timings = Timings()
        # When each quick task that runs was handed to the pool, the oldest first.
        self._started: dict[Any, float] = {}
        self._gathered: list[Returned] = []
        self._gathered_until = 0.0
        self._stored: deque[Returned] = deque()
        self._has_timer = False

    def open(self, go_on: Callable[[], None]) -> None:
        """go_on: Calls `advance`, and fills the slots."""
        self._go_on = go_on

    def join(self, request: Any, target: Any, options: dict[str, Any]) -> Any:
        """Takes over the callback among the options of the pool's `apply_async`. Returns the function that the pool has to run."""
        if not self._is_prefork:
            return target
        self._timings.note_start()
        if self._timings.is_quick(request.type):
            self._started[request] = time.monotonic()
        options["callback"] = partial(self._on_return, request, options["callback"])
        if self._takes_results and request.task.backend is self._backend and not request.ignore_result and self._has_backlog():
            return partial(trace_and_hand_over, target, WAIT_S)
        return target

    def forget(self, request: Any) -> None:
        self._started.pop(request, None)

    def _on_return(self, request: Any, callback: Callable[[Any], object], answer: Any) -> None:
        self.forget(request)
        has_failed, _, runtime_s = answer[:3]
        write = ResultWrite(*answer[3:]) if len(answer) > 3 else None
        returned = Returned(request, callback, answer[:3], write)
        if has_failed or not self._go_on:
            callback(self._store_alone(returned).answer if write else answer)
            return
        self._timings.note_runtime(request.type, runtime_s or 0)
        is_quick = self._timings.is_quick(request.type)
        if not write and not (is_quick and self._pool.num_processes >= SLOTS_MIN):
            self._timings.note_round(1, has_backlog=self._has_backlog())
            callback(answer)
            return
        # Its process may get another task now, so `terminate` must not find this one any more.
        state.task_ready(request, successful=True)
        self.returned.add(request)
        if not is_quick:
            self._gathered_until = 0
        elif not self._gathered:
            self._gathered_until = time.monotonic() + WAIT_S
        self._gathered.append(returned)
        self._hub.call_soon(self._go_on)

    def advance(self, *, may_wait: bool) -> None:
        """Ends the gathering if it is due, and tells Celery of the tasks whose results are stored."""
        if self._gathered and not (may_wait and self._waits_for_others()):
            gathered, self._gathered = self._gathered, []
            self._timings.note_round(len(gathered), has_backlog=self._has_backlog())
            self._stored.extend(returned for returned in gathered if not returned.write)
            if with_results := [returned for returned in gathered if returned.write]:
                PORTAL.soon(lambda: self._caller.spawn(self._store(with_results)))
        while self._stored:
            returned = self._stored.popleft()
            self.returned.discard(returned.request)
            try:
                returned.callback(returned.answer)
            except Exception:  # noqa: BLE001 - the pool would not end the worker for this either
                LOG.exception("the worker has failed to handle the success of task %s", returned.request.humaninfo())

    def _waits_for_others(self) -> bool:
        if not self._started or len(self._gathered) >= ROUND_MAX or not self._has_backlog():
            return False
        last_start = next(reversed(self._started.values()))
        left_s = min(self._gathered_until, last_start + WAIT_S) - time.monotonic()
        if left_s > 0 and not self._has_timer:
            self._has_timer = True
            self._hub.call_later(left_s, self._on_timer)
        return left_s > 0

    def _on_timer(self) -> None:
        """While Celery stops its pool, it fires the timers in another thread. So this only wakes the consumer's."""
        self._has_timer = False
        self.wake()

    def close(self, deadline_s: float) -> None:
        """Waits for the results that are being stored, in a cold shutdown for a limited time. Tasks that return later store theirs at once."""
        self._go_on = None
        until = time.monotonic() + deadline_s
        self.advance(may_wait=False)
        while self.returned and (state.should_terminate is None or time.monotonic() < until):
            time.sleep(CHECK_S / 10)
            self.advance(may_wait=False)
        for request in self.returned:
            LOG.error("task %s has succeeded, but its result may not be stored", request.humaninfo())

    # Storing.

    async def _store(self, tasks: Sequence[Returned]) -> None:
        """Runs in the client's thread."""
        are_stored = await self._backend.try_to_store([returned.write for returned in tasks])
        self._stored.extend(returned for returned, is_stored in zip(tasks, are_stored) if is_stored)
        self.wake()
        if others := [returned for returned, is_stored in zip(tasks, are_stored) if not is_stored]:
            threading.Thread(target=self._store_one_by_one, args=[others], name="trine-results", daemon=True).start()

    def _store_one_by_one(self, tasks: Sequence[Returned]) -> None:
        """Goes the usual way, which blocks: it replaces an earlier state, waits through an outage, and postpones what finds no room."""
        for returned in tasks:
            self._stored.append(self._store_alone(returned))
            self.wake()

    def _store_alone(self, returned: Returned) -> Returned:
        try:
            self._backend.store_final(returned.write)
        except Exception:  # noqa: BLE001 - it becomes the failure of the task, as it would have in the pool
            LOG.exception("the result of task %s cannot be stored", returned.request.humaninfo())
            _, _, runtime_s = returned.answer
            return returned._replace(answer=(1, ExceptionInfo(), runtime_s))
        return returned
