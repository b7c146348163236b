"""Keeps a Celery worker's sends and results that have found a full queue or cache, and repeats them in a thread.

The worker must not fail such a write, because Celery would lose a retry or the rest of a chain. It should not wait either, because it may
be the one that has to make the room. So the write goes into a queue of its own, or into the cache if there is no room for any message.
Only if both refuse it does the worker wait.

The writes for one target share a few ordering keys. So a full target costs few attempts however many writes wait, and holds up no other.

A message begins with a line of JSON, and the write follows. A write that is too large for that is stored first, as several messages of a
queue that nobody consumes, and the line lists those parts.

A worker has to know whether another may have made a write already. For a message, its history tells. A key gets the longest time to live
before an attempt, and loses it after a certain refusal. That is a stopwatch which needs no room.

    add --> a job in the queue `celery-postponed.NAME` --> `_repeat_job` --> the write is made
      |                  | no room for any message                                ^
      '---> a key `celery-postponed:{NAME}:...` ---------> `_repeat_key` ---------'

The queues may use the first half of the nodes' reserve. At the quota of messages, tasks that are already postponed move to the cache too,
which frees their share. If a worker has died while it repeated such a task, that move waits for 10 minutes, since its request may still
arrive. If the cache is full as well, they stay in their queue, and the worker logs both limits each minute.
"""

from __future__ import annotations

import asyncio
import logging
import re
import secrets
import threading
import time
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, TypeVar

from kombu.utils import json

from .. import wire
from .._client.connection import Request
from .._client.phrases import MOVING, NOT_STORED
from .._deliveries.outages import RETRY_S, is_at_reserve, lacks_room
from .._runtime.clock import lease_time
from ..errors import ConditionFailed, NoSuchQueue, QueueFull, Refused, TooLarge, TrineError
from ..jobs import Job, Queue
from ..jobs.partitions import Partitions
from ..jobs.reasons import cut
from ..jobs.sending import submission
from ..placement import Ring
from .doubt import NEVER, Doubt, Outdated
from .process import LOG, WORKER, caller_of, run, run_unless_full, through_outage
from .send_ids import KEEP_S, KEEP_SHARED_S, SendId, borrow
from .store import Store
from .url import Url

A = TypeVar("A")
Write = dict[str, Any]
# The queue and the id of a message.
Part = tuple[str, int]

KEYS_PER_TARGET = 8
BATCH = 32
POLL_S = 2.0
REFUSED_RETRY_S = 30.0
WARN_S = 60.0
# This leaves room for the first line.
PART_BYTES = wire.VALUE_BYTES_MAX - 1024
# A few larger writes would use up a node's reserve, and then all workers would have to wait.
WRITE_BYTES_MAX = 16 * 1024 * 1024
# How long a worker relies on what it has read about a write. It is well below the lifetime of an id.
TURN_S = 300
# How long after a delivery its request may still arrive: the rest of its turn, and as long again on the way.
ARRIVAL_S_MAX = 2 * TURN_S
# How long others leave a key to the worker that has started its stopwatch.
KEY_TURN_S = 20
# Like `NOT_STORED` and `MOVING`, a note for the next delivery in the reason with which a message is returned.
IN_DOUBT = re.compile(r"\[in doubt from (\d+) to (\d+)\] ")

_NEXT_WARNINGS: dict[str, float] = {}


def _warn(what: str, why: Exception | str, level: int = logging.WARNING) -> None:
    if time.monotonic() >= _NEXT_WARNINGS.get(what, 0):
        _NEXT_WARNINGS[what] = time.monotonic() + WARN_S
        LOG.log(level, "%s: %s", what, why)


_warn_of_wait = partial(_warn, "a write cannot be postponed, so its task is waiting for room")


def _is_quota_of_messages(error: Exception) -> bool:
    """Whether the identity or the group is full, rather than one queue."""
    return isinstance(error, QueueFull) and error.reason == "group_full"


def _record_of(write: Write, since: float) -> bytes:
    return str(json.dumps({**write, "since": since})).encode()


def _has_note(attempt: wire.Attempt, note: str) -> bool:
    return note in str(attempt.end)


def _stored_since(job: Job, history: Sequence[wire.Attempt], before_job: float) -> float:
    """The earliest time at which an attempt may have made the write of a job."""
    since = NEVER
    for attempt in reversed(history):
        if _has_note(attempt, NOT_STORED):
            return since
        if noted := IN_DOUBT.search(str(attempt.end)):
            return min(since, float(noted[1]))
        # An outage stops a visibility timeout just as it stops the lifetime of an id.
        since = (attempt.ended_ms - job.claim.visibility_ms) / 1000
    return min(since, before_job)


