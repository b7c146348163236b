"""Tasks: functions that can be sent to a queue, and that a worker runs.

    @t.task(queue="mail")
    async def digest(job: trine.Job, user: int) -> None: ...

    await digest.send(7)                          # typed: digest.send("7") is an error
    await digest.options(delay=60).send(7)
    await digest(job, 7)                          # still the function itself

A function whose first parameter is a `Job` gets the job. The message is JSON: the name of the task, and its arguments.

The decorator returns a `Task`. Its `Definition` turns arguments into a message and back, and a `Sender` sends it with one set of options.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, ParamSpec, TypeVar, cast, overload

from . import wire
from ._client.client import Caller
from ._leases.conditions import LEFT_OUT, check_conditions
from ._leases.hold import Duration, ms
from ._runtime.unawaited import must_be_awaited
from .commit import Binding, CommitSender, arguments_of
from .jobs import Job, JobEvent, JobOptions, JobStatus, OnCancelled, OnDead, Outcome, Prepared, Queue, Sent, Which, checked
from .jobs.batches import Outgoing, send_many
from .jobs.joins import Join, send_join
from .jobs.limits import DEFAULTS, Limits, last_fields
from .jobs.options import UNIQUE, check_unique_key
from .jobs.partitions import Partitions
from .jobs.sending import send, submission
from .jobs.steps.maps import Target
from .locks import Held
from .values import Arguments, Calls, Written, module_of, read_stored, signature_of, write_anyhow
from .values.key_arguments import Misfit
from .values.keys import Keys
from .values.text import quote, text_of

if TYPE_CHECKING:
    from typing_extensions import Unpack

A = TypeVar("A")
C = ParamSpec("C")
"""The parameters of the function."""
P = ParamSpec("P")
"""The same without the job."""
R = TypeVar("R")


class Settings(NamedTuple):
    """How a task is sent and run."""

    queue: str
    name: str
    timeout: Duration | None
    options: JobOptions
    keep: Duration | None = None
    ignore_unknown_fields: bool = False
    logs: bool | None = None


def name_of(function: Callable[..., object]) -> str:
    """The module and the name, also for the module that Python was started with."""
    while isinstance(function, functools.partial):
        function = function.func
    named = function if hasattr(function, "__qualname__") else type(function)
    return f"{module_of(named)}:{named.__qualname__}"


def _layers(function: Any) -> Iterator[object]:
    """A function, and those that it stands for as a decorator, a `partial` or an object with `__call__`."""
    yield function
    if isinstance(function, functools.partial):
        yield from _layers(function.func)
    elif inspect.isfunction(type(function).__call__):
        yield from _layers(type(function).__call__)
    if hasattr(function, "__wrapped__"):
        yield from _layers(function.__wrapped__)


def _ending_of(options: JobOptions) -> str:
    """The last fields of a message with these options, and its closing brace."""
    return text_of(last_fields(options)).removeprefix("{")


class Definition:
    """What senders and workers know of a task."""

    def __init__(self, caller: Caller, function: Callable[..., object], settings: Settings) -> None:
        self.settings = settings
        self.partitions = Partitions(caller, settings.queue)
        self._signature = signature_of(function)
        first = next(iter(self._signature.parameters.values()), None)
        self.takes_job = first is not None and _is_job(function, first)
        if self.takes_job:
            self._signature = self._signature.replace(parameters=list(self._signature.parameters.values())[1:])
        self.calls = Calls(function, self._signature)
        # The body awaits the methods of its job, whatever wraps it.
        self.awaits = any(inspect.iscoroutinefunction(layer) for layer in _layers(function))
        self.timeout_s = None if settings.timeout is None else ms(settings.timeout) / 1000
        self.limits = Limits.of(settings.options)
        self.usual_options: JobOptions = {**DEFAULTS, **settings.options}
        self._beginning = f'{{"task":{quote(settings.name)}'
        self.usual_ending = _ending_of(settings.options)
        unique = settings.options.get("unique")
        self.unique = Keys(unique, self.calls.key_kinds, self.calls.signature.parameters, wire.UNIQUE_KEY_BYTES_MAX) if unique else None

    @functools.cached_property
    def usual_job(self) -> wire.Submit:
        """A job with only the task's own options, and without a body. Converting the options would take a tenth of each send."""
        return submission(self.settings.queue, b"", self.settings.keep, self.usual_options)

    def unique_key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if self.unique is None:
            raise ValueError(f"task {self.settings.name} has no unique key: give it a format, as in @t.task(unique='digest:{{user}}')")
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        try:
            return self.unique.of(bound.arguments)
        except Misfit:
            self.unique.fit(bound)
        return self.unique.of(bound.arguments)

    def pack(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], ending: str = "") -> bytes:
        args_text, kwargs_text = self.calls.write(args, kwargs)
        return f'{self._beginning},"args":{args_text},"kwargs":{kwargs_text},{ending or self.usual_ending}'.encode()

    def unpack(self, args: list[Any], kwargs: dict[str, Any]) -> Arguments:
        """The arguments, with the types that the function asks for. Raises `UnknownField` for a field that a class lacks."""
        if self.settings.ignore_unknown_fields:
            args, kwargs = self.calls.read_known(args, kwargs)
        else:
            args, kwargs = self.calls.read(args, kwargs)
        return self.calls.bind(args, kwargs)

    def pack_result(self, result: object) -> Written:
        """The result for `Job.ack`. Raises `TypeError` if it has no form in JSON."""
        return Written(write_anyhow(result, self.calls.result, "the result"))


