"""`Job`: one delivery of a message, and what its consumer can do with it.

This is the public class. The delivery's state is in `claim`, its result in `record`, its `with` block in `block`, and its
durable steps in `steps`.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime, timezone
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from .. import wire
from .._cache.ephemeral import on_purpose, own_grant, under_own_grant
from .._cache.reads import read_each
from .._client.client import Caller
from .._leases.conditions import LEFT_OUT, check_conditions
from .._leases.guards import unguarded
from .._leases.hold import Duration, ms
from .._leases.scope import Scope, Scoped, scope_of
from ..errors import OutcomeUnknown, TrineError
from ..locks import Held, if_token_of
from ..placement import tag_of
from ..values import Kind, read_stored
from ..values.bodies import to_bytes
from ..values.untagged import dump
from ..writes import Set, Write, write_to_wire
from .block import Block
from .claim import Claim, give_back
from .joins import CALLER_HEADER, ITEM_HEADER, Member, Prepared, in_places, keep_of_result, members_of
from .options import Options, options_to_wire, with_headers
from .outcome import Outcome
from .partitions import Partitions, sent_to
from .reasons import cut
from .record import RESULT, key_of
from .sending import partition_key
from .state import NoResult
from .steps import Map, Parallel, Step, Steps
from .steps.emitter import encode_event

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from ..tasks import Sender, Task

A = TypeVar("A")

SCHEDULE_HEADER, FIRE_TIME_HEADER = "trine-schedule", "trine-scheduled-ms"


class Job(Scoped[None]):
    """A message that was delivered to this program, and is hidden from others for a while."""

    def __init__(self, caller: Caller, queue: str, delivery: wire.Delivery, taken: float, visibility_ms: int) -> None:
        self.claim = Claim(caller, queue, delivery, taken, visibility_ms)

    @property
    def queue(self) -> str:
        """The queue, or the partition of it."""
        return self.claim.queue

    @property
    def id(self) -> int:
        """The number of the message, the same in each delivery."""
        return self.claim.delivery.id

    @property
    def token(self) -> int:
        """The fencing token of this delivery, above that of every earlier one of this message."""
        return self.claim.delivery.token

    @property
    def attempt(self) -> int:
        """Number of deliveries of the message, including this one."""
        return self.claim.delivery.deliveries

    @property
    def is_last_attempt(self) -> bool:
        """Whether the job is dead if this attempt fails. Inside a step: whether this is the last attempt of that step."""
        steps = self.claim.steps
        is_last = steps.is_last_attempt if steps else self.claim.is_last_attempt
        if not is_last:
            self.claim.expects_retry = True
        return is_last

    @property
    def body(self) -> bytes:
        """The message."""
        return self.claim.delivery.body

    @property
    def text(self) -> str:
        """The message, read as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """The message, read as JSON."""
        return json.loads(self.body)

    @property
    def headers(self) -> dict[str, str]:
        """The headers, as they were sent."""
        return dict(self.attributes.headers)

    @property
    def attributes(self) -> wire.Attributes:
        """Its priority, key and tenant."""
        return self.claim.delivery.attributes or wire.Attributes()

    @property
    def is_lost(self) -> bool:
        """Whether the job may be another's by now."""
        return self.claim.hold.why_lost is not None

    @property
    def is_cancelled(self) -> bool:
        """Whether this worker has learned that somebody has cancelled the job. It is lost then."""
        return self.claim.is_cancelled

    @property
    def scheduled_for(self) -> datetime | None:
        """The fire time that a schedule has sent the job for, in UTC; None for any other job, also for one that was sent by hand."""
        fire_time_ms = self.headers.get(FIRE_TIME_HEADER, "")
        # Any sender can set the header, and a longer number may be no valid date.
        if not fire_time_ms.isdecimal() or len(fire_time_ms) >= 15:
            return None
        return datetime.fromtimestamp(int(fire_time_ms) / 1000, timezone.utc)

    def check(self) -> None:
        """Raises `Lost` if the job may be another's by now, or was cancelled."""
        self.claim.hold.check()

    async def tag(self) -> str:
        """A `{tag}` that puts a key, a queue or a lock into the group of this job, also if its queue is a partition."""
        return tag_of(self.queue, await self.claim.caller.groups())

    async def bookmark(self, default: Any = None) -> Any:
        """The bookmark that this or an earlier worker of the message saved last, as the type of `default`; `default` if nobody has saved anything."""
        saved = await self.claim.caller.call(wire.ReadJobValue(self.queue, self.id, "Progress", as_consumer=True))
        self.claim.has_read_progress = True
        if saved.value is None:
            # If another worker has finished the job, this one must not begin it again.
            self.check()
            return default
        return read_stored(json.loads(saved.value), Kind(type(default)))

    async def save(self, bookmark: object, *, keep: Duration = 0) -> None:
        """Stores how far the work has come, on a majority of the nodes. Raises `Lost` if the job is another's by now.
        Nothing is stored after another worker has got the job.

        If this attempt has read `bookmark`, the next one will go on from here too. So the events that were emitted so far are stored first, and
        no `restart` voids them.

        keep: The bookmark is deleted with the job, or after this time; 0 for no limit.
        """
        self.check()
        value, part = dump(bookmark), None
        if self.claim.has_read_progress:
            part = await self.claim.steps.flush_part() if self.claim.steps else ""
        await self.claim.save_progress(value, ms(keep), part)

    async def emit(self, value: object) -> None:
        """Appends a value to the job's stream, which `Task.events` follows. It is written as JSON, like the result of a step, and may have
        1 MiB. Raises `Lost` if the job is another's by now.

        The call returns before the event is stored, unless 4,096 events or 4 MiB are waiting. The events are stored before the next step,
        and before the job ends. If the cluster refuses them, the attempt fails.

        A replay does not repeat the events of earlier runs. If a step's function runs again, readers get a `restart` for its events.
        """
        await self._steps.emit(encode_event(value))

    async def patched(self, name: str) -> bool:
        """Whether this job takes the new way at a change of its task. It is False for a job that had gone beyond this point before the
        change was deployed, and otherwise True. The answer is stored as a step, so it is the same in every run and in each round of a loop.

        Ask before the branches of `gather` or `first` begin. A branch may only ask again.

        Keep the old way in the task until the jobs that need it have ended.
        """
        return await self._steps.patched(name)

    @overload
    async def step(self, name: str | Step, function: Callable[..., Coroutine[Any, Any, A]], /, *args: Any, **kwargs: Any) -> A: ...

    @overload
    async def step(self, name: str | Step, function: Callable[..., A], /, *args: Any, **kwargs: Any) -> A: ...

    async def step(self, name: str | Step, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Calls the function and stores its result, unless an earlier attempt has. Returns the stored value, as the function's return annotation
        reads it. A parameter named `idempotency_key` gets a text that is the same in every attempt.

        A function that fails is retried in later runs of the job. The task gets only its last exception, and gets that in each replay too.

        Every keyword argument goes to the function, so pass a `Step` in place of the name to set options. An idempotency key that you pass
        yourself, as a keyword or through `functools.partial`, is left alone.

        A replay rebuilds the exception of a failed step from at most 4 KiB of JSON. It has the same class, text, `args` and plain
        attributes, but no traceback. An attribute that is an object keeps only its public numbers and texts, so
        `error.response.status_code` works and `error.response.json()` does not. If the class is not imported, you get its nearest base
        class, or `trine.StepFailed`.

        To fail a step without retries, raise `trine.Reject` in its function. If that leaves the task, the job is dead at once, with or
        without steps.

        To wait for a rate limit, raise `Snooze` inside the step's function. A snooze from the `except` block works too, but the task gets
        there only after the step's last attempt. If that block has already taken a step, the failure is final, and the snooze makes the job
        dead.

        - A step that your code cancels, for example with `asyncio.wait_for`, has failed and is retried. After its last attempt, it raises
          `asyncio.TimeoutError`.
        - A replay returns concurrent steps in the order in which they were stored, so `asyncio.as_completed` keeps its order.
        - So does `concurrent.futures.as_completed`, if the function that submits the steps to the pool also calls it. If keeping that order
          holds the threads up for two seconds, for example because they do slow work outside steps, the worker logs a warning and goes on
          without it.

        A job that waits, or retries a step, leaves its function, and that rolls back an open transaction. If a stored step has written in
        that transaction, the job dies with `StepNotStored` rather than continue without those writes. Commit inside the step.

        The check covers `sqlite3`, and psycopg 2, psycopg 3 and asyncpg with Postgres 14 or later, also behind Django and SQLAlchemy. It
        covers MySQL with any driver behind those two, and PyMySQL and aiomysql on their own if the step has opened the transaction or ends
        with a write. It finds Django's connections in a synchronous task, and a connection or session that the step's function gets as an
        argument or names as a variable. With asyncpg, it skips steps that run in parallel.
        """
        return await self._steps.run(name, function, args, kwargs)

    async def sleep(self, name: str, time: Duration) -> None:
        """A step that waits for this time, and holds no worker. The task then runs again from its start, and skips its stored steps."""
        await self._steps.wait("Sleep", name, {"Sleep": ms(time)})

    async def wait(self, name: str, timeout: Duration | None = None) -> Any:
        """A step that waits like `sleep`, for the signal with this name. Returns the signal's value, or raises `TimeoutError`."""
        return await self._steps.wait("Wait", name, {"Wait": wire.TTL_MS_MAX if timeout is None else ms(timeout)})

    async def call(self, name: str, called: Prepared, *, detached: bool = False) -> Any:
        """A step that sends a job once, waits like `sleep`, and returns that job's result. Raises `Dead` or a `NoResult` if it has none.

        A worker waits up to a second for the result before it suspends the job. The task's timeout starts again in either case.

        The called job gets this job's tenant and priority, unless it has its own.

        detached: The called job goes on if this one is cancelled or purged. Otherwise that cancels it too.
        """
        return await self._steps.call(name, called, detached)

    @overload
    async def map(
        self, name: str, task: Task[Any, Any, Coroutine[Any, Any, A]], items: Iterable[Any], *, at_once: int | None = None, detached: bool = False
    ) -> list[Outcome[A]]: ...

    @overload
    async def map(self, name: str, task: Task[Any, Any, A], items: Iterable[Any], *, at_once: int | None = None, detached: bool = False) -> list[Outcome[A]]: ...

    @overload
    async def map(self, name: str, task: Sender[Any], items: Iterable[Any], *, at_once: int | None = None, detached: bool = False) -> list[Outcome[Any]]: ...

    async def map(
        self, name: str, task: Task[Any, Any, Any] | Sender[Any], items: Iterable[Any], *, at_once: int | None = None, detached: bool = False
    ) -> list[Outcome[Any]]:
        """A step that runs a task once for each item, waits like `sleep`, and returns the outcomes in the order of the items. A job that is
        dead or cancelled has an `Outcome` with its error.

        The jobs get this job's tenant and priority, unless they have their own. The task's unique key does not apply.

        task: A task of any queue, or `task.options(...)`.
        items: Up to 100,000. Each is the task's one argument. They have to be the same in every run, so compute them in a step if they may change.
        at_once: At most so many of the jobs run at a time.
        detached: The jobs go on if this one is cancelled or purged. Otherwise that cancels them too.
        """
        return await Map(self._steps, name, task, items, at_once, detached).take()

    async def gather(self, *branches: Awaitable[Any] | Callable[[], Any], return_exceptions: bool = False) -> list[Any]:
        """`asyncio.gather` for branches that may wait: the job is suspended once each has ended or waits. A synchronous task gives functions
        without parameters, which run one after the other, each until it waits.
        """
        return await Parallel(self._steps).gather(branches, return_exceptions)

    async def first(self, name: str, branches: Mapping[str, Awaitable[Any] | Callable[[], Any]]) -> tuple[str, Any]:
        """A step that runs branches like `gather`, until one has ended. Returns its label and its value, or raises its exception.
        A replay runs only that branch. The steps of the others may be taken again, and the jobs that they have called keep running.
        """
        return await Parallel(self._steps, name).first(branches)

    @cached_property
    def _steps(self) -> Steps:
        # Two threads may take their first step at once. `setdefault` is atomic, so they share one history.
        steps: Steps = self.__dict__.setdefault("_steps", Steps(self.claim))
        self.claim.steps = steps
        return steps

    async def members(self) -> list[Member]:
        """The members that this follow-up has waited for, in their order, each with its state."""
        return await members_of(self.claim.caller, self.queue, self.id)

    @overload
    async def results(self, *, keep_places: Literal[False] = False) -> list[Any]: ...

    @overload
    async def results(self, *, keep_places: Literal[True]) -> list[Outcome[Any]]: ...

    async def results(self, *, keep_places: bool = False) -> list[Any]:
        """The results of the members that are done, in their order. They are deleted once this job is done. `NoResult` if one has stored none.

        keep_places: Returns an `Outcome` for each member, in which one that is not done has its error.
        """
        members = await self.members()
        done = [member for member in members if member.state == "Done"]
        groups = await self.claim.caller.groups()
        keys = [key_of(member.queue, member.id, groups) for member in done]
        found = []
        for member, got in zip(done, await read_each(self.claim.caller, keys, anywhere=True)):
            if got.value is None or got.content_type != RESULT:
                raise NoResult(f"member {member.id} in '{member.queue}' is done, and has no result: its task needs `keep`")
            found.append(json.loads(got.value))
        self.claim.read_results = keys
        return await in_places(self.claim.caller, members, found) if keep_places else found

    async def ack(
        self,
        *,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        release: Held = LEFT_OUT,
        write: Write | None = None,
        result: object = ...,
        keep: Duration = 3600,
    ) -> None:
        """The work is done: removes the message. Everything that is named here happens in the same step, and needs the queue's `{tag}`.

        if_token: A lock that has to be held at that time. Otherwise the message stays. Beside `release` or `if_delivery`, and without a
            write or a result, only this process checks it.
        if_delivery: Another job that has to be this worker's at that time.
        release: A lock to release.
        write: A `Set`, `Add` or `Delete` of one key.
        result: A value for `Queue.result`, in place of `write`.
        keep: The result expires after this time; 0 for no limit.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery, release=release)
        await self.claim.flush_events()
        if result is not ...:
            if write:
                raise ValueError("one step writes one key: give `write` or `result`, not both")
            is_plain = not (if_token or if_delivery or release)
            is_called = CALLER_HEADER in self.headers and ITEM_HEADER not in self.headers
            if is_plain and is_called and await self.claim.finish_call(dump(result).decode()):
                return
            write = Set(await self.claim.record.key(), dump(result), keep_of_result(self.attributes.headers, keep), content_type=RESULT)
        if release or write or if_delivery:
            if if_token and if_token is not release and not write:
                if_token.check()
            try:
                await self._hand_off(None, (), write_to_wire(write, if_token_of(if_token)) if write else None, release, if_delivery)
            except OutcomeUnknown:
                # There is a result exactly if the message is acknowledged.
                if result is ... or release or not await self.claim.record.has_result(dump(result)):
                    raise
                self.claim.end()
        else:
            await self.claim.caller.call(wire.Ack(self.claim.queue, {"Receipt": self.claim.receipt}, if_token_of(if_token)))
            self.claim.end()

    async def nack(self, reason: str = "", *, delay: Duration | None = None) -> None:
        """Returns the message to the queue, for another attempt after `delay`, or after the back-off of the message or the queue."""
        await self.claim.try_to_flush_events()
        decided: tuple[bool, int | None] | None = self.claim.steps.control.next_attempt() if self.claim.steps else None
        if self.claim.limits:
            reason = reason or "returned by its task"
            decided = decided or await self.claim.limits.after(self.claim.caller, self.queue, self.id, self.attempt)
            await self.claim.lift_default_limit()
        is_last, back_off_ms = decided or (False, None)
        delay_ms = back_off_ms if delay is None else ms(delay)
        nacked = await self.claim.caller.call(wire.Nack(self.queue, self.claim.receipt, delay_ms, cut(reason), is_last))
        self.claim.reason = reason
        self.claim.end("dead" if nacked.state == "Dead" else "returned")

    async def reject(self, reason: str = "") -> None:
        """Marks the message dead, because nobody can process it."""
        await self.claim.try_to_flush_events()
        await self.claim.caller.call(wire.Nack(self.queue, self.claim.receipt, None, cut(reason), reject=True))
        self.claim.reason = reason
        self.claim.end("rejected")

    async def snooze(self, delay: Duration, *, hold: bool = False) -> None:
        """Puts the job off: it comes again after `delay`, and this delivery does not count as an attempt.

        hold: Also holds the jobs that share its limit for that time, as after a 429. Without a limit these are the jobs of its key, else those
            of its tenant in a fair queue, else all.
        """
        await self.claim.flush_events()
        if self.claim.steps:
            await self.claim.steps.prepare_snooze(self.claim.steps.control.branch)
        await self.claim.caller.call(wire.Snooze(self.queue, self.claim.receipt, ms(delay), hold))
        self.claim.end("snoozed")

    async def extend(self) -> None:
        """Hides the message for another visibility timeout. `async with job` does so by itself."""
        await self.claim.hold.renew()

    async def hand_off(
        self,
        queue: str,
        body: object,
        *,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        release: Held = LEFT_OUT,
        write: Write | None = None,
        **options: Unpack[Options],
    ) -> wire.Enqueued:
        """Acknowledges this job, sends the one that follows from it, releases a lock and writes a key, in one step: all of it or nothing.

        All names need a common `{tag}`, such as `{order}paid` and `{order}ship`. The arguments are those of `ack` and `Queue.send`.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery, release=release)
        enqueue = wire.Enqueue(queue, to_bytes(body), if_token_of(if_token), options_to_wire(options))
        written = write_to_wire(write) if write else None
        partitions = Partitions(self.claim.caller, queue)

        async def attempt(headers: Sequence[wire.Header], count: int) -> wire.Enqueued | None:
            addressed = enqueue._replace(queue=partitions.address(partition_key(wire.Submit(enqueue)) or "", count))
            enqueued = await self._hand_off(addressed, headers, written, release, if_delivery)
            return enqueued and sent_to(addressed.queue, enqueued)

        await self.claim.flush_events()
        enqueued = await with_headers(queue, [enqueue.body], options, lambda headers: partitions.follow(partial(attempt, headers)))
        assert enqueued
        return enqueued

    async def _hand_off(
        self, enqueue: wire.Enqueue | None, headers: Sequence[wire.Header], write: wire.CacheWrite | None, release: Held | None, other: Job | None
    ) -> wire.Enqueued | None:
        """Acknowledges the job atomically with the other changes."""
        step = {"Release": release.grant.release()} if release else None
        caller = self.claim.caller
        writes = list(write.values()) if isinstance(write, Mapping) else []
        if writes and isinstance(put := writes[0], wire.Put):
            # A value that is written with the release of its key's lock is meant to outlast it.
            releases_lock_of_key = release and own_grant(caller, put) == if_token_of(release)
            if not releases_lock_of_key:
                write = {"Put": under_own_grant(caller, put)}
        # The cluster may apply this request, and then refuse a renewal of the job or the lock. If that refusal arrives first, it looks like
        # a loss. `ending` keeps it from counting as one.
        with self.claim.hold.ending(), release.grant.hold.ending() if release else nullcontext(), on_purpose(caller, writes):
            transact = wire.Transact(other.claim.named if other else None, self.claim.named, enqueue, headers, step, None, write)
            enqueued = (await self._transact(transact)).enqueued
            self.claim.end()
            if release:
                release.grant.stop()
                release.grant.note_release()
        return enqueued

    async def _transact(self, transact: wire.Transact) -> wire.Transacted:
        try:
            return await self.claim.caller.call(transact, anywhere=True)
        except OutcomeUnknown as unknown:
            if not transact.write:
                raise
            # A step with a write has no session. But a message is acknowledged only once, so a second attempt does nothing twice.
            # The step has passed the guards, and its receipt still fences it.
            try:
                with unguarded():
                    return await self.claim.caller.call(transact, anywhere=True)
            except TrineError as error:
                raise unknown from error

    async def __aenter__(self) -> Self:
        """Hides the message while the body runs, and acknowledges it at the end. An exception returns it to the queue, with the reason.
        A `Snooze` puts it off, and goes no further.
        """
        await self._enter(scope_of(self))
        return self

    async def _begin(self, scope: Scope) -> None:
        Block(self).begin(scope)


async def give_back_all(jobs: Iterable[Job]) -> None:
    """Returns jobs of one client that nobody has worked on."""
    queues: dict[str, list[Claim]] = {}
    for job in jobs:
        queues.setdefault(job.queue, []).append(job.claim)
    for queue, claims in queues.items():
        await give_back(claims[0].caller, queue, [claim.delivery for claim in claims])
