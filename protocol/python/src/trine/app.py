"""`connect` and the `Trine` that it returns: the entry to queues, locks, the cache, topics and schedules.

`Trine` makes the objects for those, which all send their commands through its `Caller` (see `trine._client.client`). Its decorators, such as `task`
and `cron`, only record functions in a `Program`, which a worker reads.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
import os
import re
import socket
from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from . import wire
from ._client.client import Caller, PerLoop, Settings
from ._client.connection import Request
from ._client.requests import wait_ms_of
from ._client.saved import secret
from ._client.tls import Tls
from ._client.url import locate
from ._leases.conditions import LEFT_OUT, check_conditions
from ._leases.hold import Duration, ms
from ._leases.scope import Scope, Scoped, scope_of
from .cache import Cache
from .cached import Cached
from .jobs import Job, JobOptions, Options, Queue, checked
from .locks import Election, Held, Lock, TryLock
from .near import Near
from .schedules import Defined, Schedules, define, window_of, zone_of
from .tasks import Settings as TaskSettings
from .tasks import Task, name_of
from .topics import Topic
from .values.bodies import to_bytes

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

    from .sync import Job as SyncJob

A = TypeVar("A")
P = ParamSpec("P")
R = TypeVar("R")

# The first parameter is the job of `trine` or that of `trine.sync`.
Middleware = Callable[[Any, str], Generator[None, Any, None]]
DeadHook = Callable[[Any, str, BaseException], object]

PORT = 4101
LOG = logging.getLogger("trine")


class Decorator(Protocol):
    """Makes a task of a function. If its first parameter is a `Job`, senders leave it out."""

    @overload
    def __call__(self, function: Callable[Concatenate[SyncJob, P], R]) -> Task[Concatenate[SyncJob, P], P, R]: ...

    @overload
    def __call__(self, function: Callable[Concatenate[Job, P], R]) -> Task[Concatenate[Job, P], P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R]) -> Task[P, P, R]: ...


class Program:
    """What the decorators of a `Trine` have collected for its workers."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.tasks: dict[str, Task[Any, Any, Any]] = {}
        self.crons: dict[str, Defined] = {}
        self.start_hooks: list[Callable[[], object]] = []
        self.stop_hooks: list[Callable[[], object]] = []
        self.middleware: list[Middleware] = []
        self.dead_hooks: list[DeadHook] = []

    @property
    def is_named(self) -> bool:
        return bool(self._name)

    @property
    def queues(self) -> set[str]:
        """The queues in which it has a task."""
        return {task.settings.queue for task in self.tasks.values()}

    def source(self, function: Callable[..., object] | None) -> str:
        """Names the program in its schedules: as `connect` says, or else by the top-level package of a task."""
        if self._name:
            return f"python:{self._name}"
        return self.package_source(function) if function else ""

    @staticmethod
    def package_source(function: Callable[..., object]) -> str:
        return "python:" + re.split("[.:]", name_of(function))[0]

    def check_unique_format(self, task: Task[Any, Any, Any]) -> None:
        """Raises `ValueError` if another task of the queue makes the same unique keys. The cluster would refuse only the send that meets one."""
        keys = task.definition.unique
        if keys is None:
            return
        for other in self.tasks.values():
            other_keys = other.definition.unique
            if other_keys and other_keys.pattern == keys.pattern and other.settings.queue == task.settings.queue:
                own_format = f"{task.name}:{task.settings.options['unique']}"
                raise ValueError(
                    f"the tasks {other.name} and {task.name} have the same unique keys in queue '{task.settings.queue}', so a job of one would "
                    f"keep out the other: put the task's name into the key, as in unique={own_format!r}, or use one task for both"
                )