def _arrives_until(history: Sequence[wire.Attempt]) -> float:
    """Until when a request of an earlier delivery may still reach the cluster."""
    noted = IN_DOUBT.search(str(history[-1].end)) if history else None
    return float(noted[2]) if noted else time.time() + ARRIVAL_S_MAX


def _note_of(doubt: Doubt) -> str:
    """What the next delivery has to know of this doubt. Without a note, it assumes that this one may have made the write."""
    if not doubt:
        return NOT_STORED
    if doubt.arrives_until == NEVER or doubt.own != NEVER:
        return ""
    return f"[in doubt from {int(doubt.since)} to {int(doubt.arrives_until)}] "


class Postponed:
    _repeated: ClassVar[set[tuple[Url, str]]] = set()
    """Those that this process or its parent looks after."""

    def __init__(self, url: Url, name: str, apply: Callable[[Write, Job | None, Doubt], None], *, needs_history: bool = True) -> None:
        """apply: Makes a write. It has to be safe to repeat, also in two processes at once. It gets the write's job if every attempt
        since `add` is made for that same job.
        needs_history: `apply` has to know of earlier attempts. Only a failed delivery leaves a note, so waiting then counts as failing.
        """
        self._identity, self._apply, self._needs_history = (url, name), apply, needs_history
        self._caller = caller_of(url)
        self._store = Store(self._caller)
        self._queue = Queue(self._caller, f"{url.prefix}celery-postponed.{name}")
        self._parts_queue = f"{url.prefix}celery-postponed.parts"
        self._key_prefix = f"{url.prefix}celery-postponed:{{{name}}}:"
        self._thread: threading.Thread | None = None
        self._has_jobs = False

    def add(self, target: str, write: Write, why: Exception, since: float = NEVER) -> None:
        """Stores a write that was refused with `why`. Blocks while there is no room for that either.

        since: The earliest time at which an attempt may have made the write.
        """
        record = _record_of(write, since)
        # A message has a limit of its own, and refusing it here would lose a retry or the rest of a chain.
        if len(record) > WRITE_BYTES_MAX and "body" not in write:
            sizes = f"{len(record)} bytes are too many to postpone, {WRITE_BYTES_MAX} are allowed"
            raise TooLarge(f"{sizes}: store the data elsewhere, or make room ({why})") from why
        _warn("writes are postponed until there is room", why)
        key = f"{self._key_prefix}{zlib.crc32(target.encode()):08x}:{time.time_ns():x}{secrets.token_hex(8)}"
        is_only_copy = True
        # Postponed messages must not take over a quota, because each needs room for one more message in order to leave.
        while _is_quota_of_messages(why) or not self._try_enqueue(target, record, is_only_copy=is_only_copy):
            is_only_copy = False
            if self._try(partial(self._store.put, key, record, 0)):
                break
            _warn_of_wait(why)
            time.sleep(POLL_S)
            doubt = Doubt(since)
            if not (refusal := self._attempt(json.loads(record), None, doubt)):
                return
            why, since = refusal, doubt.since
            record = _record_of(write, since)
        if self.claim():
            self.start()

    async def enqueue(self, target: str, record: bytes, send_id: SendId, doubt: Doubt, *, is_only_copy: bool = False) -> None:
        """Stores a write as a job. Its first line has these fields.

        parts: The messages that hold a large write.
        only: No key has the same write, so the job's id can serve as its deduplication id.
        second: An earlier attempt may have stored this job too, and its id may be forgotten.
        """
        parts: list[Part] = []
        try:
            if len(record) > PART_BYTES:
                for start, part_id in zip(range(0, len(record), PART_BYTES), send_id.series()):
                    chunk = record[start : start + PART_BYTES]
                    parts.append(await self._send(self._parts_queue, partial(bytes, chunk), part_id, Doubt()))

            def body() -> bytes:
                line = json.dumps({"parts": parts, "only": is_only_copy, "second": doubt.outlasts(send_id.keep_s)})
                return f"{line}\n".encode() + (b"" if parts else record)

            # A large write may be refused for its size, so it must not hold up the others.
            turn = send_id.text if parts else zlib.crc32(send_id.text.encode()) % KEYS_PER_TARGET
            await self._send(self._queue.name, body, send_id, doubt, f"{zlib.crc32(target.encode()):x}-{turn}")
        except TrineError as error:
            if lacks_room(error) or isinstance(error, Refused):
                await through_outage(partial(self._remove, parts))
            raise

    async def _send(self, queue: str, body: Callable[[], bytes], send_id: SendId, doubt: Doubt, key: str = "") -> Part:
        while True:
            try:
                job = submission(queue, body(), None, {"key": key, "dedup_id": send_id.text})
                sent = await send_id.send(Partitions(self._caller, queue), job, doubt)
                return sent.queue, sent.id
            except QueueFull as error:
                if not (WORKER.pid and is_at_reserve(error)):
                    raise
                # The reserve is used up, so there is no other place. And unlike a queue, a node refuses even a duplicate.
                _warn_of_wait(error)
                await asyncio.sleep(POLL_S)

    async def _read(self, parts: Sequence[Part]) -> bytes | None:
        bodies = []
        for queue, part in parts:
            messages = (await self._caller.call(wire.Peek(queue, "Ready", part - 1, 1))).messages
            if not messages or messages[0].id != part:
                return None
            bodies.append(messages[0].body)
        return b"".join(bodies)

    async def _remove(self, parts: Sequence[Part]) -> None:
        for queue, part in parts:
            await Queue(self._caller, queue).cancel(part)

    def claim(self) -> bool:
        """Returns True the first time, and the caller then has to `start`."""
        is_first = self._identity not in self._repeated
        self._repeated.add(self._identity)
        return is_first

    def start(self) -> None:
        if not self._thread:
            self._thread = threading.Thread(target=self._repeat, name="trine-postponed", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        thread, self._thread = self._thread, None
        self._repeated.discard(self._identity)
        # What the thread has taken, or is about to take, would otherwise stay hidden for a visibility timeout.
        if thread and self._has_jobs:
            thread.join(POLL_S + self._caller.deadline_s)

    def _call(self, request: Request[A]) -> A:
        return run(self._caller, lambda: self._caller.call(request))

    def _try_enqueue(self, target: str, record: bytes, *, is_only_copy: bool) -> bool:
        with borrow(KEEP_S) as send_id:
            return self._try(partial(self.enqueue, target, record, send_id, Doubt(), is_only_copy=is_only_copy))

    def _try(self, store: Callable[[], Awaitable[None]]) -> bool:
        try:
            run_unless_full(self._caller, store)
        except TrineError as error:
            _warn("a place for postponed writes has refused one", error)
            return False
        return True

    def _attempt(self, write: Write, job: Job | None, doubt: Doubt) -> TrineError | None:
        """Returns the refusal if there is still no room."""
        try:
            self._apply(write, job, doubt)
        except TrineError as error:
            # The binding that a message needs may be postponed too.
            if not (lacks_room(error) or isinstance(error, (NoSuchQueue, Outdated))):
                raise
            _warn("postponed writes still find no room", error)
            return error
        return None

    def _repeat(self) -> None:
        while self._thread:
            try:
                wait_s = 0 if self._repeat_keys() else POLL_S
                jobs = run(self._caller, partial(self._queue.get_many, BATCH, wait=wait_s))
                self._has_jobs = bool(jobs)
                if done := [job for job in jobs if self._repeat_job(job)]:
                    run(self._caller, partial(self._queue.ack_many, done))
            except TrineError as error:
                LOG.error("cannot repeat the writes of '%s', and will try again: %s", self._queue.name, error)
                time.sleep(REFUSED_RETRY_S)

    def _repeat_job(self, job: Job) -> bool:
        """Tries the write of a job. Returns True if the job can be acknowledged; otherwise it has gone back to its queue, or is dead."""
        receipt = wire.Receipt(job.id, job.token)
        with suppress(Refused):  # Another worker has it by now.
            try:
                line, _, rest = job.body.partition(b"\n")
                head = json.loads(line)
                parts = head["parts"]
                record = run(self._caller, partial(self._read, parts)) if parts else rest
                if record is None:
                    LOG.warning("the parts of message %d of '%s' are gone: it was done already, or they were purged", job.id, job.queue)
                elif reason := self._finish_or_move(job, head, json.loads(record)):
                    delay_ms = round((RETRY_S + POLL_S * len(parts)) * 1000)
                    if self._needs_history:
                        self._call(wire.Nack(job.queue, receipt, delay_ms, cut(reason)))
                    else:
                        self._call(wire.Snooze(job.queue, receipt, delay_ms))
                    return False
                run(self._caller, partial(self._remove, parts))
                return True
            except Exception as error:  # noqa: BLE001 - it becomes the reason of a dead message
                self._call(wire.Nack(job.queue, receipt, None, cut(repr(error)), reject=True))
                LOG.exception("message %d of '%s' is dead", job.id, job.queue)
        return False

    def _finish_or_move(self, job: Job, head: dict[str, Any], write: Write) -> str | None:
        """Makes the write, or moves it to the cache. If the job has to stay, returns the reason, with notes for its next delivery."""
        since = 0 if head["second"] else write.get("since", NEVER)
        history: Sequence[wire.Attempt] = ()
        if job.attempt > 1:
            peeked = self._call(wire.Peek(job.queue, "InFlight", job.id - 1, 1)).messages
            if not peeked or peeked[0].id != job.id:
                return "its delivery has ended"
            history = peeked[0].history
            if len(history) < job.attempt - 1:
                since = min(since, time.time() - peeked[0].age_ms / 1000)
        turn_left_s = TURN_S - (lease_time() - job.claim.taken)
        doubt = Doubt(earlier=_stored_since(job, history, since), valid_until=time.time() + turn_left_s)
        # Any other send may share its id with another process, which can store it after any number of refusals.
        if write.get("untried"):
            doubt.arrives_until = _arrives_until(history)
        # During a move, one worker may have the job while another finds the key. If they sent under different ids, the task would run
        # twice. So one delivery announces the move, and all later ones use the id that the key will use.
        is_moving = any(_has_note(attempt, MOVING) for attempt in history)
        target_hash, _, _ = job.attributes.key.partition("-")
        key = f"{self._key_prefix}{target_hash:0>8}:0{job.id:016x}"
        if is_moving and run(self._caller, partial(self._store.cache.get, key)):
            return None
        refusal = self._attempt(write, job if head["only"] and not is_moving else None, doubt)
        if not refusal:
            return None
        # The job itself may hold the room that its write needs.
        if _is_quota_of_messages(refusal):
            if is_moving and self._move_to_cache(key, _record_of(write, doubt.since), refusal):
                return None
            # A move changes the id, so it waits while the job's own id may still prevent a duplicate.
            needs_id_of_job = doubt and not doubt.outlasts(KEEP_SHARED_S) and write.get("untried")
            is_moving = is_moving or not needs_id_of_job
        return f"{MOVING if is_moving else ''}{_note_of(doubt)}{refusal}"

    def _move_to_cache(self, key: str, record: bytes, refusal: TrineError) -> bool:
        try:
            run_unless_full(self._caller, partial(self._store.put, key, record, 0))
        except TrineError as error:
            what = (
                f"the tasks in '{self._queue.name}' cannot leave, because there is room neither for a message nor in the cache. "
                "Raise either limit, or delete other messages or keys. The tasks are kept, and will then go on by themselves"
            )
            _warn(what, f"the queue reports '{refusal}', and the cache reports '{error}'", logging.ERROR)
            return False
        return True

    def _repeat_keys(self) -> bool:
        """Repeats the oldest writes of each target in the cache. Returns whether any has left."""
        after, has_any_left = "", False
        while keys := run(self._caller, partial(self._list_keys, after)):
            target = keys[0].rpartition(":")[0]
            # The parts of a large value have a space in their keys.
            for key in [key for key in keys if key.startswith(target) and " " not in key.removeprefix(target)][:BATCH]:
                if not self._repeat_key(key):
                    break
                has_any_left = True
            # `~` sorts after every key of this target.
            after = f"{target}:~"
        return has_any_left

    async def _list_keys(self, after: str) -> Sequence[str]:
        group = Ring(await self._caller.groups()).group("key", self._key_prefix)
        return (await self._caller.call(wire.ListKeys(group, self._key_prefix, after))).keys

    def _set_ttl(self, key: str, ttl_ms: int, version: wire.Version) -> wire.Version | None:
        """Returns the new version, or None if another worker has changed the key or there is no room."""
        try:
            return run_unless_full(self._caller, partial(self._caller.call, wire.SetTtl(key, ttl_ms, version))).version
        except TrineError as error:
            if not (isinstance(error, ConditionFailed) or lacks_room(error)):
                raise
            return None

    def _repeat_key(self, key: str) -> bool:
        """Tries the write in a key, unless another worker has just begun to. Returns whether the key is gone."""
        began = time.time()
        found = self._call(wire.GetTtl(key))
        if found.version is None:  # Another worker was quicker.
            return True
        # The stopwatch: what is missing from the longest time to live has passed since the first attempt that may have succeeded.
        started = began - (wire.TTL_MS_MAX - found.ttl_ms) / 1000 if found.ttl_ms else NEVER
        if found.ttl_ms and began < started + KEY_TURN_S:
            return False
        # Of two workers that have read this version, only one can change it, and so gets the turn.
        version = self._set_ttl(key, found.ttl_ms or wire.TTL_MS_MAX, found.version)
        if version is None:
            return False
        if record := run(self._caller, partial(self._store.get, key)):
            write = json.loads(record)
            doubt = Doubt(min(started, write.get("since", NEVER)), began + KEY_TURN_S)
            try:
                if self._attempt(write, None, doubt):
                    # No attempt on this key can have made the write, so the stopwatch is reset.
                    if doubt.since >= write.get("since", NEVER):
                        self._set_ttl(key, 0, version)
                    return False
            except Exception:  # noqa: BLE001 - it fails again in the queue, and becomes a dead message
                if not self._try_enqueue("failed", _record_of(write, doubt.since), is_only_copy=False):
                    return False
        run(self._caller, partial(self._store.delete, key))
        return True
