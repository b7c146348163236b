"""A worker's writes that have found no room, and the thread that repeats them.

The worker must not fail such a write, because Celery would lose a retry or the rest of a chain. It must not wait either, because it may be
the one that has to make the room. So the write goes into a queue of its own, or into the `Spool` if that is refused too.

The writes for one target share a few ordering keys. So a full target costs few attempts however many writes wait, and holds up no other.
"""

from __future__ import annotations

import secrets
import threading
import time
import zlib
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from kombu.utils import json

from .. import wire
from ..errors import NoSuchQueue, Refused, TooLarge, TrineError
from ..jobs import Job, Queue
from ..jobs.reasons import cut
from .process import LOG, RETRY_S, caller_of, lacks_room, run, run_unless_full
from .spool import Spool
from .url import Url

Write = dict[str, Any]

KEYS_PER_TARGET = 8
BATCH = 32
POLL_S = 2.0
REFUSED_RETRY_S = 30.0
WARN_S = 60.0
# How long a warm shutdown waits for the spool, whose folder may end with its container.
SHUTDOWN_S = 60.0


class Postponed:
    _repeated: ClassVar[set[tuple[Url, str]]] = set()
    """Those that this process or its parent looks after."""
    _next_warning: ClassVar[float] = 0.0

    def __init__(self, url: Url, name: str, apply: Callable[[Write], None]) -> None:
        """apply: Makes a write. It has to be safe to repeat, also in two processes at once."""
        self._identity, self._apply = (url, name), apply
        self._caller = caller_of(url)
        self._queue = Queue(self._caller, f"{url.prefix}celery-postponed.{name}")
        self._spool = Spool(url, self._queue.name)
        self._thread: threading.Thread | None = None
        self._has_jobs = False

    def add(self, target: str, write: Write, why: Exception) -> None:
        if time.monotonic() >= self._next_warning:
            Postponed._next_warning = time.monotonic() + WARN_S
            LOG.warning("writes are postponed until there is room: %s", why)
        while not self._try_enqueue(target, write):
            try:
                self._spool.add(json.dumps([target, write]).encode())
                break
            except OSError as error:
                LOG.error("waiting for room in the cluster or in TMPDIR: %s", error)
                time.sleep(POLL_S)
                if self._try_apply(write):
                    return
        if self.claim():
            self.start()

    async def enqueue(self, target: str, write: Write) -> None:
        key = f"{zlib.crc32(target.encode()):x}-{secrets.randbelow(KEYS_PER_TARGET)}"
        body = json.dumps(write).encode()
        if len(body) > wire.VALUE_BYTES_MAX:
            raise TooLarge(f"'{target}' has no room, and {len(body)} bytes are too many to postpone: try again later")
        await self._queue.send(body, key=key)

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
        until = time.monotonic() + SHUTDOWN_S
        if files := self._spool.files():
            LOG.warning("%d postponed writes are in %s: keep it for the next worker, unless it is empty", len(files), self._spool.folder)
        while self._thread and self._spool.files() and time.monotonic() < until:
            time.sleep(RETRY_S)
        thread, self._thread = self._thread, None
        self._repeated.discard(self._identity)
        # What the thread has taken, or is about to take, would otherwise stay hidden for a visibility timeout.
        if thread and self._has_jobs:
            thread.join(POLL_S + self._caller.deadline_s)

    def _try_enqueue(self, target: str, write: Write) -> bool:
        try:
            run_unless_full(self._caller, partial(self.enqueue, target, write))
        except TrineError:
            return False
        return True

    def _try_apply(self, write: Write) -> bool:
        try:
            self._apply(write)
        except TrineError as error:
            # The binding that a message needs may be postponed too.
            if lacks_room(error) or isinstance(error, NoSuchQueue):
                return False
            raise
        return True

    def _repeat(self) -> None:
        while self._thread:
            try:
                self._empty_spool()
                jobs = run(self._caller, partial(self._queue.get_many, BATCH, wait=POLL_S))
                self._has_jobs = bool(jobs)
                if done := [job for job in jobs if self._repeat_job(job)]:
                    run(self._caller, partial(self._queue.ack_many, done))
            except (TrineError, OSError) as error:
                LOG.error("cannot repeat the writes of '%s', and will try again: %s", self._queue.name, error)
                time.sleep(REFUSED_RETRY_S)

    def _repeat_job(self, job: Job) -> bool:
        reason, is_dead = "its target has no room", False
        try:
            if self._try_apply(json.loads(job.body)):
                return True
        except Exception as error:  # noqa: BLE001 - it becomes the reason of a dead message
            LOG.exception("message %d of '%s' is dead", job.id, job.queue)
            reason, is_dead = cut(repr(error)), True
        nack = wire.Nack(job.queue, wire.Receipt(job.id, job.token), None if is_dead else round(RETRY_S * 1000), reason, is_dead)
        with suppress(Refused):  # Another worker has it by now.
            run(self._caller, partial(self._caller.call, nack))
        return False

    def _empty_spool(self) -> None:
        refusals = 0
        for file in self._spool.files():
            with suppress(FileNotFoundError):  # Another worker was quicker.
                # A large write may be refused for its size, which says nothing about the others.
                is_small = file.stat().st_size <= wire.VALUE_BYTES_MAX
                refusals += not self._repeat_file(file) and is_small
            if refusals == BATCH:
                return

    def _repeat_file(self, file: Path) -> bool:
        record = file.read_bytes()
        try:
            target, write = json.loads(record)
            if not (self._try_enqueue(target, write) or self._try_apply(write)):
                return False
        except Exception:  # noqa: BLE001 - one file must not hold up the others
            LOG.exception("a postponed write has failed, and is kept in %s", file.rename(file.with_suffix(".failed")))
        file.unlink(missing_ok=True)
        return True
