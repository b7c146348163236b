"""One *term* of the outbox relay: the time in which it leads, and moves rows from Postgres to their queues.

    take --> a batch for each queue --> sent --> delete --> summarize the fences

A queue has one batch at a time, and waits for no other queue. Any doubt about a send ends the term, and the next one finds out.

Four tasks run side by side: `_take` polls and starts the batches, `_listen` wakes it at a NOTIFY, `_delete` removes the sent rows, and
`_check` notices a failover of Postgres. Each sent row leaves a fence in Trine, and those are cleaned up by *generation* (see `history`).

A *fence* is a marker that is stored atomically with a row's job, and so proves that the row was sent. A generation is a few hundred rows
whose fences are removed together. A *wave* is rows that share no key, and so may be sent together. A *parked* row has an error, and is left
out of the polls. A *rerun* is a job that waits for the end of an earlier one with its unique key. A *notice* is a NOTIFY.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Coroutine, MutableMapping, Sequence
from typing import Any, NoReturn

from .. import wire
from ..errors import TrineError
from ..worker.logs import log_event
from .history import REMEMBERED_ROWS, new_generation
from .passage import Passage, is_of_queue, is_of_row, keys_of, waves
from .rows import Message, Row, RowKey, Signal, message_of
from .table import FIRST_PAGE, ParkedJob, Table

# Rows that are taken and not deleted yet.
ROWS_MAX = 4096
# A generation has about so many fences.
GENERATION_ROWS = 512
# The pause between polls doubles within these bounds while writers do not notify. The last one is for rows that come without a notice.
POLL_S_MIN, POLL_S_MAX, ASLEEP_S = 0.001, 0.025, 0.5
# Behind a pooler there are no notices, so an idle relay keeps polling with this pause.
POOLED_POLL_S_MAX = 0.05
# From so many rows in one poll on, commits are too frequent for notices.
CROWD = 3
# Deletions wait for each other this long, to share a commit.
DELETE_S = 0.1
# A queue that takes nothing for now is left alone this long.
REST_S = 1.0
# The search for signals in the backlog of such a queue takes at most this share of the time.
SEARCH_SHARE = 0.1
# The pause between checks of the table.
CHECK_S = 2.0


class Batch:
    """Rows of one queue on their way.

    Rows from the middle of a backlog come with `behind`: the ids of those that must not become jobs yet, because of their ordering key,
    or of signals that follow the waiting row of a rerun.
    """

    def __init__(self, passage: Passage, writer: Table, generation: str, queue: str, behind: Collection[int]) -> None:
        self._passage = passage
        self._writer = writer
        self.generation = generation
        self._queue, self._behind = queue, behind
        self.sent: list[RowKey] = []
        # Rows that were sent and deleted before. Behind a proxy, a failover need not end the term.
        self.returned: list[RowKey] = []
        # Why rows have to wait, such as a full queue.
        self.obstacle: TrineError | None = None
        # By unique key, the first job that has to wait.
        self._waiting: dict[str, wire.Submit] = {}
        # The keys of the rows that wait. Later rows with any of them wait too, which keeps their order.
        self._stuck: set[tuple[str, str]] = set()

    async def run(self, rows: Sequence[Row]) -> None:
        jobs = []
        malformed: dict[RowKey, str] = {}
        for row in rows:
            if row.key in self._passage.history:
                self.returned.append(row.key)
                continue
            try:
                jobs.append((row, message_of(row)))
            except TrineError as error:
                malformed[row.key] = str(error)
        if malformed:
            await self._writer.park(malformed, self._queue)
        for wave in waves(jobs, self._keys_of):
            free = []
            for row, job in wave:
                if self._stuck.isdisjoint(self._keys_of(job)):
                    free.append((row, job))
                else:
                    self._stuck.update(self._keys_of(job))
            await self._send(free)

    async def keys_of_reruns(self) -> list[str]:
        """After `run`: the unique keys whose first waiting row would become a rerun."""
        outcomes = await asyncio.gather(*map(self._passage.is_rerun, self._waiting.values()), return_exceptions=True)
        for outcome in outcomes:
            can_wait = isinstance(outcome, TrineError) and is_of_queue(outcome)
            if isinstance(outcome, BaseException) and not can_wait:
                raise outcome
        return [key for key, outcome in zip(self._waiting, outcomes) if outcome is True]

    def _keys_of(self, message: Message) -> list[tuple[str, str]]:
        """With `behind`, at most one row of each ordering key is sent, so those keys need not hold back a duplicate."""
        return [(kind, key) for kind, key in keys_of(message) if kind == "unique" or not self._behind]

    def _send_one(self, row: Row, message: Message, parked: Sequence[ParkedJob]) -> Coroutine[Any, Any, None]:
        if isinstance(message, Signal):
            signal = message._replace(passes_rerun=row.id in self._behind)
            return self._passage.signal(row, signal, self.generation, self._writer, parked)
        if row.id in self._behind:
            return self._passage.drop_duplicate(row, message, self.generation)
        return self._passage.send(row, message, self.generation)

    async def _send(self, wave: Sequence[tuple[Row, Message]]) -> None:
        signalled_keys = [message.unique for _, message in wave if isinstance(message, Signal)]
        parked = await self._writer.parked_jobs(self._queue, signalled_keys) if signalled_keys else []
        refused: dict[RowKey, str] = {}
        outcomes = await asyncio.gather(*(self._send_one(row, job, parked) for row, job in wave), return_exceptions=True)
        for (row, job), outcome in zip(wave, outcomes):
            if outcome is None:
                self.sent.append(row.key)
            elif not isinstance(outcome, TrineError) or not is_of_queue(outcome):
                raise outcome
            elif is_of_row(outcome):
                refused[row.key] = str(outcome)
            else:
                self.obstacle = outcome
                self._stuck.update(self._keys_of(job))
                if isinstance(job, wire.Submit) and job.unique:
                    self._waiting[job.unique.key] = job
        # The signals of the next wave have to find these rows parked.
        if refused:
            await self._writer.park(refused, self._queue, has_signals=bool(signalled_keys))


class Term:
    def __init__(self, passage: Passage, reader: Table, writer: Table, listener: Table, samples: MutableMapping[str, float]) -> None:
        self._passage = passage
        self._reader = reader
        self._writer = writer
        self._listener = listener
        self._samples = samples
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: asyncio.Future[NoReturn] = asyncio.get_running_loop().create_future()
        self._should_poll = asyncio.Event()
        self._has_sent = asyncio.Event()
        # The queues that have a batch under way.
        self._busy: set[str] = set()
        # Whether writers notify, and the queues for which the relay has to poll again after their batch all the same.
        self._is_notified = False
        self._passed_over: set[str] = set()
        # The queues whose last batch has met an obstacle, and when that may be logged again.
        self._slow: dict[str, float] = {}
        # When the backlog of such a queue may be searched for signals again.
        self._search_at: dict[str, float] = {}
        self._search_page: dict[str, int] = {}
        # The generation of each row that is sent and not deleted.
        self._sent: dict[RowKey, str] = {}
        # By generation, the rows that are taken and not deleted.
        self._open: Counter[str] = Counter()
        self._generation = new_generation()
        self._generation_rows = 0

    async def run(self) -> NoReturn:
        sent_before = await self._passage.history.load(self._reader.oldest(REMEMBERED_ROWS))
        deleted = 0
        for start in range(0, len(sent_before), ROWS_MAX):
            deleted += await self._writer.delete(sent_before[start : start + ROWS_MAX])
        await self._passage.history.compact(in_use=())
        await self._writer.release_signals()
        await self._reader.prepare_to_take()
        log_event("relaying the outbox", pooled=self._reader.is_pooled, sent_before=deleted)
        try:
            for work in (self._listen(), self._take(), self._delete(), self._check()):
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

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(end)

    async def _listen(self) -> None:
        async for _ in self._listener.notices():
            self._should_poll.set()

    async def _check(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            await self._writer.check()

    def _sent_ids(self) -> list[int]:
        return [number for number, _ in self._sent]

    async def _take(self) -> None:
        loop = asyncio.get_running_loop()
        pause_s = POLL_S_MIN
        pause_s_max = POOLED_POLL_S_MAX if self._reader.is_pooled else POLL_S_MAX
        while True:
            self._passage.check()
            self._should_poll.clear()
            self._passed_over = set(self._busy)
            rows = await self._reader.take(max(ROWS_MAX - self._open.total(), 0), self._busy, self._slow, self._sent_ids())
            self._start_batches(rows)
            if rows:
                pause_s = POLL_S_MIN
                if self._is_notified and len(rows) >= CROWD:
                    self._is_notified = False
                    await self._reader.end_notices()
            elif not self._is_notified and pause_s > POLL_S_MIN and await self._reader.ask_for_notices():
                self._is_notified = True
                # A row that was committed between the poll and this request has sent no notice, so the relay polls once more.
                continue
            else:
                pause_s = min(2 * pause_s, pause_s_max)
            if self._is_notified:
                wait_s = ASLEEP_S
            elif rows:  # The end of their batch wakes this loop too.
                wait_s = POLL_S_MAX
            else:
                wait_s = pause_s
            timer = loop.call_later(wait_s, self._should_poll.set)
            await self._should_poll.wait()
            timer.cancel()

    def _new_batch(self, rows: Sequence[Row], behind: Collection[int] = ()) -> Batch:
        if self._generation_rows >= GENERATION_ROWS:
            self._generation, self._generation_rows = new_generation(), 0
        self._generation_rows += len(rows)
        self._open[self._generation] += len(rows)
        return Batch(self._passage, self._writer, self._generation, rows[0].queue, behind)

    def _start_batches(self, rows: Sequence[Row]) -> None:
        queues = defaultdict(list)
        for row in rows:
            queues[row.queue].append(row)
        for queue, of_queue in queues.items():
            self._busy.add(queue)
            self._start(self._run_batch(queue, of_queue, self._new_batch(of_queue)))

    async def _send(self, queue: str, rows: Sequence[Row], batch: Batch) -> None:
        await batch.run(rows)
        to_delete = batch.sent + batch.returned
        self._sent.update(dict.fromkeys(to_delete, batch.generation))
        self._open[batch.generation] -= len(rows) - len(to_delete)
        self._samples["outbox_sent_total"] += len(batch.sent)
        self._has_sent.set()
        if batch.returned:
            log_event("deleted rows of the outbox have come back, and are not sent again", logging.WARNING, queue=queue, rows=len(batch.returned))

    async def _send_signals(self, queue: str) -> None:
        """Lets signals pass the jobs that wait for a full or draining queue, since only a signal may be able to make room there."""
        begun = time.monotonic()
        if begun < self._search_at.get(queue, 0):
            return
        rows = await self._writer.take_signals(queue, self._sent_ids())
        search_s = time.monotonic() - begun
        if rows:
            await self._send(queue, rows, self._new_batch(rows))
        # The queue still accepts duplicates. Most jobs are refused, so the pages take turns.
        resumed = time.monotonic()
        page = await self._writer.take_signalled(queue, self._sent_ids(), self._search_page.get(queue, FIRST_PAGE))
        search_s += time.monotonic() - resumed
        self._search_at[queue], self._search_page[queue] = begun + search_s / SEARCH_SHARE, page.next
        if page.rows:
            batch = self._new_batch(page.rows, page.behind)
            await self._send(queue, page.rows, batch)
            await self._pass_reruns(queue, await batch.keys_of_reruns())

    async def _pass_reruns(self, queue: str, unique_keys: list[str]) -> None:
        """A rerun needs room, but the signals behind it are for the job that has its key now."""
        if unique_keys and (rows := await self._writer.take_signals_of(queue, self._sent_ids(), unique_keys)):
            await self._send(queue, rows, self._new_batch(rows, behind={row.id for row in rows}))

    async def _run_batch(self, queue: str, rows: Sequence[Row], batch: Batch) -> None:
        await self._send(queue, rows, batch)
        if batch.obstacle:
            if time.monotonic() >= self._slow.get(queue, 0):
                self._slow[queue] = time.monotonic() + 60
                log_event("rows of the outbox wait for their queue", logging.WARNING, queue=queue, error=str(batch.obstacle))
            await self._send_signals(queue)
            await asyncio.sleep(REST_S)
        else:
            self._slow.pop(queue, None)
            self._search_at.pop(queue, None)
            self._search_page.pop(queue, None)
        self._busy.remove(queue)
        # A needless poll would compete with the start of the job that was just sent.
        if not self._is_notified or batch.obstacle or queue in self._passed_over:
            self._should_poll.set()

    async def _delete(self) -> None:
        while True:
            await self._has_sent.wait()
            await asyncio.sleep(DELETE_S)
            self._has_sent.clear()
            rows = list(self._sent)
            was_full = self._open.total() >= ROWS_MAX
            await self._writer.delete(rows)
            # This subtraction also drops the generations that have no rows left.
            self._open -= Counter(self._sent.pop(row) for row in rows)
            if was_full:
                self._should_poll.set()
            await self._passage.history.compact(in_use=[*self._open, self._generation])
