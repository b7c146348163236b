"""Sends a task with a transaction of the caller's database.

    await receipt.options(via=connection).send(7)         # a row of the outbox: the job exists if and only if the transaction commits
    await receipt.options(on_commit=session).send(7)      # a send after the commit, which a crash in between loses

Either way the message is complete at the call, with its arguments and its trace.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Generic, NamedTuple, ParamSpec

from . import wire
from ._leases.guards import before_write
from ._reporting import tracing
from ._runtime.unawaited import must_be_awaited
from .errors import TooLarge
from .jobs.batches import Outgoing, send_many
from .jobs.options import headers_to_wire, own_headers
from .jobs.partitions import Partitions
from .jobs.sending import send
from .outbox import TABLE
from .outbox.drivers import driver_of
from .outbox.rows import Signal, values_of, values_of_signal
from .transactions import Work, hook_of
from .values import write
from .values.hints import ANY

P = ParamSpec("P")
Call = tuple[tuple[Any, ...], Mapping[str, Any]]

# Without the first cast, a driver that has a codec for JSON would encode the text once more.
INSERT = f"INSERT INTO {TABLE} (queue, body, options) VALUES ($1, $2, CAST(CAST($3 AS text) AS jsonb))"
INSERT_MANY = f"""INSERT INTO {TABLE} (queue, body, options)
    SELECT queue, body, CAST(options AS jsonb)
    FROM unnest(CAST($1 AS text[]), CAST($2 AS text[]), CAST($3 AS text[])) AS given (queue, body, options)"""


class Pending(NamedTuple):
    """A job that waits for a commit, and so has no id yet.

    queue: The queue.
    unique: Its unique key, by which `state` and `cancel` find the job once it is sent; empty for none.
    """

    queue: str
    unique: str


def arguments_of(call: object) -> Call:
    """The positional and the keyword arguments of one element of `send_many`."""
    if not isinstance(call, (tuple, Mapping)):
        raise TypeError(f"a call is a tuple of arguments or a dictionary of them, such as (7,) or {{'user': 7}}, not {call!r:.100}")
    return (call, {}) if isinstance(call, tuple) else ((), call)


class Binding:
    """The transaction that a task is sent with. `trine.sync` calls `put`, because a connection belongs to its thread.

    An absent argument is `...`: a connection that is None by mistake must not send at once.
    """

    def __init__(self, task: str, partitions: Partitions, message: Callable[..., Outgoing], via: object, on_commit: object) -> None:
        if via is not ... and on_commit is not ...:
            raise ValueError("a task is sent either `via` the outbox or `on_commit`, not both")
        self._task = task
        self._partitions = partitions
        self._message = message
        self._driver = None if via is ... else driver_of(via)
        self._hook = hook_of(on_commit) if via is ... else None

    def put_many(self, calls: Iterable[object]) -> list[Pending]:
        return self.put(map(arguments_of, calls))

    def put(self, calls: Iterable[Call]) -> list[Pending]:
        messages = self._messages(calls)
        if messages and self._driver:
            self._driver.blocking(*_insert(messages))
        elif messages and self._hook:
            self._hook.add(self._sending(messages))
        return list(map(_pending, messages))

    async def aput(self, calls: Iterable[Call]) -> list[Pending]:
        messages = self._messages(calls)
        if messages and self._driver:
            await self._driver.arun(*_insert(messages))
        elif messages and self._hook:
            await self._hook.aadd(self._sending(messages))
        return list(map(_pending, messages))

    def signal(self, job: Pending | str, name: str, value: object) -> None:
        queue, signal = self._signal(job, name, value)
        if self._driver:
            self._driver.blocking(INSERT, values_of_signal(queue, signal))
        elif self._hook:
            self._hook.add(self._signalling(queue, signal))

    async def asignal(self, job: Pending | str, name: str, value: object) -> None:
        queue, signal = self._signal(job, name, value)
        if self._driver:
            await self._driver.arun(INSERT, values_of_signal(queue, signal))
        elif self._hook:
            await self._hook.aadd(self._signalling(queue, signal))

    def _signal(self, job: Pending | str, name: str, value: object) -> tuple[str, Signal]:
        before_write()
        queue, unique = job if isinstance(job, Pending) else (self._partitions.queue, job)
        signal = Signal(unique, name, write(value, ANY, "the value of a signal").decode())
        signal.check()
        return queue, signal

    def _messages(self, calls: Iterable[Call]) -> list[Outgoing]:
        before_write()
        # The insert into the outbox is the span of the send. A send after the commit gets its span then.
        trace = tracing.sending(self._partitions.queue, self._task) if self._driver else nullcontext(tracing.headers())
        with trace as of_trace:
            return [_complete(self._message(*call), of_trace) for call in calls]

    def _sending(self, messages: Sequence[Outgoing]) -> Work:
        partitions = self._partitions

        def run() -> Awaitable[object]:
            return send(partitions, *messages[0]) if len(messages) == 1 else send_many(partitions, messages)

        return Work(self._task, [message.job for message in messages], partitions.caller, partitions.queue, run)

    def _signalling(self, queue: str, signal: Signal) -> Work:
        caller = self._partitions.caller
        deliver = partial(signal.send_directly, caller, queue)
        return Work(self._task, [], caller, queue, deliver, signalled_key=signal.unique)


def _complete(message: Outgoing, of_trace: Mapping[str, str]) -> Outgoing:
    """Adds as much of the trace as fits, and refuses now what would be too large after the commit."""
    job, options = message
    if len(job.enqueue.body) > wire.VALUE_BYTES_MAX:
        raise TooLarge(f"body has {len(job.enqueue.body)} bytes, {wire.VALUE_BYTES_MAX} are allowed")
    own = own_headers(options)
    if not own and not of_trace:
        return message
    for added in (*tracing.choices(of_trace, own), {}):
        headers = headers_to_wire({**added, **own})
        header_bytes = sum(len(text.encode()) for header in headers for text in header)
        if len(headers) <= wire.HEADERS_MAX and header_bytes <= wire.HEADERS_BYTES_MAX:
            return Outgoing(job._replace(headers=headers), {**options, "headers": dict(headers)})
    raise TooLarge(f"a message has up to {wire.HEADERS_MAX} headers, with {wire.HEADERS_BYTES_MAX} bytes in all")


def _insert(messages: Sequence[Outgoing]) -> tuple[str, Sequence[object]]:
    """The statement and its parameters. Several rows are passed as one array for each column."""
    rows = [values_of(message.job) for message in messages]
    return (INSERT, rows[0]) if len(rows) == 1 else (INSERT_MANY, [list(column) for column in zip(*rows)])


def _pending(message: Outgoing) -> Pending:
    return Pending(message.job.enqueue.queue, message.job.unique.key if message.job.unique else "")


class CommitSender(Generic[P]):
    """Sends a task with a transaction of your database. Made by `Task.options` with `via` or `on_commit`."""

    def __init__(self, binding: Binding) -> None:
        self.binding = binding

    @must_be_awaited
    async def send(self, *args: P.args, **kwargs: P.kwargs) -> Pending:
        """Makes the job depend on the current transaction. Trine is not asked, so this works while the cluster is down."""
        return (await self.binding.aput([(args, kwargs)]))[0]

    @must_be_awaited
    async def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Pending]:
        """The same for several calls, as in `Task.send_many`. With `via`, that is one statement."""
        return await self.binding.aput(map(arguments_of, calls))

    async def signal(self, job: Pending | str, name: str, value: object = None) -> None:
        """Like `Task.signal`, but with the transaction, and behind a job that was sent in the same way. `job` is or has a unique key."""
        await self.binding.asignal(job, name, value)
