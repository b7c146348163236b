"""The steps of one delivery. The cluster stores them with the job, so a later attempt goes on where this one stops.

A step that has to wait ends the attempt by `Suspended`, once the other steps have stored their results. The claim remembers that, so the
job is put off also if its function swallows the exception.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import hashlib
import inspect
import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from .. import wire
from ..errors import NotDone, NotInFlight, QueueFull, StaleReceipt, TooLarge, Unknown
from ..guards import unguarded
from ..routes import Backoff
from ..values import Calls, Kind, encode, read, write_anyhow
from ..values.hints import ANY
from .claim import Claim
from .joins import CALLER_HEADER, Prepared
from .partitions import Partitions
from .record import RESULT, Record
from .sending import send
from .state import UNFINISHED, One, no_result

KEY_PARAMETER = "idempotency_key"
# A job that cannot begin for lack of room comes again after this time, and leaves its worker to the jobs that free some.
FULL_MS = 5_000
# After a step has failed beside one that waits, its exception has this long to end the attempt. Nothing tells that the task has caught it.
UNWIND_S = 1.0
INSIDE: contextvars.ContextVar[tuple[Steps, str] | None] = contextvars.ContextVar("trine_step", default=None)


class Suspended(BaseException):
    """Ends the attempt of a job that waits for a step. Let it pass: `except Exception` does."""


class StepNotStored(Exception):
    """A step is too large, or its result has no form in JSON. The job is dead at once, because a retry would only repeat the work."""


@functools.lru_cache(maxsize=1024)
def _known(function: Callable[..., object]) -> tuple[Kind, bool]:
    return _inspect(function)


def _inspect(function: Callable[..., object]) -> tuple[Kind, bool]:
    try:
        calls = Calls(function)
    except ValueError:  # Some built-in functions have no signature.
        return ANY, False
    return calls.result, KEY_PARAMETER in calls.kinds


def _describe(function: Callable[..., object]) -> tuple[Kind, bool]:
    """The kind of a function's result, and whether the function takes the key. The cache must keep no closure or object alive."""
    if not callable(function):
        raise TypeError(f"a step takes a function and its arguments, as in job.step('charge', charge, order), not {function!r:.100}")
    return _known(function) if inspect.isfunction(function) and "<" not in function.__qualname__ else _inspect(function)


def _value(line: wire.StepLine, kind: Kind) -> Any:
    return read(json.loads(line.value), kind) if line.value else None


