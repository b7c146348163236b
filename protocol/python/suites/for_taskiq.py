"""A plugin for pytest that puts Trine under the two brokers of taskiq's own tests, as taskiq has no suite for the brokers of others.

Messages go through `TrineBroker`, and results through `TrineResultBackend`. The last line says how many tests have reached the cluster.
"""

import asyncio
import types
import uuid

import pytest
from taskiq import InMemoryBroker, TaskiqMessage
from tests.utils import AsyncQueueBroker

import trine
from trine.taskiq import TrineBroker, TrineResultBackend

DO_NOT_APPLY = {
    "test_progress_tracker_validation_error": "expects a ValidationError in the result, which taskiq cannot rebuild from JSON",
    "test_wait_result_error": "changes the dictionary inside the result backend in memory",
    "test_wait_result_no_result": "changes the dictionary inside the result backend in memory",
}

t = trine.connect()
reached = []
init_in_memory, kick_in_memory, init_queue = InMemoryBroker.__init__, InMemoryBroker.kick, AsyncQueueBroker.__init__


def admit_all(_held):
    return TaskiqMessage(task_id="", task_name="any", labels={}, args=[], kwargs={})


def add_trine(broker):
    name = f"taskiq-suite-{uuid.uuid4().hex}"
    broker.trine, broker.result_backend = TrineBroker(t, name), TrineResultBackend(t, prefix=name, keep=600)
    # Their tests give a new worker 0.3 s, which is too short to start the process that renews while a task holds the GIL.
    broker.trine._intake._holder.start_keeper = lambda: None


async def take(broker):
    message = await anext(broker.trine.listen())
    await message.ack()
    return message.data


class InMemory:
    """It runs a task when it is sent, whatever its delay, so the message goes to the cluster and back first."""

    def __init__(self, *arguments, **named):
        init_in_memory(self, *arguments, **named)
        add_trine(self)
        # Their tests also send messages that the receiver has to skip.
        self.trine.register_task(lambda: None, "any")
        self.trine._admit = admit_all

    async def kick(self, message):
        await self.trine.kick(message.model_copy(update={"labels": {**message.labels, "delay": 0}}))
        await kick_in_memory(self, message.model_copy(update={"message": await take(self)}))


class Queue:
    def __init__(self):
        init_queue(self)
        add_trine(self)
        # Their receiver uses these of their broker, and has to call the middleware that ours adds.
        self.trine.local_task_registry, self.trine.middlewares = self.local_task_registry, self.middlewares
        self.queue = types.SimpleNamespace(get=lambda: take(self))

    async def kick(self, message):
        await self.trine.kick(message)

    def listen(self):
        return self.trine.listen()

    async def wait_tasks(self):
        while (await t.call(trine.wire.ShowQueue(self.trine._queue.name))).line.bytes:
            await asyncio.sleep(0.01)


for theirs, ours in ((InMemoryBroker, InMemory), (AsyncQueueBroker, Queue)):
    for name, method in vars(ours).items():
        if callable(method):
            setattr(theirs, name, method)


@pytest.fixture(autouse=True)
def on_trine(request, monkeypatch):
    if reason := DO_NOT_APPLY.get(request.node.originalname):
        pytest.skip(reason)
    call = t.caller.call

    def noted(*arguments, **named):
        reached.append(request.node.nodeid)
        return call(*arguments, **named)

    monkeypatch.setattr(t.caller, "call", noted)


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"{len(set(reached))} tests have reached the cluster")
