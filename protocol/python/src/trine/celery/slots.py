"""Counts the free slots of a Celery pool, so that `Gate` acknowledges a task only when it can start.

No pool reports that number: that of threads queues without limit, and prefork's semaphore counts a slot twice when a process is replaced.
So this wraps the pool's `apply_async`, and follows each task from its start to the callback that ends it.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import Any

from celery.concurrency import thread  # type: ignore[import-untyped]
from celery.exceptions import TaskRevokedError  # type: ignore[import-untyped]

from . import outcomes
from .rounds import Rounds

# How often to look for tasks whose end the pool will not report.
SWEEP_S = 1.0


class Slots:
    """Belongs to the consumer's thread. The pool's callbacks, which run in any thread, only append to a deque."""

    def __init__(self, pool: Any, rounds: Rounds) -> None:
        self.wake: Callable[[], None] = lambda: None
        self.running: set[Any] = set()
        """The requests that have a slot."""
        self._pool, self._rounds = pool, rounds
        self._ended: deque[Any] = deque()
        # Passes the request from `start` to `_apply_and_watch`, which Celery calls without it.
        self._starting: Any = None
        self._sweep_at = 0.0
        self._apply, pool.apply_async = pool.apply_async, self._apply_and_watch

    @property
    def size(self) -> int:
        pool = self._pool
        if not pool.active:
            return 0
        # Before Celery 5.7, gevent's `num_processes` counts the busy greenlets.
        size: int = pool._pool.size if pool.is_green else pool.num_processes  # noqa: SLF001
        return size

    @property
    def free(self) -> int:
        return max(self.size - len(self.running), 0)

    def start(self, request: Any) -> None:
        self.running.add(request)
        self._starting = request
        try:
            request.execute_using_pool(self._pool)
        except TaskRevokedError:
            self._end(request)
        finally:
            self._starting = None

    def take_ended(self) -> set[Any]:
        """Frees the slots of the requests that have ended since the last call, and returns those."""
        ended = {self._ended.popleft() for _ in range(len(self._ended))} & self.running
        # prefork may not report a task whose process dies just as it accepts it. In Celery 5.5, it forgets all when the consumer restarts.
        if self._pool.uses_semaphore and time.monotonic() > self._sweep_at and self._pool.active:
            self._sweep_at = time.monotonic() + SWEEP_S
            alive = {None, *self._pool.info["processes"]}
            known = {job.correlation_id for job in list(self._pool._pool._cache.values())}  # noqa: SLF001
            ended.update(request for request in self.running - self._rounds.returned if request.worker_pid not in alive or request.id not in known)
        self.running -= ended
        for request in ended:
            self._rounds.forget(request)
        return ended

    def _end(self, request: Any) -> None:
        self._ended.append(request)
        self.wake()

    def _apply_and_watch(self, target: Any, *args: Any, **options: Any) -> Any:
        request, self._starting = self._starting, None
        if request is None:  # A task with a strategy of its own uses the pool directly.
            return self._apply(target, *args, **options)

        def watched(function: Any, then: Callable[[Any], None] | None) -> Any:
            """The function, followed by `then(request)`. If it raises an exception, the request counts as ended."""
            def call(*args: Any, **kwargs: Any) -> Any:
                try:
                    result = function(*args, **kwargs)
                except BaseException:
                    self._end(request)
                    raise
                if then:
                    then(request)
                return result

            return call

        def on_timeout(soft: bool, timeout: float) -> None:
            watched(request.on_timeout, None if soft else self._end)(soft, timeout)

        options["timeout_callback"] = on_timeout
        for name in ("callback", "error_callback"):
            options[name] = watched(options[name], self._end)
        outcomes.watch_callbacks(request, options)
        if self._pool.is_green or isinstance(self._pool, thread.TaskPool):
            # These pools make no callback after an exception. And before Celery 5.7, an acknowledgement does not wake the consumer.
            target = watched(outcomes.watch_target(request, target), None)
            options["accept_callback"] = watched(options["accept_callback"], lambda _: self.wake())
        target = self._rounds.join(request, target, options)
        return self._apply(target, *args, **options)