class Task(Generic[C, P, R]):
    """A function that can be sent to a queue."""

    def __init__(self, caller: Caller, function: Callable[C, R], settings: Settings) -> None:
        functools.update_wrapper(self, function)
        self.function, self.settings = function, settings
        self.definition = Definition(caller, function, settings)
        self.takes_job = self.definition.takes_job
        self._queue = Queue(caller, settings.queue, self.definition.partitions)
        self._is_async = inspect.iscoroutinefunction(function)
        self._sender: Sender[P] = Sender(self.definition)
        self._can_block = caller.can_block

    @property
    def name(self) -> str:
        """The name by which a worker finds the function."""
        return self.settings.name

    @property
    def is_async(self) -> bool:
        """Whether the function is called in the event loop, and not in a thread. An awaitable from a thread is awaited too."""
        return self._is_async

    def __call__(self, *args: C.args, **kwargs: C.kwargs) -> R:
        """Calls the function here and now."""
        return self.function(*args, **kwargs)

    @must_be_awaited
    async def send(self, *args: P.args, **kwargs: P.kwargs) -> Sent:
        """Sends the task to its queue. When this returns, a majority has it on disk."""
        return await self._sender._sending(args, kwargs)  # noqa: SLF001

    @must_be_awaited
    async def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Sent]:
        """Sends the task once for each call, which is a tuple of arguments or a dictionary of them. That is faster than one `send` after another.

        Nothing is sent if a call is wrong. After an error of the cluster, some of the calls may be stored.
        """
        return await self.options().send_many(calls)

    @overload
    def options(self, *, if_token: Held = LEFT_OUT, if_delivery: Job = LEFT_OUT, **options: Unpack[JobOptions]) -> Sender[P]: ...

    @overload
    def options(self, *, via: object, **options: Unpack[JobOptions]) -> CommitSender[P]: ...

    @overload
    def options(self, *, on_commit: object, **options: Unpack[JobOptions]) -> CommitSender[P]: ...

    def options(
        self, *, if_token: Held = LEFT_OUT, if_delivery: Job = LEFT_OUT, via: object = ..., on_commit: object = ..., **options: Unpack[JobOptions]
    ) -> Sender[P] | CommitSender[P]:
        """The same task, sent in another way. The arguments are those of `Queue.send`, so `unique` is the key itself, and `""` clears the task's own.

        via: A connection or session of Postgres. The job is a row of the outbox in its transaction.
        on_commit: A connection of Django or a session of SQLAlchemy. The job is sent after its transaction has committed.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        sender: Sender[P] = Sender(self.definition, options, if_token, if_delivery)
        if via is ... and on_commit is ...:
            return sender
        if if_token or if_delivery:
            raise ValueError("a job that waits for a commit has no `if_token` and no `if_delivery`: check the token in your transaction")
        return CommitSender(Binding(self.name, self.definition.partitions, sender._outgoing, via, on_commit))  # noqa: SLF001

    def prepare(self, *args: P.args, **kwargs: P.kwargs) -> Prepared:
        """A call that is not sent yet: a member for `after`, or the message of a schedule."""
        return self.options().prepare(*args, **kwargs)

    def after(self, members: Iterable[Prepared], *, on_dead: OnDead = "fail", on_cancelled: OnCancelled = "fail", detached: bool = False) -> Sender[P]:
        """The same task as a follow-up: its `send` also sends the members, and it runs once they have finished. See `Queue.join`.

        A member has a result only if its task has `keep`. So that it outlasts slower members, the result is kept for 30 days, or for `keep`
        if that is longer. It is deleted earlier once a join has read it and finished.

        A member cannot have a unique key. If its task sets one, clear it with `page.options(unique="").prepare(number)`.
        """
        return self.options().after(members, on_dead=on_dead, on_cancelled=on_cancelled, detached=detached)

    def unique_key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The unique key of the job with these arguments, for `state`, `cancel` and `run_now`."""
        return self.definition.unique_key(args, kwargs)

    @overload
    async def result(self: Task[C, P, Coroutine[Any, Any, A]], sent: Which, *, timeout: Duration | None = 30.0) -> A: ...

    @overload
    async def result(self, sent: Which, *, timeout: Duration | None = 30.0) -> R: ...

    async def result(self, sent: Which, *, timeout: Duration | None = 30.0) -> Any:
        """Waits for what the function returns in a worker, like `Queue.result`. The task needs `keep`.

        A string is always read as a unique key, so convert an id from a URL with `int()` first.

        `NoResult` is a subclass of `TimeoutError`, so catch it first. If the client lacks the permission to read a job's state, `result`
        polls for the stored result instead, and recognizes only jobs that are done or dead.
        """
        self._check_keeps()
        return read_stored(await self._queue.result(sent, timeout=timeout), self.definition.calls.result)

    @overload
    async def results(self: Task[C, P, Coroutine[Any, Any, A]], follow_up: Job, *, keep_places: Literal[False] = False) -> list[A]: ...

    @overload
    async def results(self: Task[C, P, Coroutine[Any, Any, A]], follow_up: Job, *, keep_places: Literal[True]) -> list[Outcome[A]]: ...

    @overload
    async def results(self, follow_up: Job, *, keep_places: Literal[False] = False) -> list[R]: ...

    @overload
    async def results(self, follow_up: Job, *, keep_places: Literal[True]) -> list[Outcome[R]]: ...

    async def results(self, follow_up: Job, *, keep_places: bool = False) -> list[Any]:
        """`Job.results` with the return type of this task, for a join whose members are all calls of it. The task needs `keep`."""
        self._check_keeps()
        return self._read_results(await follow_up.results(keep_places=True) if keep_places else await follow_up.results(), keep_places)

    async def progress(self, sent: Which) -> Any:
        """The bookmark of a job; None before the first `save`, and when the job is done."""
        return await self._queue.progress(sent)

    async def events(self, sent: Which, after: int = 0) -> AsyncIterator[JobEvent]:
        """Follows what a job emits until it has ended, like `Queue.events`."""
        async for event in self._queue.events(sent, after):
            yield event

    async def state(self, sent: Which) -> JobStatus:
        """Where a job is and why, like `Queue.state`. A job that is done is `"Gone"` unless the task has `keep`."""
        return await self._queue.state(sent)

    async def cancel(self, sent: Which) -> bool:
        """Removes a job, like `Queue.cancel`. A worker that runs it cancels an async function; `job.check()` tells a synchronous one.

        The worker notices within about a second. A synchronous function keeps running until it calls `job.check()` or writes to Trine,
        which then raises `Lost`.
        """
        return await self._queue.cancel(sent)

    async def run_now(self, sent: Which) -> bool:
        """Makes a delayed or dead job ready, like `Queue.run_now`."""
        return await self._queue.run_now(sent)

    async def signal(self, sent: Which, name: str, value: object = None) -> bool:
        """Ends a job's `wait` with this name, like `Queue.signal`."""
        return await self._queue.signal(sent, name, value)

    @overload
    async def call(self: Task[C, P, Coroutine[Any, Any, A]], job: Job, name: str, /, *args: P.args, **kwargs: P.kwargs) -> A: ...

    @overload
    async def call(self, job: Job, name: str, /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    async def call(self, job: Job, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Runs this task as the step `name` of another job, and returns its result, like `Job.call`."""
        return await job.call(name, self.prepare(*args, **kwargs))

    def _result_here(self, wait: Callable[[Awaitable[Any]], Any], sent: Which, *, timeout: Duration | None) -> Any:
        """`result` for a thread, in which the constructors and validators of the return type run."""
        self._check_keeps()
        return read_stored(wait(self._queue.result(sent, timeout=timeout)), self.definition.calls.result)

    def _results_here(self, wait: Callable[[Awaitable[Any]], Any], follow_up: Job, *, keep_places: bool) -> list[Any]:
        self._check_keeps()
        return self._read_results(wait(follow_up.results(keep_places=True) if keep_places else follow_up.results()), keep_places)

    def _read_results(self, stored: list[Any], are_outcomes: bool) -> list[Any]:
        kind = self.definition.calls.result
        if are_outcomes:
            return [outcome if outcome.error else Outcome(read_stored(outcome.value, kind)) for outcome in stored]
        return [read_stored(value, kind) for value in stored]

    def _as_target(self) -> Target:
        return self._sender._as_target()  # noqa: SLF001

    def _check_keeps(self) -> None:
        if self.settings.keep is None:
            raise ValueError(f"task {self.name} keeps no results: give it a time, as in @t.task(keep=3600)")


def _is_job(function: Callable[..., object], parameter: inspect.Parameter) -> bool:
    """Whether the parameter is annotated as a `Job`."""
    # Compares names, because `trine.sync.Job` counts too, and either class may be imported only under `TYPE_CHECKING`.
    hint = parameter.annotation
    names = [option.cls.__name__ for option in Calls(function).kinds[parameter.name].options]
    if names == ["object"]:
        names = [getattr(hint, "__forward_arg__", str(hint)).strip("'\"").rpartition(".")[2]]
    return names == [Job.__name__]


class Sender(Generic[P]):
    """Sends a task with options."""

    def __init__(
        self,
        task: Definition,
        options: JobOptions | None = None,
        if_token: Held | None = None,
        if_delivery: Job | None = None,
        join: Join | None = None,
    ) -> None:
        self._task, self._own, self._if_token, self._if_delivery, self._join = task, options or {}, if_token, if_delivery, join
        self._options, self._ending = task.usual_options, task.usual_ending
        if options:
            if task.unique is None:
                check_unique_key(options)
            chosen: JobOptions = {**task.settings.options, **checked(options, JobOptions)}
            self._options = {**DEFAULTS, **chosen}
            self._ending = _ending_of(chosen)
        # The members of a join are sent side by side, which needs an event loop.
        self._can_block = task.partitions.caller.can_block and join is None

    @must_be_awaited
    async def send(self, *args: P.args, **kwargs: P.kwargs) -> Sent:
        """Sends the task to its queue. When this returns, a majority has it on disk."""
        return await self._sending(args, kwargs)

    def _sending(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Awaitable[Sent]:
        """Converts the arguments at once, because their properties and serializers belong in the caller's thread."""
        body, options = self._message(args, kwargs)
        job, partitions = self._submission(body, options), self._task.partitions
        return send_join(partitions, job, options, self._join) if self._join else send(partitions, job, options)

    @must_be_awaited
    async def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Sent]:
        """Sends the task once for each call, like `Task.send_many`."""
        return await self._sending_many(calls)

    def _sending_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> Awaitable[list[Sent]]:
        self._check_no_join()
        return send_many(self._task.partitions, [self._outgoing(*arguments_of(call)) for call in calls])

    def prepare(self, *args: P.args, **kwargs: P.kwargs) -> Prepared:
        """A call with these options that is not sent yet, like `Task.prepare`."""
        self._check_no_join()
        if self._if_token or self._if_delivery:
            raise ValueError("a prepared call has no `if_token` and no `if_delivery`: give them to the follow-up")
        body, options = self._message(args, kwargs)
        return Prepared(self._task.settings.queue, body, self._task.settings.keep, options, self._task.calls.result)

    def after(self, members: Iterable[Prepared], *, on_dead: OnDead = "fail", on_cancelled: OnCancelled = "fail", detached: bool = False) -> Sender[P]:
        """A follow-up with these options, like `Task.after`."""
        join = Join.of(self._task.settings.queue, members, on_dead, on_cancelled, detached)
        return Sender(self._task, self._own, self._if_token, self._if_delivery, join)

    def _as_target(self) -> Target:
        """What `Job.map` needs of this task. The step sends each item once, so the task's unique key does not apply."""
        self._check_no_join()
        if self._if_token or self._if_delivery or self._own.get("unique") or "dedup_id" in self._options:
            raise ValueError("a job of a map has no unique key, no dedup_id and no condition, because the step sends it once")
        task = self._task
        options = cast("JobOptions", {name: value for name, value in self._options.items() if name not in UNIQUE})
        job = submission(task.settings.queue, b"", task.settings.keep, options)
        return Target(job, options, lambda item: task.pack((item,), {}, self._ending), task.calls.result)

    def _message(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[bytes, JobOptions]:
        body = self._task.pack(args, kwargs, self._ending)
        if self._task.unique is None or "unique" in self._own:
            return body, self._options
        return body, {**self._options, "unique": self._task.unique_key(args, kwargs)}

    def _outgoing(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Outgoing:
        body, options = self._message(args, kwargs)
        return Outgoing(self._submission(body, options), options)

    def _submission(self, body: bytes, options: JobOptions) -> wire.Submit:
        if options is self._task.usual_options and not self._if_token and not self._if_delivery:
            job = self._task.usual_job
            return wire.Submit(wire.Enqueue(job.enqueue.queue, body, None, job.enqueue.options), *job[1:])
        return submission(self._task.settings.queue, body, self._task.settings.keep, options, self._if_token, self._if_delivery)

    def _check_no_join(self) -> None:
        if self._join:
            raise ValueError("a follow-up is sent once, with `send`")
