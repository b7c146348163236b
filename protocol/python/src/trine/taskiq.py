"""A broker and a result backend for taskiq.

    t = trine.connect()
    broker = TrineBroker(t).with_result_backend(TrineResultBackend(t))

A message is hidden from other workers until taskiq acknowledges it, however long its task takes. taskiq has no way to give a message back:
if a middleware raises an exception, it drops the message. So the renewal also ends when nothing refers to the acknowledgement any more.
taskiq also acknowledges a message that it cannot read, or whose task it does not know. So the broker never passes it such a message.
"""

from __future__ import annotations

import asyncio
import logging
import math
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, TypeVar, cast

from pydantic import BaseModel
from taskiq import AckableMessage, AsyncBroker, AsyncResultBackend, BrokerMessage, TaskiqResult
from taskiq.abc.serializer import TaskiqSerializer
from taskiq.depends.progress_tracker import TaskProgress
from taskiq.exceptions import ResultGetError
from taskiq.serializers import JSONSerializer

from . import wire
from ._client.phrases import unknown_task_reason
from ._client.routes import Backoff
from ._leases.hold import Duration, ms
from .app import Trine
from .cache import repeated
from .errors import NotDone, NotInFlight, StaleReceipt, TrineError, Unknown
from .jobs import POLL_S, Job, Options
from .jobs.job import give_back_all
from .jobs.reasons import cut, describe

R = TypeVar("R")

log = logging.getLogger("trine.taskiq")

# Labels are texts. For each: the option of the message, and its type. Labels that other brokers do not know have a prefix.
LABELS: dict[str, tuple[str, Callable[[Any], object]]] = {
    "priority": ("priority", int),
    "delay": ("delay", float),
    "trine_ttl": ("ttl", float),
    "trine_key": ("key", str),
    "trine_tenant": ("tenant", str),
}


async def _repeat(report: Callable[[], Awaitable[None]]) -> None:
    """Outlasts a cluster that is away, so that the task does not run again. taskiq acknowledges a message even if its result is not stored."""
    await repeated(report, math.inf, (NotDone, Unknown))


async def _turn_away(job: Job, report: Callable[[str], Awaitable[None]], reason: str) -> None:
    log.warning("message %d of '%s' is not run: %s", job.id, job.queue, reason)
    with suppress(TrineError):  # The message returns with its visibility timeout.
        await report(reason)


def _options(labels: Mapping[str, Any]) -> Options:
    options = {}
    for label, (option, kind) in LABELS.items():
        if label in labels:
            try:
                options[option] = kind(labels[label])
            except (TypeError, ValueError):
                raise ValueError(f"the label '{label}' has to be of the type {kind.__name__}, not {labels[label]!r}") from None
    return cast("Options", options)


