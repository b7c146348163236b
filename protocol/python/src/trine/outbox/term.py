"""What a relay does while it leads.

    take --> a batch for each queue --> sent --> delete --> forget the fences

A queue has one batch at a time, and waits for no other queue. Any doubt about a send ends the term, and the next one finds out.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Coroutine, MutableMapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from .. import wire
from ..errors import TrineError
from ..within import within
from ..worker.logs import log_event
from .passage import Passage, is_of_queue, is_of_row, keys_of, new_generation, waves
from .rows import Row, job_of
from .table import Table

# Rows that are taken and not deleted yet.
ROWS_MAX = 4096
# A generation has about so many fences. The last full one stays, for a failover of Postgres that loses the newest deletions.
GENERATION_ROWS = 2048
# The pause between polls doubles within these bounds while writers do not notify. The last one is for rows that come without a notice.
POLL_S_MIN, POLL_S_MAX, ASLEEP_S = 0.001, 0.025, 0.5
# From so many rows in one poll on, commits are too frequent for notices.
CROWD = 3
# Deletions wait for each other this long, to share a commit.
DELETE_S = 0.05
# A queue that takes nothing for now is left alone this long.
REST_S = 1.0


class Batch:
    """Rows of one queue on their way."""

    def __init__(self, passage: Passage, generation: str) -> None:
        self._passage, self._generation = passage, generation
        self.sent: list[int] = []
        self.refused: dict[int, str] = {}
        self.obstacle: TrineError | None = None
        self._stuck: set[tuple[str, str]] = set()

    async def run(self, rows: Sequence[Row]) -> None:
        jobs = []
        for row in rows:
            try:
                jobs.append((row, job_of(row)))
            except TrineError as error:
                self.refused[row.id] = str(error)
        for wave in waves(jobs):
            free = []
            for row, job in wave:
                if self._stuck.isdisjoint(keys_of(job)):
                    free.append((row, job))
                else:
                    self._stuck.update(keys_of(job))
            await self._send(free)

    async def _send(self, wave: Sequence[tuple[Row, wire.Submit]]) -> None:
        ends = await asyncio.gather(*(self._passage.send(row, job, self._generation) for row, job in wave), return_exceptions=True)
        for (row, job), end in zip(wave, ends):
            if end is None:
                self.sent.append(row.id)
            elif not isinstance(end, TrineError) or not is_of_queue(end):
                raise end
            elif is_of_row(end):
                self.refused[row.id] = str(end)
            else:
                self.obstacle = end
                self._stuck.update(keys_of(job))


class Term:
    def __init__(self, passage: Passage, reader: Table, writer: Table, listener: Table, samples: MutableMapping[str, float]) -> None:
        self._passage, self._reader, self._writer, self._listener, self._samples = passage, reader, writer, listener, samples
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: asyncio.Future[NoReturn] = asyncio.get_running_loop().create_future()
        self._news, self._has_sent = asyncio.Event(), asyncio.Event()
        self._busy: set[str] = set()
        # Whether writers notify, and the queues for which the relay has to poll again after their batch all the same.
        self._is_notified = False
        self._passed_over: set[str] = set()
        # The queues whose last batch has met an obstacle, and when that was last logged.
        self._slow: dict[str, float] = {}
        # By id, the generation of each row that is sent and not deleted.
        self._sent: dict[int, str] = {}
        # By generation, oldest first, the rows that are taken and not deleted.
        self._open: Counter[str] = Counter()
        self._generation, self._generation_rows = new_generation(), 0

    async def run(self) -> NoReturn:
        rows, generations = await self._passage.left_over()
        deleted = await self._writer.delete_sent(rows)
        # The new generation has no fences, but shows now whether the permission to remove them is missing.
        for generation in (*generations, self._generation):
            await self._passage.forget(generation)
        await self._reader.prepare_to_take()
        log_event("relaying the outbox", sent_before=deleted)
        try:
            for work in (self._listen(), self._take(), self._delete()):
                self._start(work)
            await self._failure
        finally:
            self._failure.cancel()
            # A cancellation can be lost in a call that ends at the same moment.
            while self._tasks:
                for task in self._tasks:
                    task.cancel()
                await asyncio.wait(self._tasks, timeout=REST_S)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        def end(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            if not task.cancelled() and (error := task.exception()) and not self._failure.done():
                self._failure.set_exception(error)

        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(end)

    async def _listen(self) -> None:
        async for _ in self._listener.notices():
            self._news.set()

    async def _take(self) -> None:
        pause_s = POLL_S_MIN
        while True:
            self._passage.check()
            self._news.clear()
            self._passed_over = set(self._busy)
            rows = await self._reader.take(max(ROWS_MAX - self._open.total(), 0), self._busy, self._slow, self._sent)
            self._start_batches(rows)
            if rows:
                pause_s = POLL_S_MIN
                if self._is_notified and len(rows) >= CROWD:
                    self._is_notified = False
                    await self._reader.end_notices()
            elif not self._is_notified and pause_s > POLL_S_MIN and await self._reader.ask_for_notices():
                self._is_notified = True
                continue  # A row may have come just before.
            else:
                pause_s = min(2 * pause_s, POLL_S_MAX)
            # The end of a batch is news too, so a relay that is busy with one queue need not poll so often.
            with suppress(asyncio.TimeoutError):
                await within(self._news.wait(), ASLEEP_S if self._is_notified else POLL_S_MAX if rows else pause_s)

    def _start_batches(self, rows: Sequence[Row]) -> None:
        if self._generation_rows >= GENERATION_ROWS:
            self._generation, self._generation_rows = new_generation(), 0
        self._generation_rows += len(rows)
        self._open[self._generation] += len(rows)
        queues = defaultdict(list)
        for row in rows:
            queues[row.queue].append(row)
        for queue, of_queue in queues.items():
            self._busy.add(queue)
            self._start(self._run_batch(queue, of_queue, self._generation))

    async def _run_batch(self, queue: str, rows: Sequence[Row], generation: str) -> None:
        batch = Batch(self._passage, generation)
        await batch.run(rows)
        self._sent.update(dict.fromkeys(batch.sent, generation))
        self._open[generation] -= len(rows) - len(batch.sent)
        self._samples["outbox_sent_total"] += len(batch.sent)
        self._has_sent.set()
        if batch.refused:
            await self._writer.park(batch.refused)
            for row, error in batch.refused.items():
                log_event("parked a row of the outbox", logging.ERROR, row=row, queue=queue, error=error)
        if batch.obstacle:
            if time.monotonic() >= self._slow.get(queue, 0):
                self._slow[queue] = time.monotonic() + 60
                log_event("rows of the outbox wait for their queue", logging.WARNING, queue=queue, error=str(batch.obstacle))
            await asyncio.sleep(REST_S)
        else:
            self._slow.pop(queue, None)
        self._busy.remove(queue)
        # A needless poll would compete with the start of the job that was just sent.
        if not self._is_notified or batch.obstacle or queue in self._passed_over:
            self._news.set()

    async def _delete(self) -> None:
        while True:
            await self._has_sent.wait()
            await asyncio.sleep(DELETE_S)
            self._has_sent.clear()
            ids, was_full = list(self._sent), self._open.total() >= ROWS_MAX
            await self._writer.delete(ids)
            self._open.subtract(self._sent.pop(row) for row in ids)
            if was_full:
                self._news.set()
            for generation in list(self._open)[:-2]:
                if not self._open[generation]:
                    del self._open[generation]
                    await self._passage.forget(generation)