class Trine(Scoped[None]):
    """A cluster. Made by `trine.connect`."""

    def __init__(self, caller: Caller, program: str = "") -> None:
        self.caller = caller
        self.program = Program(program)
        self._near = Near(caller)
        self.tasks = self.program.tasks
        self._schedules: Schedules | None = None

    @property
    def cache(self) -> Cache:
        """The cache, through the first endpoint whose node is healthy."""
        return Cache(self.caller)

    @property
    def near(self) -> Near:
        """The same cache, read from copies in this process."""
        return self._near

    @property
    def schedules(self) -> Schedules:
        """The schedules of the cluster."""
        self._schedules = self._schedules or Schedules(self.caller, self.program)
        return self._schedules

    def cached(self, key: str, *, ttl: Duration = 0, lease: Duration = 30.0, ignore: Sequence[str] = ()) -> Callable[[Callable[P, R]], Cached[P, R]]:
        """Keeps the results of a function, async or not, in the cache. One caller in the cluster computes each; all read it from the client-side cache.

        key: A format with every parameter, such as `"user:{user}"`. A tag has double braces.
        ttl: Time to live; 0 for no expiry. A full cache may evict a result earlier.
        lease: Time for the function. After it, the next caller runs it too.
        ignore: The parameters that the result does not depend on, such as `["db"]`. A key that leaves out any other raises `ValueError`.

        That includes `self`, `cls`, `*args` and `**kwargs`, and what a bound method or a `partial` has fixed. If the result depends on an object
        in a closure, put what identifies it into the key yourself.

        `@t.cached` works on async and synchronous functions, including under `@classmethod` or `@property`. It does not work on ordinary
        methods. Have the method call a cached function with the fields that it needs.

        Trine makes sure that different arguments give different keys:

        - An ambiguous value is quoted. If `user` may be `7` or `"7"`, the key for the string is `user:%(str=7)`.
        - A key longer than 1,024 bytes is shortened, and ends with a hash.
        - If an object's `str()` omits some of its fields, the key gets a hash of the fields, or of the primary key of a row of Django or
          SQLAlchemy.
        - An object without a string form of its own raises `TypeError`. So does one whose value cannot be read from its fields, such as a
          `QuerySet`, an unsaved row, an array or a `DataFrame`. Name one of its fields instead, as in `{user.id}`, or pass plain values.

        An argument in the key is converted to the class of its annotation. With `user: int`, `"7"` has the key of `7`, and the function gets
        `7`. If there is no such conversion, `key` and `invalidate` raise `TypeError`, and a call runs the function, stores nothing and logs
        a warning. Without an annotation, `7` and `"7"` are different arguments.

        If different arguments should share one cached result, use a format specifier. For example, `{day:%Y}` gives all days of a year the
        same key.

        A stored value that no longer matches the return type, for example after a deploy, counts as a miss. So does the result of a
        function with another module or name. These are never stored:

        - An exception.
        - A result whose computation began before an invalidation, since it may be stale.
        - A result that was computed in a transaction of Django that has written, since that may roll back.
        - A result that is larger than 64 MiB, finds no room, or was computed in an outage. The caller still gets it, and the `trine.cache`
          logger warns.
        """
        if not isinstance(key, str):
            raise TypeError('`cached` needs a key, as in @t.cached("user:{user}")')
        if isinstance(ignore, str):
            raise TypeError(f"`ignore` is a list of parameters, as in ignore=[{ignore!r}]")
        return lambda function: Cached(self.caller, self._near, function, key, ttl, lease, ignore)

    def queue(self, name: str) -> Queue:
        """A queue. It exists as soon as there is a message in it."""
        return Queue(self.caller, name)

    def topic(self, name: str) -> Topic:
        """A topic. It exists once it is declared."""
        return Topic(self.caller, name)

    async def topics(self, prefix: str = "") -> list[wire.TopicLine]:
        """The topics whose names begin so, ordered by name. Each has `topic`, `subscriptions`, `blocked`, `backlog` and `backlog_max`."""
        found: list[wire.TopicLine] = []
        for group in range(await self.caller.groups()):
            after, more = "", True
            while more:
                page, more = await self.caller.call(wire.ListTopics(group, prefix, after))
                found += page
                after = page[-1].topic if page else ""
        return sorted(found)

    def lock(
        self,
        name: str,
        *,
        wait: Duration | None = None,
        lease: Duration = 10.0,
        shared: bool = False,
        permits: tuple[int, int] | None = None,
        also: Sequence[str] = (),
        holder: str = "",
        delay: Duration = 0,
        note: bytes | str = b"",
        at_least: Duration = 0,
    ) -> Lock:
        """A lock, for `async with`.

        wait: Time to wait in line; None for no limit, 0 to raise `LockHeld` at once.
        lease: The lock is free this long after its holder has died.
        shared: Shares the lock with others that do so, too.
        permits: Takes this many permits of a semaphore that has that many, such as `(1, 5)`.
        also: Further locks of the same group, acquired in the same step.
        holder: A name for the holder. Each task has one of its own, by which the cluster finds deadlocks.
        delay: If the holder does not release the lock, it stays unavailable for this time.
        note: Data for observers.
        at_least: Nobody gets an exclusive lock until this long after its grant, even if the holder releases it or dies.
            Those who wait get it then: to run something only once, use `try_lock`.
        """
        mode: wire.Mode = "Shared" if shared else "Exclusive"
        if permits:
            mode = {"Permits": permits}
        wait_ms = wire.WAIT_MS_FOREVER if wait is None else ms(wait)
        acquire = wire.Acquire(name, holder, ms(lease), mode, wait_ms, tuple(also), delay_ms=ms(delay), note=to_bytes(note))
        if not (least_ms := ms(at_least)):
            return Lock(self.caller, acquire)
        if mode != "Exclusive":
            raise ValueError("only an exclusive lock takes `at_least`")

        def hold_at_least(held: Held) -> Awaitable[object]:
            return self.caller.call(wire.HoldAtLeast(name, held.holder, held.token, least_ms, acquire.also))

        return Lock(self.caller, acquire, prepare=hold_at_least)

    def try_lock(
        self,
        name: str,
        *,
        at_least: Duration = 0,
        lease: Duration = 10.0,
        shared: bool = False,
        permits: tuple[int, int] | None = None,
        also: Sequence[str] = (),
        holder: str = "",
        delay: Duration = 0,
        note: bytes | str = b"",
    ) -> TryLock:
        """A lock that does not wait: `async with t.try_lock(name) as held` gives None if it is not free. The arguments are those of `lock`.

        at_least: Others find the lock taken for this long after its grant. So of several hosts that start a job at about the same time, one runs it.
        """
        return TryLock(
            self.lock(name, wait=0, lease=lease, shared=shared, permits=permits, also=also, holder=holder, delay=delay, note=note, at_least=at_least)
        )

    def election(self, name: str) -> Election:
        """An election, which is a lock whose holder publishes a note."""
        return Election(self.caller, name)

    async def fence(self, resource: str, token: int, *, if_delivery: Job = LEFT_OUT, ttl: Duration | None = None) -> int:
        """Presents a token for a resource that cannot store tokens itself. Returns the highest one so far; `StaleToken` if that is higher.

        resource: A name in the group of the lock or job.
        token: The `token` of a lock or job.
        if_delivery: A job that has to be this worker's at that time. Otherwise the error is `StaleReceipt`.
        ttl: The fence is removed after this time without an accepted token, and then refuses nothing; 0 for never. None leaves it as it is.
        """
        check_conditions(if_delivery=if_delivery)
        fence = wire.Fence(resource, token)
        timed = None if ttl is None else wire.FenceFor(resource, token, ms(ttl))
        if not if_delivery:
            return (await self.caller.call(timed)).before if timed else (await self.caller.call(fence)).before
        fenced = (await self.caller.call(wire.Transact(if_delivery.claim.named, fence=fence))).fenced
        assert fenced
        if timed:  # a transaction has no field for the time to live
            await self.caller.call(timed)
        return fenced.before

    async def unfence(self, resource: str, token: int = 0) -> int:
        """Removes a fence, so that its resource accepts any token again. Returns the fence's token, or 0 if there was none.

        token: A token that the fence accepts; otherwise the error is `StaleToken`. 0 removes any fence, and needs `lock:force`.
        """
        return (await self.caller.call(wire.Unfence(resource, token))).token

    async def unfence_prefix(self, prefix: str) -> int:
        """Removes the fences of all resources that begin so. Returns their number."""
        total = 0
        for group in range(await self.caller.groups()):
            more = True
            while more:
                removed, more = await self.caller.call(wire.UnfencePrefix(group, prefix))
                total += removed
        return total

    async def fences(self, prefix: str = "") -> list[wire.FenceView]:
        """The fences of the resources that begin so, ordered by resource. Each has `resource`, `token`, `left_ms` and `identity`."""
        found: list[wire.FenceView] = []
        for group in range(await self.caller.groups()):
            after, more = "", True
            while more:
                page, more = await self.caller.call(wire.ListFences(group, prefix, after))
                found += page
                after = page[-1].resource if page else ""
        return sorted(found)

    def task(
        self,
        *,
        queue: str = "tasks",
        name: str = "",
        timeout: Duration | None = None,
        keep: Duration | None = None,
        ignore_unknown_fields: bool = False,
        logs: bool | None = None,
        **options: Unpack[JobOptions],
    ) -> Decorator:
        """Makes a task of a function: `send` sends it to a queue, and a worker runs it.

        queue: The queue.
        name: A name that stays when the function moves; by default its module and name.
        timeout: The function is stopped after this time, which counts as a failure. For a synchronous function, the worker process is replaced.
        keep: Stores what the function returns for this time, in one step with the acknowledgement; 0 for no limit.
        ignore_unknown_fields: Drops the keyword arguments that the function does not take, and the fields that a dataclass lacks.
            Otherwise the worker leaves such a job to a newer worker.
        logs: Whether the history of a job keeps the last 8 KiB that each attempt logs through `logging`. By default the worker decides.
        options: How it is sent. Unless they or its queue say otherwise, it is tried 10 times, after waits that double from a second to ten
            minutes. `unique` is a format with parameters, such as `"digest:{user}"`.

        Annotations may be unions, generic or recursive, and may use `TypedDict`, `Literal`, `Annotated`, `NewType` and aliases. The module
        must import the annotated class at run time: a name that is imported only under `TYPE_CHECKING` counts as `Any`.

        A few values change on the way:

        - A subclass of a built-in class arrives as the built-in class, unless the annotation names the subclass.
        - If a task has no return annotation, objects of your own classes in its result come back as plain JSON values. For example, a
          dataclass comes back as a `dict`.
        - A `datetime` keeps its `ZoneInfo`. With another kind of time zone, or inside a model, it keeps only its UTC offset.

        With or without OpenTelemetry, a job passes its `traceparent` and `tracestate` headers on to the messages that it sends, if they fit
        within the limits on headers.
        """
        if keep is not None and ms(keep) > wire.TTL_MS_MAX:
            raise ValueError(f"keep is {keep}, up to {wire.TTL_MS_MAX // 1000} seconds are allowed")

        def decorate(function: Callable[..., Any]) -> Task[Any, Any, Any]:
            send_options = checked(options, JobOptions)
            settings = TaskSettings(queue, name or name_of(function), timeout, send_options, keep, ignore_unknown_fields, logs)
            if settings.name in self.tasks:
                raise ValueError(f"there are two tasks with the name {settings.name}")
            task: Task[Any, Any, Any] = Task(self.caller, function, settings)
            self.program.check_unique_format(task)
            self.tasks[settings.name] = task
            return task

        return decorate

    def cron(
        self,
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
        queue: str = "tasks",
        name: str = "",
        timeout: Duration | None = None,
        keep: Duration | None = None,
        logs: bool | None = None,
        **options: Unpack[Options],
    ) -> Decorator:
        """Makes a task that the cluster sends once for each fire time of a schedule, however many workers run. The workers put the schedule.

        cron: Five fields from the minute to the weekday, six with the second before them, or a word such as `@daily`.
        every: An interval in place of `cron`. The fire times are its multiples since 1970.
        tz: The IANA name of the time zone of `cron`; by default UTC.
        timezone: Another name for `tz`.
        start: No fire time is before this one, which has a time zone.
        end: No fire time is after this one, which has a time zone.
        jitter: Delays each job by up to this time. `job.scheduled_for` stays the fire time.
        catch_up: Whether one job makes up for the fire times that an outage of the cluster has cost.
        skip_if_unfinished: Skips a fire time while the last job is unfinished.
        name: The name of the task and of its schedule. This and the remaining arguments are those of `task`.
        """
        if not isinstance(cron, str):
            raise TypeError('`cron` needs its fire times, as in @t.cron("0 7 * * MON") or @t.cron(every=300)')
        make: Callable[[Any], Task[Any, Any, Any]] = self.task(queue=queue, name=name, timeout=timeout, keep=keep, logs=logs, **checked(options))
        window = window_of(start, end, jitter)
        zone = zone_of(tz, timezone)

        def decorate(function: Callable[..., Any]) -> Task[Any, Any, Any]:
            task = make(function)
            source = self.program.source(function)
            try:
                message = task.prepare()
            except TypeError as error:
                raise TypeError(f"a schedule calls {task.name} without arguments: {error}; `t.schedules.put` takes some") from error
            self.program.crons[task.name] = define(task.name, message, cron, every, zone, catch_up, skip_if_unfinished, source, window)
            return task

        return decorate

    def on_worker_start(self, hook: Callable[[], R]) -> Callable[[], R]:
        """Marks a function, async or not, that each worker process calls before its first job. An exception ends the worker.

        An exception in a start hook stops all processes, unless a retired process may be its cause. So retry temporary failures inside the
        hook.

        A synchronous hook runs in its own thread. Use an `async def` hook to call `signal.signal`, which needs the main thread. Open a
        `sqlite3` connection in the task, because it works only in the thread that created it.
        """
        self.program.start_hooks.append(hook)
        return hook

    def on_worker_stop(self, hook: Callable[[], R]) -> Callable[[], R]:
        """Marks a function, async or not, that each worker process calls after its last job, unless the process dies.

        Stop hooks must finish within 25 seconds of the signal, or within an explicit grace period plus 15 seconds.
        """
        self.program.stop_hooks.append(hook)
        return hook

    def middleware(self, around: Callable[[Any, str], R]) -> Callable[[Any, str], R]:
        """Marks a generator that surrounds each attempt of each task, in the task's thread and context. The first one is the outermost.

        around: Gets the job and the name of the task, and has one `yield`. That raises the exception of the task, or returns its result or
            the `Snooze` that puts it off.

        The `yield` also returns a `Snooze` if a step suspends the job. It raises if the arguments do not match, and a failed attempt stays
        failed even if the middleware swallows the exception. At a timeout, a cancellation or a shutdown, it raises a `BaseException`, which
        `except Exception` does not catch.

        An exception that the middleware raises is treated as if the task had raised it. An unknown field inside an argument arrives as a
        `TypeError`, and the job is declined unless the middleware raises another exception. Other declined jobs run no middleware.

        Middleware counts towards the task's `timeout`. For an async task it runs in the event loop, so it must not block. If a synchronous
        decorator wraps an async function, the middleware starts in the decorator's thread and ends in the event loop. Calling a task's
        function directly runs no middleware.
        """
        _check_parameters(around, "a middleware", "job", "task")
        generator: Any = around
        if not inspect.isgeneratorfunction(generator):
            raise TypeError("a middleware is a synchronous `def` with one `yield`, where the task runs: no `async def` and no `contextmanager`")
        self.program.middleware.append(generator)
        return around

    def on_dead(self, hook: Callable[[Any, str, BaseException], R]) -> Callable[[Any, str, BaseException], R]:
        """Marks a function, async or not, that a worker calls after a job has become dead. It changes nothing of the job.

        hook: Gets the job, the name of the task, and the exception of the last attempt. Without an exception that is a `Dead`, whose `hint`
            is the reason.

        The task's name is empty if the message is not a task. The error is a `Dead` after a timeout, a rejection, a crash or a lost worker.

        Hooks run alongside the jobs without using their slots, with up to 8 concurrent calls for each hook. An exception in a hook is only
        logged. An async hook runs in the event loop, which it must not block, and is cancelled after 60 seconds. A synchronous hook runs in
        its own thread.

        If the job ended with its process, the successor calls the hooks. The supervisor starts a process for this purpose if need be, even
        during a shutdown. A new process gives those calls up to a second before it takes jobs, which may crash it too.

        A hook is called at most once each time a job dies. No hook is called when the cluster marks a job dead without a worker being
        involved:

        - The job expires.
        - The job is a join, and one of its members has failed.
        - The supervisor or machine is lost during the last attempt, and the attempt limit is set on the message or its queue. A worker that
          was only frozen or disconnected does call the hooks when it returns, if the job is still dead.

        The worker can also miss a call:

        - The process dies between reporting the failure and calling the hook, or its replacement does not start.
        - The process is exiting, and the call is still waiting 5 seconds after the last job ended.
        - The hook already has a backlog of 128 MiB, where each job counts as 8 KiB plus its body. The log names each job that is skipped.
        """
        _check_parameters(hook, "a hook for dead jobs", "job", "task", "error")
        self.program.dead_hooks.append(hook)
        return hook

    async def call(self, request: Request[A]) -> A:
        """Sends any command of `trine.wire`. A wait for messages or for the end of a job adds to the deadline."""
        return await self.caller.call(request, wait_ms_of(request) / 1000)

    async def status(self) -> wire.NodeStatus:
        """The state of a node, and its view of the cluster."""
        return await self.caller.call(wire.Status())

    async def close(self) -> None:
        """Ends the connections. The next call connects again."""
        await self.caller.close()

    async def __aenter__(self) -> Self:
        """Calls `close` at the end of the body."""
        await self._enter(scope_of(self))
        return self

    async def _begin(self, scope: Scope) -> None:
        # `close` has a task of its own, because a cancellation half-way would leave sessions that nothing ends.
        close = functools.cache(lambda: asyncio.create_task(self.close()))
        scope.own(close)
        scope.leave = lambda _: asyncio.shield(close())


