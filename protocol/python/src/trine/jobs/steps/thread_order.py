"""Makes `concurrent.futures.as_completed` yield a job's steps in the same order in every replay.

A synchronous task may submit its steps to a thread pool, and act on whichever ends first. In a replay all of them return at once, so the
threads would race, and the task could take another way than in its first run. Therefore the threads take turns, in the order in which their
steps were stored. A step returns only when:

- all earlier steps have returned, and the future of the previous one is done;
- `as_completed` watches its future, because that yields futures which were done before in any order.

The pool belongs to the program, so its futures and the use of `as_completed` are found by inspecting the stacks of the threads.
"""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from types import FrameType
from typing import Any

from ... import wire
from .history import Key, StoredSteps

# The run goes on without the order if no step ends for this time: an earlier step may never come, for example after a deploy. It also does
# once threads have held the turn this long in all, since slow work after their steps then runs one thread at a time.
PATIENCE_SECONDS = 2.0
# How often a waiting thread checks for its turn. Nothing announces that `as_completed` has begun to watch a future.
POLL_SECONDS = 0.002


class ThreadOrder:
    def __init__(self, history: StoredSteps) -> None:
        self._history = history
        self._changed = threading.Condition()
        self._replayed: set[Key] = set()
        # The steps up to this rank do not have to be replayed.
        self._skipped_rank = -1
        # The stored functions that may not have been replayed, the oldest last. Made at its first use.
        self._awaited: list[Key] | None = None
        # The future whose step has returned last. It has the turn until it ends or takes another step.
        self._holder: Future[Any] | None = None
        self._is_storing = False
        self._progress_at = 0.0
        self._returned_at = 0.0
        self._held_seconds = 0.0
        self._is_needed = False
        self._has_given_up = False

    def enter(self) -> None:
        """Call this when a step begins."""
        if self._holder:
            self._release(_own_future())

    @contextmanager
    def turn(self, job: object, key: Key) -> Iterator[None]:
        """Surrounds the storing or the replay of an outcome."""
        future = None if self._has_given_up else _own_future()
        if future and not self._is_needed and _uses_as_completed(job):
            self._is_needed = True
        if not future or not self._is_needed:
            self._replayed.add(key)
            yield
            return
        ranks = self._history.ranks
        own_rank = ranks.get(key, wire.STEPS_MAX)  # A new step comes after all stored ones.

        def has_turn() -> bool:
            is_watched = bool(getattr(future, "_waiters", True))
            return not self._holder and is_watched and self._next_rank() >= own_rank

        with self._changed:
            self._wait(has_turn)
            self._replayed.add(key)
            self._holder, self._is_storing = future, True
        future.add_done_callback(self._release)
        try:
            yield
            if key not in ranks:
                time.sleep(0.001)  # The ages of steps, which give the order, have whole milliseconds.
        finally:
            self._progress_at = self._returned_at = time.monotonic()
            self._is_storing = False

    def skip_until(self, key: Key) -> None:
        """Call this for the choice of a `first`, whose losers a replay does not take."""
        self._skipped_rank = max(self._skipped_rank, self._history.ranks.get(key, -1))

    def _next_rank(self) -> int:
        """The rank of the oldest function that has yet to be replayed."""
        ranks = self._history.ranks
        if self._awaited is None:
            self._awaited = [key for key in reversed(ranks) if key.kind == "Run" and not key.name.startswith("trine:")]
        awaited = self._awaited
        while awaited and (awaited[-1] in self._replayed or ranks[awaited[-1]] <= self._skipped_rank):
            awaited.pop()
        return ranks[awaited[-1]] if awaited else wire.STEPS_MAX

    def _wait(self, has_turn: Callable[[], bool]) -> None:
        self._progress_at = time.monotonic()
        while not self._has_given_up and not has_turn():
            stalled_seconds = 0 if self._is_storing else time.monotonic() - self._progress_at
            if max(stalled_seconds, self._held_seconds) > PATIENCE_SECONDS:
                self._has_given_up = True
                advice = "name and choose no step by it, or submit `job.step` itself to the pool"
                logging.getLogger("trine").warning("the order of as_completed may differ between the runs of this job: %s", advice)
            self._changed.wait(POLL_SECONDS)

    def _release(self, future: Future[Any] | None) -> None:
        with self._changed:
            if future and self._holder is future:
                self._held_seconds += time.monotonic() - self._returned_at
                self._holder = None
                self._changed.notify_all()


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _own_future() -> Future[Any] | None:
    """The future of the work that this thread does for a pool of the program. The worker's own threads have none."""
    for frame in _stack(sys._getframe()):  # noqa: SLF001
        module = frame.f_globals.get("__name__", "")
        if module.startswith("trine.worker"):
            return None
        if module == "concurrent.futures.thread" and (future := getattr(frame.f_locals.get("self"), "future", None)):
            return future if isinstance(future, Future) else None
    return None


def _uses_as_completed(job: object) -> bool:
    """Whether another thread of this job is in `as_completed`, or in a function that will call it."""
    for thread, innermost in sys._current_frames().items():
        frames = list(_stack(innermost)) if thread != threading.get_ident() else []
        names_it = any(frame.f_code.co_name == "as_completed" or "as_completed" in frame.f_code.co_names for frame in frames)
        if names_it and any(value is job for frame in frames for value in list(frame.f_locals.values())):
            return True
    return False
