"""Schedules: the cluster sends one message for each fire time, whoever leads.

    @t.cron("0 7 * * MON", tz="Asia/Jakarta")      # a worker puts this schedule: see `trine.worker.crons`
    async def weekly() -> None: ...

    await t.schedules.put("digest:7", digest.prepare(7), every=3600)

Only the cluster reads a cron expression.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from . import wire
from ._client.client import Caller
from ._client.codec import packer
from ._client.probes import probing
from ._leases.hold import Duration, ms
from ._reporting.permissions import permitted
from .errors import Forbidden, NoSuchSchedule, OutcomeUnknown, TrineError
from .jobs import Prepared, Sent
from .jobs.forbidden import if_permitted
from .jobs.job import FIRE_TIME_HEADER, SCHEDULE_HEADER
from .jobs.options import headers_to_wire
from .jobs.partitions import Partitions
from .jobs.reasons import cut
from .jobs.sending import SCHEDULE_KEY_PREFIX, send
from .placement import placement_key

if TYPE_CHECKING:
    from .app import Program

# How the sources begin that a client has made. The program's name follows, and for a schedule that is no `t.cron` a space and its task.
PROGRAM_PREFIXES = ("go:", "node:", "python:", "rust:")


class Defined(NamedTuple):
    """A schedule with all that a put names."""

    queue: str
    name: str
    definition: wire.Schedule
    window: wire.ScheduleWindow

    async def put(self, caller: Caller) -> wire.SchedulePut:
        put = wire.PutSchedule(self.queue, self.name, self.definition)
        return (await caller.call(wire.PutScheduleWithin(put, self.window))).put

    @property
    def locks(self) -> tuple[str, str]:
        """The names of the lock that all workers with this very definition share.

        Workers of 0.4.0 know only the first. No role covers that one, because its prefix is the same for all applications.
        """
        # During a deploy, workers of the last release must derive the same name. They leave out an empty window, and their
        # options end before `task`, which only repeats the body.
        options = self.definition.options and self.definition.options[: wire.EnqueueOptions._fields.index("task")]
        plain = (self.queue, self.name, tuple({**self.definition._asdict(), "options": options}.values()))
        digest = hashlib.sha256(packer()((plain, self.window) if any(self.window) else plain)).hexdigest()[:32]
        end = f"}}:schedule:{digest}"
        return f"schedules/{digest}", cut("{" + placement_key("queue", self.queue), wire.NAME_BYTES_MAX - len(end)) + end

    @property
    def task(self) -> str:
        """The name of the task that it sends; empty for a plain message."""
        with suppress(ValueError, LookupError, TypeError):
            return str(json.loads(self.definition.body)["task"])
        return ""

    def is_of_another_program(self, program: str) -> bool:
        """Whether a client has put it for another program than this one, which is given as by `Program.source`."""
        source = self.definition.source
        return source.startswith(PROGRAM_PREFIXES) and source != program and not source.startswith(f"{program} ")

    async def permitted_locks(self, caller: Caller, action: str) -> Sequence[str]:
        return await permitted(caller, f"lock:{action}", self.locks)


def window_of(start: datetime | None, end: datetime | None, jitter: Duration) -> wire.ScheduleWindow:
    def date_ms(date: datetime | None) -> int:
        if date is None:
            return 0
        if not isinstance(date, datetime):
            raise TypeError(f"the start and the end of a schedule are each a `datetime`, not {date!r:.100}")
        if date.utcoffset() is None:
            # Workers in two zones would each put their own.
            raise ValueError(f"{date} has no time zone: give it one, as in `tzinfo=timezone.utc`")
        return max(1, round(date.timestamp() * 1000))

    return wire.ScheduleWindow(date_ms(start), date_ms(end), ms(jitter))


def zone_of(tz: str, timezone: str) -> str:
    """The time zone, under either name."""
    # A `ZoneInfo` prints as its name.
    if tz and timezone and str(tz) != str(timezone):
        raise ValueError(f"tz='{tz}' and timezone='{timezone}' are the same option: give one of them")
    return str(tz or timezone)


def define(
    name: str,
    message: Prepared,
    cron: str,
    every: Duration | None,
    tz: str,
    catch_up: bool,
    skip_if_unfinished: bool,
    source: str,
    window: wire.ScheduleWindow,
) -> Defined:
    if not isinstance(message, Prepared):
        raise TypeError(f"the message of a schedule is what `task.prepare(...)` or `queue.prepare(...)` returns, not {message!r:.100}")
    if not isinstance(cron, str) or bool(cron) == (every is not None):
        raise ValueError("a schedule has either a cron expression, such as '0 7 * * MON', or an interval, such as every=300")
    job, options = message.outgoing
    if job.unique:
        raise ValueError("the job of a schedule has no unique key: give it `unique=''`, and the schedule `skip_if_unfinished=True`")
    timing = wire.Timing(cron, tz, ms(every or 0))
    headers = headers_to_wire(options.get("headers", {}))
    rule: wire.CatchUp = "One" if catch_up else "Skip"
    definition = wire.Schedule(timing, job.enqueue.body, headers, job.enqueue.options, job.keep_ms, rule, skip_if_unfinished, source)
    return Defined(job.enqueue.queue, name, definition, window)


class Schedules:
    """The schedules of the cluster. A schedule belongs to its queue; `queue` may be left out where only one schedule has the name."""

    def __init__(self, caller: Caller, program: Program) -> None:
        self._caller, self._program = caller, program

    async def put(
        self,
        name: str,
        message: Prepared,
        cron: str = "",
        *,
        every: Duration | None = None,
        tz: str = "",
        timezone: str = "",
        start: datetime | None = None,
        end: datetime | None = None,
        jitter: Duration = 0,
        catch_up: bool = True,
        skip_if_unfinished: bool = False,
        source: str = "",
    ) -> bool:
        """Creates a schedule, replaces its definition, or moves it from another queue. A pause stays. Returns whether anything has changed.

        message: What `task.prepare(...)` or `queue.prepare(...)` returned. The other arguments are those of `t.cron`.
        source: Only a schedule of this identity with the same name and source moves, so two queues can each have a `nightly`. By default,
            it has to have the same task and the same `program` of `connect`.
        """
        own = define(name, message, cron, every, zone_of(tz, timezone), catch_up, skip_if_unfinished, source, window_of(start, end, jitter))
        if not source and self._program.is_named:
            own = await self._as_of_program(own)
        others = await elsewhere(self, self._caller, own)
        if not own.definition.source:
            others = [line for line in others if await self._sends_the_same(line, own)]
        changed = (await own.put(self._caller)).changed
        moved = [await move(self._caller, line, own.queue) for line in others]
        return changed or any(moved)

    async def _as_of_program(self, own: Defined) -> Defined:
        """Gives a schedule the program's source. Raises `ValueError` if another program uses its name in this queue for another task."""
        program = self._program.source(None)
        with probing(), suppress(Forbidden):
            current = await stored(self._caller, own.queue, own.name)
            if current and current.is_of_another_program(program) and current.task != own.task:
                raise ValueError(
                    f"the schedule '{own.name}' of queue '{own.queue}' belongs to {current.definition.source}: choose another name, or remove it first"
                )
        return own._replace(definition=own.definition._replace(source=f"{program} {own.task or 'message'}"))

    async def _sends_the_same(self, line: wire.ScheduleLine, own: Defined) -> bool:
        """Whether a schedule has the same task, or else the same plain message."""
        other = await stored(self._caller, line.queue, line.schedule)
        if other is None:
            return False
        return other.task == own.task if own.task else other.definition.body == own.definition.body

    async def list(self, name: str = "", *, queue_prefix: str = "") -> Sequence[wire.ScheduleLine]:
        """All schedules, or those with this name, or those of the queues whose names begin so; ordered by name."""
        found: list[wire.ScheduleLine] = []
        for group in range(await self._caller.groups()):
            page, after = wire.Schedules((), more=True), ("", "")
            while page.more:
                page = await self._caller.call(wire.ListSchedules(group, name, queue_prefix, *after))
                found += page.schedules
                after = (found[-1].schedule, found[-1].queue) if found else after
        return sorted(found, key=lambda line: (line.schedule, line.queue))

    async def show(self, name: str, *, queue: str = "") -> wire.ScheduleShown:
        """A schedule: its `line` with its past `runs`, its `definition`, and its next fire times in `upcoming_ms`."""
        return await self._caller.call(wire.ShowSchedule(await self._queue_of(name, queue), name))

    async def run(self, name: str, *, queue: str = "", instant: datetime | None = None) -> Sent:
        """Sends the message of a schedule now, also of a paused one, and of a `t.cron` that no worker has put yet.

        instant: What the job gets as `scheduled_for`.
        """
        queue = await self._queue_of(name, queue)
        own = self._program.crons.get(name)
        definition = own.definition if own and own.queue == queue else (await self.show(name, queue=queue)).definition
        headers = [*definition.headers, wire.Header(SCHEDULE_HEADER, name)]
        if instant:
            headers.append(wire.Header(FIRE_TIME_HEADER, str(round(instant.timestamp() * 1000))))
        unique = wire.Unique(SCHEDULE_KEY_PREFIX + name) if definition.skip_if_unfinished else None
        job = wire.Submit(wire.Enqueue(queue, definition.body, None, definition.options), unique=unique, keep_ms=definition.keep_ms)
        return await send(Partitions(self._caller, queue), job, {"headers": dict(headers)})

    async def pause(self, name: str, *, queue: str = "") -> None:
        """Lets a schedule send nothing. No deploy ends that."""
        await self._change(name, queue, "Pause")

    async def resume(self, name: str, *, queue: str = "") -> None:
        """Lets a paused schedule send again, from its next fire time on."""
        await self._change(name, queue, "Resume")

    async def remove(self, name: str, *, queue: str = "") -> bool:
        """Removes a schedule, and returns whether it existed. A worker that has it as a `t.cron` puts it again."""
        try:
            await self._change(name, queue, "Remove")
        except NoSuchSchedule:
            return False
        return True

    async def stale(self) -> Sequence[wire.ScheduleLine]:
        """The schedules that a `t.cron` of this program once made, and that neither this code nor a running worker has.

        Without the `program` of `connect`, only the queues in which this program has a task count.
        """
        sources = {self._program.source(task.function) for task in self._program.tasks.values()}
        sources.add(self._program.source(None))
        in_code = {(own.queue, own.name) for own in self._program.crons.values()}
        lines = await self.list()
        if not self._program.is_named:
            # Another program may have the same package, and so the same source. While its workers are stopped, only their queue tells
            # its schedules from those that have left this code.
            own_queues = self._program.queues
            lines = [line for line in lines if line.queue in own_queues]
        found = []
        for line in lines:
            if line.source and line.source in sources and not line.foreign and (line.queue, line.schedule) not in in_code:
                defined = await stored(self._caller, line.queue, line.schedule)
                if defined and not await is_held(self._caller, defined):
                    found.append(line)
        return found

    async def prune(self) -> Sequence[wire.ScheduleLine]:
        """Removes the `stale` schedules, and returns them."""
        return [line for line in await self.stale() if await self.remove(line.schedule, queue=line.queue)]

    async def _queue_of(self, name: str, queue: str) -> str:
        if not isinstance(name, str) or not name:
            raise ValueError(f"the name of a schedule is a text, such as `task.name`, not {name!r:.100}")
        if queue or name in self._program.crons:
            return queue or self._program.crons[name].queue
        queues = [line.queue for line in await self.list(name)]
        if len(queues) > 1:
            raise ValueError(f"the queues {queues} all have a schedule '{name}': name one with `queue`")
        if not queues:
            raise NoSuchSchedule(f"there is no schedule '{name}'")
        return queues[0]

    async def _change(self, name: str, queue: str, change: wire.ScheduleChange) -> None:
        await self._caller.call(wire.ChangeSchedule(await self._queue_of(name, queue), name, change))


