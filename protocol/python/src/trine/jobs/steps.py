"""The steps of one delivery. The cluster stores them with the job, so a later attempt goes on where this one stops.

A step that has to wait ends its branch by `Suspended`. The claim remembers that, so the job is put off also if its function swallows the
exception. Only `gather` makes further branches that may wait: nothing tells when the other tasks of asyncio have taken their steps.
So a step of theirs that comes after the job is put off makes the job dead, which could otherwise wait for that step for ever.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, NoReturn

from .. import wire
from ..errors import NotDone, NotInFlight, QueueDraining, QueueFull, StaleReceipt, TooLarge, Unknown
from ..guards import unguarded
from ..hold import THREAD
from ..placement import partition
from ..routes import Backoff
from ..values import Calls, Kind, encode, read, write_anyhow
from ..values.hints import ANY
from ..within import within
from .claim import Claim
from .joins import CALLER_HEADER, Prepared
from .partitions import Partitions
from .record import RESULT, Dead, Record
from .sending import send
from .state import UNFINISHED, NoResult, One, no_result

Wait = Callable[[Awaitable[Any]], Any]

KEY_PARAMETER = "idempotency_key"
# A job that lacks room for its steps, or for a job that it calls, comes again after this time.
FULL_MS = 5_000
# So long a send may wait for room in another queue.
SEND_S = 1.0
BRANCH: contextvars.ContextVar[Branch | None] = contextvars.ContextVar("trine_branch", default=None)
# The steps whose suspension this task knows of. A task that a `finally` block starts inherits it, and so is not late.
UNWINDING: contextvars.ContextVar[Steps | None] = contextvars.ContextVar("trine_unwinding", default=None)


class Suspended(BaseException):
    """Ends the attempt of a job that waits for a step. Let it pass: `except Exception` does."""


class StepNotStored(Exception):
    """A step is too large, or its result has no form in JSON. The job is dead at once, because a retry would only repeat the work."""


class _Raised(NamedTuple):
    error: BaseException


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


def _flow() -> object:
    """The task or thread that takes a step."""
    return THREAD.get() or asyncio.current_task()


@dataclass
class Branch:
    """One flow of a job's function."""

    steps: Steps
    task: asyncio.Task[Any] | None
    """The only task that may wait; None for any."""
    inside: str = ""
    """The step whose function runs."""
    suspended_ms: int | None = None
    suspended_by: object = None