class TrineBroker(AsyncBroker):
    """Sends and takes the messages of taskiq.

    t: The cluster. `shutdown` closes its connections.
    queue: The queue that workers take from, and that tasks without the label `queue_name` go to.
    visibility: Another worker gets a message this long after its worker has died; by default the visibility timeout of the queue.

    The labels `priority`, `delay`, `trine_key`, `trine_tenant` and `trine_ttl` become options of the Trine message. Since Trine handles the
    delay, `SmartRetryMiddleware` needs no scheduler. The label `queue_name` sends to another queue, which needs its own broker and workers.

    A message stays hidden from other workers for as long as its task runs. A worker that stops returns its messages without using an
    attempt. A task that this worker does not know is left to a newer worker, and a message that it cannot read becomes dead.
    """

    def __init__(self, t: Trine, queue: str = "taskiq", *, visibility: Duration | None = None) -> None:
        super().__init__()
        self._t = t
        self._queue = t.queue(queue)
        self._visibility = visibility
        self._held: set[Job] = set()

    async def kick(self, message: BrokerMessage) -> None:
        """Sends a message. When this returns, a majority has it on disk."""
        name = message.labels.get("queue_name") or self._queue.name
        queue = self._queue if name == self._queue.name else self._t.queue(name)
        await queue.send(message.message, **_options(message.labels))

    async def listen(self) -> AsyncGenerator[AckableMessage, None]:
        """Takes a message each time that taskiq asks for one, so that none waits in a busy worker. Outlasts a cluster that is away."""
        backoff = Backoff()
        while True:
            try:
                jobs = await self._queue.get_many(1, wait=POLL_S, visibility=self._visibility)
            except (NotDone, Unknown) as error:
                log.warning("cannot take messages from '%s': %s", self._queue.name, error)
                await asyncio.sleep(backoff.next())
                continue
            backoff = Backoff()
            for job in jobs:
                if await self._admit(job):
                    yield self._hold(job)

    async def shutdown(self) -> None:
        """Returns the messages that are not acknowledged to the queue, and ends the connections."""
        try:
            await super().shutdown()
        finally:
            # The node has to know that we take no more. Otherwise a message that is returned could come to us again.
            await self._t.caller.settle()
            jobs = list(self._held)
            for job in jobs:
                self._let_go(job)
            # After an error, a message returns with its visibility timeout.
            await asyncio.gather(*(give_back_all([job]) for job in jobs))
            await self._t.close()

    async def _admit(self, job: Job) -> bool:
        """Whether taskiq can run the job. If not, the job is declined or rejected."""
        try:
            message = self.formatter.loads(job.body)
            message.parse_labels()
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            await _turn_away(job, job.reject, f"no task: {describe(error)}")
            return False
        if self.find_task(message.task_name) is None:
            await _turn_away(job, job.claim.decline, unknown_task_reason(message.task_name))
            return False
        return True

    def _hold(self, job: Job) -> AckableMessage:
        """Starts renewing a job, until taskiq acknowledges it or drops the returned message."""
        loop = asyncio.get_running_loop()

        async def ack() -> None:
            try:
                await _repeat(job.ack)
            except (StaleReceipt, NotInFlight) as error:
                log.warning("message %d of '%s' is another worker's by now: %s", job.id, job.queue, error)
            finally:
                self._let_go(job)

        def dropped() -> None:
            """The garbage collector calls this in any thread, and perhaps after the end of the loop."""
            if job in self._held:
                with suppress(RuntimeError):
                    loop.call_soon_threadsafe(self._let_go, job)

        self._held.add(job)
        job.claim.hold.start(None)
        weakref.finalize(ack, dropped)
        return AckableMessage(data=job.body, ack=ack)

    def _let_go(self, job: Job) -> None:
        self._held.discard(job)
        job.claim.hold.stop()


class NoResult(ResultGetError):
    """The task has no result yet, or none any more."""

    __template__ = "task {task_id} has no result yet, or none any more"
    task_id: str


class TrineResultBackend(AsyncResultBackend[R]):
    """Keeps the results and the progress of tasks in the cache, on a majority of the nodes.

    t: The cluster. `shutdown` closes its connections.
    keep: They expire after this time, by default a day; 0 for no limit.
    prefix: The start of their keys.
    serializer: One of taskiq's; by default JSON.
    """

    def __init__(self, t: Trine, *, keep: Duration = 86_400, prefix: str = "taskiq:", serializer: TaskiqSerializer | None = None) -> None:
        if ms(keep) > wire.TTL_MS_MAX:
            raise ValueError(f"keep is {keep}, up to {wire.TTL_MS_MAX // 1000} seconds are allowed")
        self._t = t
        self._keep = keep
        self._prefix = prefix
        self._serializer = serializer or JSONSerializer()

    async def set_result(self, task_id: str, result: TaskiqResult[R]) -> None:
        """Stores the result, or else an error that tells whoever waits why there is none."""
        try:
            await _repeat(lambda: self._store("result", task_id, result))
        except (NotDone, Unknown):
            raise
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            had = "has run" if result.error is None else f"has failed with {cut(describe(result.error))}"
            why = ValueError(f"the task {had}, but its result cannot be stored: {cut(describe(error))}")
            log.error("task %s: %r", task_id, why)
            instead = TaskiqResult(is_err=True, return_value=None, execution_time=result.execution_time, error=why)
            await _repeat(lambda: self._store("result", task_id, instead))

    async def is_result_ready(self, task_id: str) -> bool:
        return await self._read("result", task_id) is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[R]:
        stored = await self._read("result", task_id)
        if stored is None:
            raise NoResult(task_id=task_id)
        result: TaskiqResult[R] = TaskiqResult.model_validate(self._serializer.loadb(stored))
        if not with_logs:
            result.log = None
        return result

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        await self._store("progress", task_id, progress)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        stored = await self._read("progress", task_id)
        return None if stored is None else TaskProgress.model_validate(self._serializer.loadb(stored))

    async def shutdown(self) -> None:
        await self._t.close()

    async def _store(self, kind: str, task_id: str, value: BaseModel) -> None:
        stored = self._serializer.dumpb(value.model_dump(mode="json"))
        await self._t.cache.set(f"{self._prefix}{kind}:{task_id}", stored, ttl=self._keep, through=True)

    async def _read(self, kind: str, task_id: str) -> bytes | None:
        return await self._t.cache.get(f"{self._prefix}{kind}:{task_id}")