def _check_parameters(function: Callable[..., object], what: str, *names: str) -> None:
    """Raises `TypeError` unless a hook takes these arguments. The mistake would otherwise show only when a job fails."""
    try:
        inspect.signature(function).bind(*names)
    except TypeError as error:
        raise TypeError(f"{what} is a function of ({', '.join(names)}): {error}") from None


def addresses(endpoints: str | Iterable[str]) -> list[str]:
    """The addresses in a list, or in a text with commas, each with a port."""
    listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    found = [_with_port(address.strip()) for address in listed if address.strip()]
    if any("://" in address for address in found):
        raise ValueError("this takes addresses such as node1:4101,node2:4101: give a URL to `trine.connect`, or in the variable TRINE_ENDPOINTS")
    if not found:
        raise ValueError("no endpoint is given")
    return found


def _with_port(address: str) -> str:
    _, _, port = address.rpartition(":")
    return address if port.isdigit() else f"{address}:{PORT}"


def connect(
    endpoints: str | Iterable[str] = "",
    *,
    credentials: str | bytes = "",
    credentials_file: str | Path = "",
    tls_dir: str | Path = "",
    name: str = "",
    deadline: Duration = 5.0,
    session_timeout: Duration = 60.0,
    cache_any: bool = False,
    near_bytes: int = 64 * 1024 * 1024,
    program: str = "",
) -> Trine:
    """A cluster. It connects when it is first used, so this needs no event loop.

    endpoints: A URL such as `trine://:TOKEN@node1/node2/node3`, or `HOST:PORT` of the nodes, as a list or with commas; the port may be left
        out. Otherwise the variable TRINE_ENDPOINTS, or those of `trine up`. Cache requests go to the first, and to another one while that fails.
    credentials: A token, or the secret that the nodes require; otherwise the variable TRINE_CREDENTIALS.
    credentials_file: A file with them; otherwise the variable TRINE_CREDENTIALS_FILE.
    tls_dir: Connects with TLS. File or directory with this client's certificate and the cluster's CA, or with the CA alone; otherwise
        the variable TRINE_TLS_DIR.
    name: A name for logs and metrics of the nodes.
    deadline: The longest time for a call, with all its retries.
    session_timeout: The cluster forgets a client that has died after this time.
    cache_any: Lets cache requests leave a single endpoint that is down for the nodes that it has listed. With several, they always fail over.
    near_bytes: The most memory for the client-side cache; 0 turns it off.
    program: Tells the schedules of this program from those of others, so that a deploy moves them at once; by default the top-level package
        of each task.

    The arguments take precedence over the URL, and that over the variables. A URL's prefix and number are for the adapters that take
    a URL. This client uses names as they are written, and the logger `trine` warns if the URL has either.

    The files of `tls_dir` are read again for each new connection, so a renewed certificate needs no restart. An unusable file raises
    `ValueError`, a certificate that is refused raises `Unauthenticated`, and a port without TLS raises `BadFrame`.

    A new client's first `send` takes two round trips once its connection is established, and one commit. With a `session_timeout` other
    than the default, it takes one more of each, and a connection to the leader.

    In `trine.sync`, most calls pass through a background thread. In a process that sends often, `send` and `publish` use a socket in the
    calling thread instead, which halves their CPU time. That takes up to four more connections to each leader, which close when they have
    been idle for 10 to 15 seconds. Retries, order and failover are the same either way.

    `trine.sync` also works under gevent and eventlet, where each greenlet holds its own locks and every call uses the background thread.
    However, `trine-worker` refuses to run synchronous tasks in such a process.
    """
    if near_bytes < 0:
        raise ValueError(f"near_bytes is {near_bytes}, at least 0 is needed")
    url = locate(endpoints)
    if url.prefix or url.number:
        LOG.warning("a URL's prefix and number apply only to an adapter that gets the URL itself: this client uses names as you write them")
    access = url.connect_options(credentials=credentials, credentials_file=credentials_file, tls_dir=tls_dir)
    certificates = access["tls_dir"] or os.environ.get("TRINE_TLS_DIR")
    settings = Settings(
        addresses(url.endpoints),
        name or f"{socket.gethostname()}-{os.getpid()}",
        secret(access["credentials"], access["credentials_file"]),
        ms(deadline) / 1000,
        ms(session_timeout) / 1000,
        cache_any,
        Tls(certificates) if certificates else None,
        near_bytes,
    )
    if not 1 <= ms(deadline) <= wire.DEADLINE_MS_MAX:
        raise ValueError(f"the deadline is {deadline}, up to {wire.DEADLINE_MS_MAX // 1000} seconds are allowed")
    return Trine(PerLoop(settings), program)