async def elsewhere(schedules: Schedules, caller: Caller, own: Defined) -> list[wire.ScheduleLine]:
    """The schedule as this identity had it in other queues, as far as it may look at them."""
    with suppress(Forbidden):
        lines = await if_permitted(caller, ("", "list"), lambda: schedules.list(own.name)) if own.name else ()
        return [line for line in lines if line.queue != own.queue and line.source == own.definition.source and not line.foreign]
    return []


async def move(caller: Caller, old: wire.ScheduleLine, queue: str) -> bool:
    """Removes a schedule that is now in `queue`, in the steps of the Rust crate's `put_schedule`. One that the client may not change stays."""
    try:
        with probing():
            if old.paused:
                # This changes nothing, but fails unless the client may remove the old schedule. Only then does the new one inherit its pause.
                await caller.call(wire.ChangeSchedule(old.queue, old.schedule, "Pause"))
                await caller.call(wire.ChangeSchedule(queue, old.schedule, "Pause"))
            # The removal comes last, so that a repeated put still finds an unfinished move.
            await caller.call(wire.ChangeSchedule(old.queue, old.schedule, "Remove"))
    except (Forbidden, NoSuchSchedule):
        return False
    except TrineError as error:
        raise OutcomeUnknown(f"the schedule is put, but its move from queue '{old.queue}' is not complete: {error}") from error
    return True


async def stored(caller: Caller, queue: str, name: str) -> Defined | None:
    with suppress(NoSuchSchedule):
        shown = await caller.call(wire.ShowSchedule(queue, name))
        return Defined(queue, name, shown.definition, shown.line.window or wire.ScheduleWindow())
    return None


async def is_held(caller: Caller, defined: Defined) -> bool:
    """Whether a worker with this definition runs, as far as this client may know."""
    with suppress(Forbidden):
        for lock in await defined.permitted_locks(caller, "look"):
            if (await if_permitted(caller, ("", "inspect"), partial(caller.call, wire.Inspect(lock)))).token:
                return True
    return False
