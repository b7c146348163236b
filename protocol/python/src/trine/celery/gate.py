"""Stands between a worker's consumer and its pool, and starts a task only while the worker owns its message.

    received --> ETA, rate limit --> waiting --free slot--+-- acknowledgement committed --+--> pool
                                        |                 '-- `acks_late`: valid lease ---'
                                        +--> given back, if the message is lost or the worker stops
                                        '--> declined, if the worker may not store its result

By itself, Celery acknowledges after the start, and never learns of a refusal. Waiting tasks are reserved in Celery's sense, so `inspect`,
`revoke` and the autoscaler see them.

A slot is taken from before an early acknowledgement, and until a late one is committed. So a worker that is killed or cut off loses or
repeats at most one task for each slot.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from celery import bootsteps, signals  # type: ignore[import-untyped]
from celery.exceptions import WorkerShutdown  # type: ignore[import-untyped]
from celery.worker import state  # type: ignore[import-untyped]

from .._deliveries.holder import Held
from .._deliveries.lease import CHECK_S
from .._reporting.attempts import Activity, Reporting
from .._reporting.permissions import decline_reason
from .._runtime.portal import PORTAL
from . import outcomes
from .ended_leases import EndedLeases
from .permissions import Permissions
from .process import LOG, client_loop
from .rounds import Rounds
from .slots import Slots

# How long a warm shutdown waits for the pool to accept a task, beyond the time in which a new process has to come up.
ACCEPT_S = 10.0


class Gate(bootsteps.StartStopStep):  # type: ignore[misc]
    """A step of the consumer. It runs in the consumer's thread, and has no locks because a signal handler stops it."""

    def __init__(self, consumer: Any, **options: object) -> None:
        super().__init__(consumer, **options)
        self._consumer = consumer
        self._channel: Any = None
        self._waiting: deque[Any] = deque()
        caller = consumer.app.connection_for_read().transport.broker.caller
        self._rounds = Rounds(consumer, caller, has_backlog=lambda: bool(self._waiting))
        self._slots = Slots(consumer.pool, self._rounds)
        self._ended_leases = EndedLeases(consumer)
        # The requests that have a slot, and start once their acknowledgement is committed.
        self._acking_early: list[Any] = []
        # The finished tasks whose acknowledgement is not committed yet.
        self._acking_late: list[Held] = []
        self._is_stopping = False
        self._reporting = Reporting(caller, consumer.hostname, "python-celery")
        outcomes.watch_events()
        self._permissions = Permissions(consumer.app)
        self._connect, consumer.connect = consumer.connect, self._connect_and_check
        self._loop, consumer.loop = consumer.loop, self._consume
        consumer.on_task_request = self._add
        if consumer.app.conf.get("worker_disable_prefetch"):
            logging.getLogger("celery.worker.consumer.tasks").addFilter(_is_true_of_trine)
        # The solo pool does not return to the loop before its task has ended.
        signals.worker_shutting_down.connect(self._stop_taking)

    def _connect_and_check(self) -> Any:
        """The check precedes the consumer's other steps, which would end it at the first permission that they lack."""
        connection = self._connect()
        PORTAL.wait(self._permissions.start())
        return connection

    def _consume(self, *args: object) -> None:
        """Wraps the consumer's loop, so that no message stays behind when that ends."""
        self._channel, self._is_stopping = self._consumer.task_consumer.channel, False
        transport = self._channel.connection
        transport.start_tasks = self._advance
        self._slots.wake = self._rounds.wake = self._ended_leases.wake = transport.waker.wake
        self._rounds.open(self._advance)
        transport.report = self._reporting.add
        if self._consumer.app.conf.get("worker_disable_prefetch") and self._channel.intake:
            self._channel.intake.disable_prefetch(self._free_slots)
        client_loop().call_soon_threadsafe(self._reporting.start, self._activity)
        with _deferring_reset(self._consumer.hub):
            try:
                self._loop(*args)
            except WorkerShutdown:
                self._stop_taking()
                self._finish_starts()
                raise
            finally:
                self._stop_taking()
                self._rounds.close(transport.broker.caller.deadline_s)
                self._restore_unstarted()

    def _activity(self) -> Activity:
        """Runs in the client's thread, and so works on copies."""
        transport, task_consumer = self._channel.connection, self._consumer.task_consumer
        names = [queue.name for queue in task_consumer.queues] if task_consumer else []
        queues = [transport.broker.url.prefix + name for name in names if name not in transport.filters]
        queues = list(filter(self._permissions.may_take, queues))
        return Activity(queues, self._slots.size, filter(None, map(outcomes.running_job, list(self._slots.running))))

    def _free_slots(self, unsettled: set[Held]) -> int:
        """A task with an early acknowledgement is settled while it runs. The autoscaler grows only if it sees waiting tasks."""
        size: int = getattr(self._consumer.controller, "max_concurrency", None) or self._slots.size
        running = {request.message.held for request in list(self._slots.running)}
        return size - len(unsettled | running)

    def _add(self, request: Any) -> None:
        """Takes a task from Celery's consumer, to wait for a slot. A timer may call this from its own thread."""
        self._waiting.append(request)
        if self._is_stopping:
            self._give_back_waiting()
        elif self._slots.free > len(self._acking_early):
            self._slots.wake()

    def _advance(self) -> None:
        """Acts on new answers and finished tasks, and starts what can start. The transport calls this whenever it wakes."""
        self._ended_leases.cancel_due()
        self._rounds.advance(may_wait=not self._is_stopping)
        for request in [request for request in self._acking_early if request.message.held.early_ack]:
            self._act_on_answer(request)
        ended = [
            request.message.held
            for request in self._slots.take_ended()
            if request.acknowledged and request.message.channel is self._channel
        ]
        self._acking_late = [held for held in (*self._acking_late, *ended) if held and not held.is_reported]
        if self._is_stopping:
            self._give_back_waiting()
        else:
            self._fill_slots()
            if intake := self._channel.intake:
                intake.note_free_slots()

    def _fill_slots(self) -> None:
        early: list[Any] = []
        while self._slots.free > len(early) + len(self._acking_early) + len(self._acking_late):
            request = self._next_waiting()
            if not request:
                break
            held = request.message.held
            if not held:  # Each worker has its own copy of a broadcast.
                self._slots.start(request)
            elif held.is_lost or request.message.channel.closed:  # A timer may have kept it through a restart of the consumer.
                _give_back(request)
            elif self._permissions.is_undecided(request):
                self._waiting.appendleft(request)
                break
            elif line := self._permissions.missing_for(request):
                request.message.channel.decline(request.message.delivery_tag, decline_reason(line))
                state.task_ready(request)
            elif not request.task.acks_late:
                early.append(request)
            elif not held.may_start:
                self._waiting.appendleft(request)  # Two thirds of its lease are over, so it waits for a renewal.
                break
            else:
                self._ended_leases.watch(request)
                self._slots.start(request)
        if early:
            self._acking_early += early
            self._channel.intake.ack_early([request.message.held for request in early])

    def _act_on_answer(self, request: Any) -> None:
        """Starts a task, lets it wait again or gives it back, by the cluster's answer to its early acknowledgement."""
        self._acking_early.remove(request)
        answer = request.message.held.early_ack
        if answer == "committed" and self._consumer.pool.active:
            self._slots.start(request)
        elif answer == "not sent":
            self._waiting.appendleft(request)
        else:
            _give_back(request)

    def _next_waiting(self) -> Any:
        try:
            return self._waiting.popleft()
        except IndexError:
            return None

    # Stopping.

    def shutdown(self, _consumer: Any) -> None:
        """Celery calls this after its pool has stopped, in a cold shutdown too."""
        PORTAL.wait(self._permissions.stop())
        PORTAL.wait(self._reporting.stop())

    def _stop_taking(self, **_: object) -> None:
        self._is_stopping = True
        if self._channel:
            self._channel.cancel_consumers()
        self._give_back_waiting()

    def _give_back_waiting(self) -> None:
        # Celery keeps the tasks that wait for their rate limit in these buckets.
        for bucket in filter(None, list(self._consumer.task_buckets.values())):
            with suppress(IndexError):
                while True:
                    request, _tokens = bucket.pop()
                    self._waiting.append(request)
        while request := self._next_waiting():
            _give_back(request)

    def _unaccepted(self) -> list[Any]:
        """The tasks that were handed to the pool, which has not reported their start yet."""
        return [request for request in self._slots.running if not (request.time_start or request.acknowledged)]

    def _finish_starts(self) -> None:
        """Runs the event loop until each task that has a slot has started. Celery would discard those that the pool has not accepted."""
        consumer = self._consumer
        turns = consumer.hub and consumer.hub.create_loop()
        patience_s = ACCEPT_S + consumer.app.conf.worker_proc_alive_timeout
        last_start = time.monotonic()
        self._slots.wake()
        while consumer.pool.active:
            if self._acking_early:
                last_start = time.monotonic()
            elif not self._unaccepted() or time.monotonic() >= last_start + patience_s:
                return
            with suppress(TimeoutError):
                if turns:
                    next(turns)
                else:
                    consumer.connection.drain_events(timeout=CHECK_S)

    def _restore_unstarted(self) -> None:
        """Puts back the tasks that are acknowledged but have not reached the pool, as after a cold shutdown or an error."""
        until = time.monotonic() + self._channel.connection.broker.caller.deadline_s
        while self._acking_early:
            request = self._acking_early.pop(0)
            while not request.message.held.early_ack and time.monotonic() < until:
                time.sleep(CHECK_S)
            if request.message.held.early_ack:
                _give_back(request)
            else:
                LOG.error("task %s has not started, and is lost if the cluster has received its acknowledgement", request.humaninfo())
        for request in self._unaccepted():
            self._slots.running.remove(request)
            if request.message.held and request.message.held.early_ack:
                _give_back(request, may_start=self._consumer.pool.active)
        self._acking_late.clear()


def _is_true_of_trine(record: logging.LogRecord) -> bool:
    """Celery says that it ignores `worker_disable_prefetch` on any broker but Redis."""
    return "disable_prefetch" not in str(record.msg)


@contextmanager
def _deferring_reset(hub: Any) -> Iterator[None]:
    """Celery 5.5 resets the event loop as soon as a shutdown begins, after which no task could reach the pool."""
    if not hub:
        yield
        return
    reset, calls = hub.reset, list[None]()
    hub.reset = lambda: calls.append(None)
    try:
        yield
    finally:
        hub.reset = reset
        if calls:
            reset()


def _give_back(request: Any, *, may_start: bool = False) -> None:
    """A message that the cluster no longer has is sent again. If its task may run twice that way, the copy becomes a dead message."""
    message = request.message
    answer = message.held and message.held.early_ack
    if answer in ("committed", "unknown"):
        message.channel.send_again(message, may_be_second=may_start or answer == "unknown")
    message.channel.give_back(message.delivery_tag)
    state.task_ready(request)
