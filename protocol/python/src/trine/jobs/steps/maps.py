"""`Job.map`: a step of the kind `Call` that sends a job for each item, and ends with their outcomes.

    read the stored steps --> encode the items that a request may need --> send them in batches, and suspend
                          '-> the step is done --> join its pages, and read each result

The node takes one job for each position, so any request may be repeated by any delivery. Items are encoded and results are read in the
caller's thread, because that runs the program's serializers.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

from ... import wire
from ..._runtime.portal import bare
from ...errors import TooLarge
from ...values import Kind, read_stored
from ..batches import in_parts
from ..joins import as_detached
from ..options import JobOptions, with_headers
from ..outcome import Outcome
from .calls import error_of_call
from .history import Key, not_stored

if TYPE_CHECKING:
    from .steps import Steps, Wait

# The room that each message of a request leaves for the headers that the node adds.
ADDED_BYTES = 512
AT_ONCE_MAX = 2**32 - 1


class Target(NamedTuple):
    """The task of a map."""

    job: wire.Submit
    """Without a body."""
    options: JobOptions
    pack: Callable[[Any], bytes]
    result: Kind


class Map:
    """One call of `Job.map`, with its arguments."""

    def __init__(self, steps: Steps, name: str, task: object, items: Iterable[Any], at_once: int | None, is_detached: bool) -> None:
        steps.check_outside(name)
        as_target = getattr(bare(task), "_as_target", None)
        if as_target is None:
            raise TypeError(f"a map runs a task, or `task.options(...)`, not {task!r:.100}")
        if at_once is not None and not (type(at_once) is int and 0 < at_once <= AT_ONCE_MAX):
            raise ValueError(f"at_once is a number from 1, or None for no limit, not {at_once!r:.100}")
        if not isinstance(name, str):
            raise TypeError(f"the name of a step is a text, not {name!r:.100}")
        self._steps = steps
        self._branch = steps.control.branch
        self._key = Key("Call", name)
        self._target: Target = as_target()
        self._options = as_detached(self._target.options) if is_detached else self._target.options
        self._at_once = at_once or 0
        self._items = list(items)
        if len(self._items) > wire.JOIN_MEMBERS_MAX:
            raise TooLarge(f"map '{name}' has {len(self._items)} items, {wire.JOIN_MEMBERS_MAX} are allowed: let each job work on several")

    async def take(self) -> list[Outcome[Any]]:
        if not self._items:
            await self._check_is_new()
            return []
        await self._read_history()
        await self._await(self._encode())
        return self._outcomes()

    def take_here(self, wait: Wait) -> list[Outcome[Any]]:
        """The same for a caller in a thread."""
        if not self._items:
            wait(self._check_is_new())
            return []
        if not self._steps.replay_here(self._branch, self._key):
            wait(self._read_history())
            wait(self._await(self._encode()))
        return self._outcomes()

    @contextmanager
    def _halting(self) -> Iterator[None]:
        """An error in this block is no outcome of the step, so the task may not answer it with other steps."""
        try:
            yield
        except BaseException as error:
            self._steps.control.halt_for(self._branch, self._key, error)
            raise

    async def _read_history(self) -> None:
        if not self._steps.history.idempotency_prefix:
            with self._halting():
                await self._steps.read_history(self._key.name)

    async def _check_is_new(self) -> None:
        """A map without items stores no step, so one that is stored had some."""
        await self._read_history()
        with self._halting():
            if self._key in self._steps.history.lines:
                raise self._other_items("some")

    def _other_items(self, earlier: str) -> ValueError:
        advice = "compute the items in a step, so that they are the same in every run"
        return ValueError(f"map '{self._key.name}' has {len(self._items)} items, and has run with {earlier}: {advice}")

    def _encode(self) -> list[bytes]:
        """The bodies for this run's requests. Once all are sent, a request needs only the first, to ask about the step."""
        line = self._steps.history.lines.get(self._key)
        if line and line.state == "Done":
            return []
        bodies = []
        for place, item in enumerate(self._items[:1] if line and line.job else self._items):
            try:
                bodies.append(self._target.pack(item))
            except TypeError as error:
                raise TypeError(f"item {place} of map '{self._key.name}': {error}") from error
        return bodies

    async def _await(self, bodies: Sequence[bytes]) -> None:
        await self._steps.await_call(self._key.name, None, lambda: self._send(bodies))

    async def _send(self, bodies: Sequence[bytes]) -> wire.StepLine:
        # Outside the `try` below, because `TooLarge` for the events only fails the attempt.
        if emitter := self._steps.history.emitter:
            await emitter.flush()
        try:
            for place, body in enumerate(bodies):
                if len(body) > wire.VALUE_BYTES_MAX:
                    raise TooLarge(f"item {place} has {len(body)} bytes, {wire.VALUE_BYTES_MAX} are allowed")
            return await with_headers(self._target.job.enqueue.queue, bodies[:1], self._options, lambda headers: self._send_with(bodies, headers))
        except TooLarge as error:
            raise not_stored(self._key.name, error) from error

    async def _send_with(self, bodies: Sequence[bytes], headers: Sequence[wire.Header]) -> wire.StepLine:
        history, job = self._steps.history, self._target.job
        claim, options = history.claim, job.enqueue.options
        of_job = wire.BatchJob(None, job.keep_ms, None, None) if job.keep_ms else None
        extra_bytes = ADDED_BYTES + sum(len(text.encode()) for header in headers for text in header)
        request = wire.MapJobs(claim.queue, claim.receipt, self._key.name, job.enqueue.queue, len(self._items), 0, (), self._at_once, "priority" in self._options)
        while True:
            following = bodies[request.from_ : request.from_ + wire.BATCH_MAX]
            part = next(in_parts(following, lambda body: len(body) + extra_bytes, wire.BATCH_MAX, wire.ENQUEUE_BATCH_BYTES_MAX))
            mapped = await history.map(request._replace(messages=[wire.BatchMessage(body, headers, options, of_job) for body in part]))
            if mapped.next is None:
                return mapped.step
            request = request._replace(from_=mapped.next)

    def _outcomes(self) -> list[Outcome[Any]]:
        line = self._steps.history.lines[self._key]
        with self._halting():
            stored = self._stored_outcomes(line)
            if len(stored) != len(self._items):
                raise self._other_items(str(len(stored)))
            return [self._read(line, place, outcome) for place, outcome in enumerate(stored)]

    def _stored_outcomes(self, line: wire.StepLine) -> list[Any]:
        lines = self._steps.history.lines
        try:
            last = json.loads(line.value)
            pages = [json.loads(lines[Key("Run", name)].value) for name in last["pages"]]
            return [outcome for page in (*pages, last["outcomes"]) for outcome in page]
        except (KeyError, TypeError, ValueError) as error:
            raise TypeError(f"the value of step '{line.name}' is not that of a map: give the map another name") from error

    def _read(self, line: wire.StepLine, place: int, outcome: Any) -> Outcome[Any]:
        if isinstance(outcome, str):
            return Outcome(error=error_of_call(outcome))
        kind = self._target.result
        try:
            value = read_stored(outcome[0], kind)
        except Exception as error:
            raise TypeError(f"the result of item {place} of step '{line.name}' does not fit {kind}: {error}") from error
        self._steps.note_misfit(line, value, kind)
        return Outcome(value)