class Steps:
    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self._key, self._blocks_key = "", False
        self._stored: dict[tuple[wire.StepKind, str], wire.StepLine] = {}
        self._used: set[tuple[wire.StepKind, str]] = set()
        self._failed: dict[str, BaseException] = {}
        self._beginning = asyncio.Lock()
        self._root = Branch(self, claim.task)

    @property
    def _branch(self) -> Branch:
        return branch if (branch := BRANCH.get()) and branch.steps is self else self._root

    async def run(self, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        kind, takes_key = _describe(function)
        if line := await self._enter("Run", name):
            return _value(line, kind)
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._claim.running_steps += (ended,)
        try:
            with self._inside(name, takes_key) as key:
                value = function(*args, **key | kwargs)
                while inspect.isawaitable(value):
                    value = await value
            return await self._store(name, value, kind)
        finally:
            self._claim.running_steps = tuple(other for other in self._claim.running_steps if other is not ended)
            ended.set_result(None)

    def run_here(self, wait: Wait, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """The same for a caller in a thread, whose function stays in that thread."""
        kind, takes_key = _describe(function)
        if line := wait(self._enter("Run", name)):
            return _value(line, kind)
        with self._inside(name, takes_key) as key:
            value = function(*args, **key | kwargs)
            if inspect.isawaitable(value):
                value = wait(value)
        return wait(self._store(name, value, kind))

    async def wait(self, kind: wire.StepKind, name: str, action: wire.StepAction) -> Any:
        """A sleep, or the wait for a signal."""
        line = await self._enter(kind, name) or (await self._take(name, action)).steps[0]
        if line.state == "TimedOut":
            raise TimeoutError(f"job {self._claim.delivery.id} has got no signal '{name}' in time")
        return _value(line, ANY) if line.state == "Done" else self._suspend(line.left_ms)

    async def call(self, name: str, called: Prepared, kind: Kind) -> Any:
        if called.outgoing.job.unique or called.outgoing.options.get("dedup_id"):
            raise ValueError("a called job has no unique key and no dedup_id, because the step sends it once: use options(unique='')")
        line = await self._enter("Call", name) or await self._call(name, called)
        if line.state == "Failed":
            raise Dead(line.value, 0, "") if " is dead" in line.value else NoResult(line.value)
        return _value(line, kind) if line.state == "Done" else self._suspend(line.left_ms)

    async def gather(self, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        self._check_may_wait("gather")
        await self._check_in_time("gather")
        outer = self._branch

        async def run(branch: Any) -> tuple[Branch, Any]:
            BRANCH.set(own := replace(outer, task=asyncio.current_task()))
            try:
                value = branch() if callable(branch) else branch
                return own, await value if inspect.isawaitable(value) else value
            except (Exception, Suspended) as error:  # noqa: BLE001 - `_join` raises it
                return own, _Raised(error)

        return self._join(await asyncio.gather(*map(run, branches)), return_exceptions, _flow())

    def gather_here(self, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        """The same in a thread: one branch after the other, each until it waits."""

        def run(branch: Callable[[], object]) -> tuple[Branch, Any]:
            before = BRANCH.set(own := replace(self._branch))
            try:
                return own, branch()
            except (Exception, Suspended) as error:  # noqa: BLE001 - `_join` raises it
                return own, _Raised(error)
            finally:
                BRANCH.reset(before)

        ends = [run(branch) for branch in branches]
        return self._join(ends, return_exceptions, next((own.suspended_by for own, _ in ends if own.suspended_by), None))

    def _join(self, ends: Sequence[tuple[Branch, Any]], return_exceptions: bool, flow: object) -> list[Any]:
        for _, end in ends:
            if isinstance(end, _Raised) and isinstance(end.error, Exception) and not return_exceptions:
                raise end.error
        if waits := [branch.suspended_ms for branch, _ in ends if branch.suspended_ms is not None]:
            self._suspend(min(waits), flow)
        return [end.error if isinstance(end, _Raised) else end for _, end in ends]

    async def _call(self, name: str, called: Prepared) -> wire.StepLine:
        """Follows `operations::call` of the Rust crate."""
        caller, known = self._claim.caller, self._stored.get(("Call", name))
        if not (known and known.job):
            known = (await self._take(name, "Calling")).steps[0]
        if not known.job:
            return await self._send(known, called)
        queue, shown = await One(caller, known.job.queue, known.job.id).show()
        if shown.state in UNFINISHED:
            return await self._await(name, wire.JobPlace(queue, shown.id))
        if shown.state == "Removed" and shown.moves and shown.moves.to:
            return await self._await(name, shown.moves.to)
        record = Record(caller, queue, shown.id)
        if (result := await record.read(RESULT)) is None:
            why = str(no_result(queue, shown))
            line = (await self._take(name, {"CallFailed": why} if shown.state == "Dead" else {"CallLost": why})).steps[0]
            return await self._send(line, called) if line.unique else line
        line = (await self._take(name, {"Called": result.decode()})).steps[0]
        caller.spawn(record.remove())
        return line

    async def _await(self, name: str, job: wire.JobPlace) -> wire.StepLine:
        return (await self._take(name, {"Call": job})).steps[0]

    async def _send(self, step: wire.StepLine, called: Prepared) -> wire.StepLine:
        # The unique key covers a job that is unfinished, and the id one that has just ended.
        (job, options), claim = called.outgoing, self._claim
        if self._blocks_key and options.get("key"):
            raise ValueError("a job that blocks a key calls no job with a key, which could wait behind it: leave that key out")
        enqueue = job.enqueue._replace(options=(job.enqueue.options or wire.EnqueueOptions())._replace(dedup_id=step.unique))
        headers = {**options.get("headers", {}), CALLER_HEADER: f"{claim.delivery.id}@{claim.queue}"}
        sending = send(Partitions(claim.caller, enqueue.queue), job._replace(enqueue=enqueue, unique=wire.Unique(step.unique)), {"headers": headers})
        if partition(enqueue.queue)[0] == partition(claim.queue)[0]:
            sent = await sending  # Its own queue would wait for the callers in turn, so a lack of room is a failure.
        else:
            try:
                sent = await within(sending, SEND_S)
            except (QueueFull, QueueDraining, asyncio.TimeoutError):
                self._suspend(FULL_MS)
        return await self._await(step.name, wire.JobPlace(sent.queue, sent.id))

    async def _enter(self, kind: wire.StepKind, name: str) -> wire.StepLine | None:
        """The outcome of a step, if it has one."""
        if not isinstance(name, str) or not 0 < len(name.encode()) <= wire.STEP_NAME_BYTES_MAX:
            raise ValueError(f"the name of a step is a text of 1 to {wire.STEP_NAME_BYTES_MAX} bytes, not {name!r:.200}")
        if outer := self._branch.inside:
            raise RuntimeError(f"step '{name}' is inside step '{outer}', which a later attempt would skip: put one after the other")
        if kind != "Run":
            self._check_may_wait(f"step '{name}'")
        if not self._key:
            await self._begin()
        await self._check_in_time(name)
        if (kind, name) in self._used:
            raise ValueError(f"this job has a step '{name}' already: give each its own name, as in f'{name}:{{number}}'")
        self._used.add((kind, name))
        if (line := self._stored.get((kind, name))) and line.state != "Waiting":
            return line
        self._claim.hold.check()
        return None

    async def _check_in_time(self, name: str) -> None:
        if self._branch.suspended_by == _flow() or self._branch.suspended_by and UNWINDING.get() is self:
            raise Suspended(name)
        if self._root.suspended_by:
            await self._tell_late(name)
            raise Suspended(name)

    async def _tell_late(self, name: str) -> None:
        backoff = Backoff()
        while True:
            try:
                with unguarded():
                    await self._claim.caller.call(wire.TakeStep(self._claim.queue, self._claim.receipt, name, "Late"))
                return
            except (NotDone, Unknown):
                await asyncio.sleep(backoff.next())

    def _check_may_wait(self, what: str) -> None:
        if self._branch.task not in (None, asyncio.current_task()) and not THREAD.get(None):
            raise RuntimeError(f"{what} may suspend the job, and is in another task of asyncio: use `job.gather`, or the timeout of `job.wait`")

    async def _begin(self) -> None:
        async with self._beginning:
            if not self._key:
                try:
                    begun = await self._take("", "Begin")
                except QueueFull:
                    self._suspend(FULL_MS)
                self._key, self._blocks_key = begun.key, begun.blocks_key
                self._stored = {(line.kind, line.name): line for line in begun.steps}

    @contextmanager
    def _inside(self, name: str, takes_key: bool) -> Iterator[dict[str, Any]]:
        before = BRANCH.set(replace(self._branch, inside=name))
        self._failed.pop(name, None)
        try:
            yield {KEY_PARAMETER: f"{self._key}:{name}"} if takes_key else {}
        except BaseException as error:
            self._used.discard(("Run", name))  # The function may try the step again.
            self._failed[name] = error
            raise
        finally:
            BRANCH.reset(before)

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
                if self._root.suspended_by:
                    await self._tell_late(name)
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

    def _suspend(self, for_ms: int, flow: object = None) -> NoReturn:
        """The cluster ends the snooze when any of the steps is due."""
        branch = self._branch
        if branch is self._root:
            for name, error in self._failed.items():
                raise RuntimeError(f"step '{name}' would run again after the wait: catch its exception inside the step") from error
            self._claim.suspended_ms = for_ms
        branch.suspended_ms, branch.suspended_by = for_ms, flow or _flow()
        UNWINDING.set(self)
        raise Suspended
