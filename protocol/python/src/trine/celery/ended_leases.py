"""Stops a running task with `acks_late` whose lease has ended, since another worker may start it now.

Celery does that after a connection error if `worker_cancel_long_running_tasks_on_connection_loss` is set. This transport reports no such
error, because a short cut does no harm. So the end of the lease takes its place.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.concurrency.base import BasePool  # type: ignore[import-untyped]
from celery.worker import state  # type: ignore[import-untyped]

from .process import IS_CANCELLING, LOG

SETTING = "worker_cancel_long_running_tasks_on_connection_loss"


class EndedLeases:
    def __init__(self, consumer: Any) -> None:
        self.wake: Callable[[], None] = lambda: None
        self._pool = consumer.pool
        self._is_wanted = bool(consumer.app.conf.get(SETTING))
        self._to_cancel: deque[Any] = deque()

    def watch(self, request: Any) -> None:
        request.message.held.on_end = partial(self._note, request)

    def _note(self, request: Any) -> None:
        """Runs in the client's thread, because the solo pool occupies that of the consumer."""
        if getattr(self._pool.terminate_job, "__func__", None) is BasePool.terminate_job:
            consequence = "It goes on, because this pool cannot stop a task"
        elif not self._is_wanted:
            consequence = f"It goes on here too. To stop such a task, set {SETTING}"
        else:
            consequence = "It is cancelled here"
            self._to_cancel.append(request)
            self.wake()
        LOG.warning("task %s was removed from its queue, or may go to another worker. %s", request.humaninfo(), consequence)

    def cancel_due(self) -> None:
        """Runs in the consumer's thread."""
        for _ in range(len(self._to_cancel)):
            request = self._to_cancel.popleft()
            if request in state.active_requests:
                self._cancel(request)
            elif request in state.reserved_requests:
                self._to_cancel.append(request)  # Celery can stop a task only when the pool has accepted it.

    def _cancel(self, request: Any) -> None:
        # A pool of greenlets reports a cancelled task as a success. Celery would acknowledge that, so the message goes back first.
        request.message.channel.give_back(request.message.delivery_tag)
        before = IS_CANCELLING.set(True)
        try:
            request.cancel(self._pool)
        except Exception:  # noqa: BLE001 - Celery runs the task's hooks, and another result backend may be cut off too.
            LOG.exception("an error has followed the cancellation of task %s", request.humaninfo())
        finally:
            IS_CANCELLING.reset(before)
