"""taskiq's broker.

taskiq has no way to give a message back: if a middleware raises an exception, it drops the message. So the renewal ends when nothing refers
to the acknowledgement any more. taskiq also acknowledges a message that it cannot read, or whose task it does not know. So the broker never
passes it such a message.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections.abc import AsyncGenerator, Callable, Mapping
from typing import Any, cast

from taskiq import AckableMessage, AsyncBroker, BrokerMessage, TaskiqMessage

from .._client.phrases import unknown_task_reason
from .._deliveries.holder import Held, Outcome
from .._leases.hold import Duration
from ..app import Trine
from ..jobs import Options
from ..jobs.reasons import describe
from .cluster import client_and_prefix
from .intake import Intake
from .runs import Arrivals, Ownership

log = logging.getLogger("trine.taskiq")

TICK_S = 0.25
# Labels are texts. For each: the option of the message, and its type. Labels that other brokers do not know have a prefix.
LABELS: dict[str, tuple[str, Callable[[Any], object]]] = {
    "priority": ("priority", int),
    "delay": ("delay", float),
    "trine_ttl": ("ttl", float),
    "trine_key": ("key", str),
    "trine_tenant": ("tenant", str),
}


async def _tick() -> None:
    """taskiq's signal handler does not wake the event loop. An idle one has no connection here, and would not notice a shutdown."""
    while True:
        await asyncio.sleep(TICK_S)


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

    t: A client, or a URL, whose prefix then begins the names of queues. `shutdown` closes its connections.
    queue: The queue that workers take from, and that tasks without the label `queue_name` go to.
    visibility: Another worker gets a message this long after its worker has died; by default the visibility timeout of the queue.

    The labels `priority`, `delay`, `trine_key`, `trine_tenant` and `trine_ttl` become options of the Trine message. Since Trine handles the
    delay, `SmartRetryMiddleware` needs no scheduler. The label `queue_name` sends to another queue, which needs its own broker and workers.

    A message stays hidden from other workers for as long as its task runs, even if the task blocks. If the worker is cut off for longer than
    `visibility`, it cancels the task, unless that is synchronous. A worker that stops returns its messages without using an attempt. A task
    that this worker does not know is left to a newer worker, and a message that it cannot read becomes dead.
    """

    def __init__(self, t: Trine | str, queue: str = "taskiq", *, visibility: Duration | None = None) -> None:
        super().__init__()
        self._t, self._prefix = client_and_prefix(t)
        self._queue = self._t.queue(self._prefix + queue)
        self._intake = Intake(self._t.caller, self._queue.name, visibility)
        self._arrivals, self._ownership = Arrivals(self._intake), Ownership()

    async def kick(self, message: BrokerMessage) -> None:
        """Sends a message. When this returns, a majority has it on disk."""
        name = message.labels.get("queue_name")
        queue = self._t.queue(self._prefix + name) if name else self._queue
        await queue.send(message.message, **_options(message.labels))

    async def listen(self) -> AsyncGenerator[AckableMessage, None]:
        """Gives taskiq a message each time that it asks for one. Outlasts a cluster that is away."""
        others = [middleware for middleware in self.middlewares if middleware not in (self._arrivals, self._ownership)]
        self.middlewares[:] = [self._arrivals, *others, self._ownership]
        self._intake.open()
        ticking = asyncio.create_task(_tick())
        try:
            while True:
                held = await self._intake.next()
                if message := self._admit(held):
                    yield self._pass_on(held, message)
        finally:
            ticking.cancel()

    async def shutdown(self) -> None:
        """Returns the messages that are not acknowledged to the queue, and ends the connections."""
        try:
            await super().shutdown()
        finally:
            await self._intake.close()
            await self._t.close()

    def _admit(self, held: Held) -> TaskiqMessage | None:
        """Returns the message if taskiq can run it. Otherwise it is declined or rejected."""
        try:
            message = self.formatter.loads(held.body)
            message.parse_labels()
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            self._turn_away(held, "reject", f"no task: {describe(error)}")
            return None
        if self.find_task(message.task_name) is None:
            self._turn_away(held, "decline", unknown_task_reason(message.task_name))
            return None
        return message

    def _turn_away(self, held: Held, outcome: Outcome, reason: str) -> None:
        log.warning("message %d of '%s' is not run: %s", held.id, held.queue, reason)
        self._intake.settle(held, outcome, reason)

    def _pass_on(self, held: Held, message: TaskiqMessage) -> AckableMessage:
        task = self.find_task(message.task_name)
        assert task
        run = self._arrivals.expect(held, message, task)

        async def ack() -> None:
            await run.acknowledge()

        # The garbage collector calls this in any thread.
        weakref.finalize(ack, self._intake.drop, held).atexit = False
        return AckableMessage(data=held.body, ack=ack)