class Steps:
    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self._key = ""
        self._stored: dict[tuple[wire.StepKind, str], wire.StepLine] = {}
        self._used: set[tuple[wire.StepKind, str]] = set()
        self._beginning = asyncio.Lock()
        self._running = self._failures = 0
        self._idle = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop

    async def run(self, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kind, takes_key = _describe(function)
        if line := await self._enter("Run", name):
            return _value(line, kind)
        with self._leaving():
            with self._inside(name, takes_key) as key:
                value = function(*args, **key | kwargs)
                while inspect.isawaitable(value):
                    value = await value
            return await self._store(name, value, kind)

    def run_here(self, wait: Callable[[Awaitable[Any]], Any], name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """The same for a caller in a thread, whose function stays in that thread."""
        kind, takes_key = _describe(function)
        if line := wait(self._enter("Run", name)):
            return _value(line, kind)
        with self._leaving():
            with self._inside(name, takes_key) as key:
                value = function(*args, **key | kwargs)
                if inspect.isawaitable(value):
                    value = wait(value)
            return wait(self._store(name, value, kind))

    async def wait(self, kind: wire.StepKind, name: str, action: wire.StepAction) -> Any:
        """A sleep, or the wait for a signal."""
        if not (line := await self._enter(kind, name)):
            with self._leaving():
                line = (await self._take(name, action)).steps[0]
        if line.state == "TimedOut":
            raise TimeoutError(f"job {self._claim.delivery.id} has got no signal '{name}' in time")
        return _value(line, ANY) if line.state == "Done" else await self._suspend(line.left_ms)

    async def call(self, name: str, called: Prepared, kind: Kind) -> Any:
        if called.outgoing.job.unique or called.outgoing.options.get("dedup_id"):
            raise ValueError("a called job has no unique key and no dedup_id, because the step sends it once: use options(unique='')")
        if not (line := await self._enter("Call", name)):
            with self._leaving():
                line = await self._call(name, called)
        return _value(line, kind) if line.state == "Done" else await self._suspend(line.left_ms)

    async def _call(self, name: str, called: Prepared) -> wire.StepLine:
        """Follows `operations::call` of the Rust crate."""
        caller, known = self._claim.caller, self._stored.get(("Call", name))
        if not (known and known.job):
            # The unique key covers a job that is unfinished, and the id one that has just ended.
            key, (job, options) = f"{self._key}:{hashlib.sha256(name.encode()).hexdigest()[:32]}", called.outgoing
            enqueue = job.enqueue._replace(options=(job.enqueue.options or wire.EnqueueOptions())._replace(dedup_id=key))
            headers = {**options.get("headers", {}), CALLER_HEADER: f"{self._claim.delivery.id}@{self._claim.queue}"}
            sent = await send(Partitions(caller, enqueue.queue), job._replace(enqueue=enqueue, unique=wire.Unique(key)), {"headers": headers})
            return (await self._take(name, {"Call": wire.JobPlace(sent.queue, sent.id)})).steps[0]
        queue, shown = await One(caller, known.job.queue, known.job.id).show()
        if shown.state in UNFINISHED:
            return (await self._take(name, {"Call": known.job})).steps[0]
        record = Record(caller, queue, shown.id)
        if (result := await record.read(RESULT)) is None:
            raise no_result(queue, shown)
        line = (await self._take(name, {"Called": result.decode()})).steps[0]
        caller.spawn(record.remove())
        return line

    async def _enter(self, kind: wire.StepKind, name: str) -> wire.StepLine | None:
        """The outcome of a step. Without one, the step counts as running until the end of `_leaving`."""
        if not isinstance(name, str) or not 0 < len(name.encode()) <= wire.STEP_NAME_BYTES_MAX:
            raise ValueError(f"the name of a step is a text of 1 to {wire.STEP_NAME_BYTES_MAX} bytes, not {name!r:.200}")
        if (outer := INSIDE.get()) and outer[0] is self:
            raise RuntimeError(f"step '{name}' is inside step '{outer[1]}', which a later attempt would skip: put one after the other")
        if not self._key:
            await self._begin()
        if self._claim.suspended_ms is not None:
            raise Suspended(name)
        if (kind, name) in self._used:
            raise ValueError(f"this job has a step '{name}' already: give each its own name, as in f'{name}:{{number}}'")
        if (line := self._stored.get((kind, name))) is None or line.state == "Waiting":
            self._claim.hold.check()
            line, self._running, self._loop = None, self._running + 1, asyncio.get_running_loop()
        self._used.add((kind, name))
        return line

    @contextmanager
    def _leaving(self) -> Iterator[None]:
        """Works in any thread."""
        try:
            yield
        except BaseException:
            self._failures += 1
            raise
        finally:
            self._loop.call_soon_threadsafe(self._leave)

    def _leave(self) -> None:
        self._running -= 1
        if not self._running:
            self._idle.set()

    async def _begin(self) -> None:
        async with self._beginning:
            if not self._key:
                try:
                    begun = await self._take("", "Begin")
                except QueueFull:
                    await self._suspend(FULL_MS)
                self._key, self._stored = begun.key, {(line.kind, line.name): line for line in begun.steps}

    @contextmanager
    def _inside(self, name: str, takes_key: bool) -> Iterator[dict[str, Any]]:
        before = INSIDE.set((self, name))
        try:
            yield {KEY_PARAMETER: f"{self._key}:{name}"} if takes_key else {}
        except BaseException:
            self._used.discard(("Run", name))  # The function may try the step again.
            raise
        finally:
            INSIDE.reset(before)

    async def _store(self, name: str, value: object, kind: Kind) -> Any:
        try:
            text = encode(write_anyhow(value, kind, "its result")).decode()
            read(json.loads(text), kind)  # An outcome is final, so one that cannot be read would fail every attempt.
        except (TypeError, ValueError, RecursionError) as error:
            raise StepNotStored(f"step '{name}' has run, but {error}") from error
        return _value((await self._take(name, {"Run": text})).steps[0], kind)

    async def _take(self, name: str, action: wire.StepAction) -> wire.JobSteps:
        """Repeats the request, and never the work, for as long as the job is this worker's."""
        claim, backoff = self._claim, Backoff()
        while True:
            try:
                with unguarded():  # The work is done, also if a lock is lost by now. The receipt fences the request.
                    return await claim.caller.call(wire.TakeStep(claim.queue, claim.receipt, name, action))
            except (StaleReceipt, NotInFlight) as refused:
                claim.note(refused)
                claim.hold.lose(str(refused))
                raise claim.hold.lost() from refused
            except TooLarge as error:
                raise StepNotStored(f"step '{name}' is not stored: {error}") from error
            except (NotDone, Unknown) as error:
                if isinstance(error, QueueFull) and not name:
                    raise
                claim.hold.check()
                await asyncio.sleep(max(backoff.next(), error.retry_after_ms / 1000))

    async def _suspend(self, for_ms: int) -> NoReturn:
        while self._running:
            failures = self._failures
            self._idle.clear()
            await self._idle.wait()
            if self._failures > failures:
                await asyncio.sleep(UNWIND_S)
        self._claim.suspended_ms = for_ms  # The cluster ends the snooze when any of the steps is due.
        raise Suspended
