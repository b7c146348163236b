"""The tasks of the workers that of_workers.py starts. The variable QUEUE names their queue."""

import os

import trine.sync
from operations import Order, t

KEEP_S = 60


def same(number: int) -> int:
    return number


class Tasks:
    """A driver makes these to send them, and a worker to run them."""

    def __init__(self, client: trine.sync.Trine, queue: str) -> None:
        self.nothing = client.task(queue=queue, name="nothing")(lambda: None)
        self.echo = client.task(queue=queue, name="echo-in-thread", keep=KEEP_S)(same)

        @client.task(queue=queue, name="empty")
        async def empty(value: None) -> None: ...

        @client.task(queue=queue, name="echo", keep=KEEP_S)
        async def echo(value: None) -> None: ...

        @client.task(queue=queue, name="answer", keep=KEEP_S)
        def answer(order: Order) -> int:
            return order.id

        @client.task(queue=queue, name="steps", keep=KEEP_S)
        def steps(job: trine.sync.Job, count: int) -> int:
            return sum(job.step(f"step-{i}", same, i) for i in range(count))

        @client.task(queue=queue, name="calls", keep=KEEP_S)
        def calls(job: trine.sync.Job, count: int) -> int:
            return sum(self.echo.call(job, f"call-{i}", i) for i in range(count))

        @client.task(queue=queue, name="total", keep=KEEP_S)
        def total(job: trine.sync.Job) -> int:
            return sum(self.echo.results(job))

        item = client.task(queue=queue, name="item")(same)

        @client.task(queue=queue, name="mapping", keep=KEEP_S)
        def mapping(job: trine.sync.Job, count: int) -> int:
            return sum(outcome.result() for outcome in job.map("all", item, range(count)))

        self.answer, self.steps, self.calls, self.total, self.mapping = answer, steps, calls, total, mapping


if "QUEUE" in os.environ:
    Tasks(t, os.environ["QUEUE"])
