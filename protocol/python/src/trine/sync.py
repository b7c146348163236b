"""The names of `trine` without `await`. Written by generate.py from the classes of `trine`: do not edit.

    t = trine.sync.connect("node1,node2,node3")
    with t.lock("invoice/7", wait=5) as lock:
        ...

Nobody can cancel the body of a `with`, so a long one asks `lock.check()` before it writes to another system. If a lock or job was lost,
the next write to Trine and the end of its `with` raise `Lost`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Generic, Literal, ParamSpec, Protocol, TypeVar, overload

from . import app, cache, cached, commit, jobs, listener, locks, near, schedules, tasks, topics, wire
from ._client.connection import Request
from ._leases.conditions import LEFT_OUT
from ._leases.hold import Duration
from ._leases.scope import scope_of
from ._runtime.portal import bare
from ._runtime.twin import TWINS, ScopedTwin, Twin, encoded, listed
from .cache import Change, Fill
from .commit import Pending
from .jobs import JobEvent, JobOptions, JobStatus, Member, Message, OnCancelled, OnDead, Options, Outcome, Prepared, Sent, Settings, Which
from .jobs.steps import Map, Parallel, Step
from .listener import Gap, TopicMessage
from .locks import Leader
from .near import NearStats
from .topics import TopicStatus
from .writes import Write

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

A = TypeVar("A")
C = ParamSpec("C")
P = ParamSpec("P")
R = TypeVar("R")

# Each class is the twin of an async one, whose object it keeps in `_it`. Its methods use these helpers of twin.py and portal.py:
# - `_wait` runs a coroutine on a background event loop, the portal, and blocks. `_send` stays in the caller's thread if it can.
# - `_portal.finish` waits too, but its work runs to the end even if the caller is interrupted.
# - `_wrap` turns an async object into its twin, and `bare` turns it back.
# - `encoded`, `listed` and the methods named `*_here` run the user's serializers, generators and functions in the caller's thread.


class Cache(Twin):
    """Bytes and texts are stored as they are, everything else as JSON. What is read are bytes. A value may have 64 MiB."""

    def get(self, key: str) -> bytes | None:
        """The value, or None. As new as the last write that was answered, on any node."""
        answer: bytes | None = self._wait(self._it.get(key))
        return answer

    def read(self, key: str) -> wire.Got:
        """The value with its version and content type."""
        answer: wire.Got = self._wait(self._it.read(key))
        return answer

    def get_many(self, keys: Iterable[str]) -> dict[str, bytes]:
        """The values of the keys that exist."""
        answer: dict[str, bytes] = self._wait(self._it.get_many(listed(keys)))
        return answer

    def set(
        self, key: str, value: object, *, ttl: Duration=0, only_if: wire.Version | wire.OnlyIf='Anything', through: bool=False, content_type: str='', if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, evictable: bool=False, ends_with: Held=LEFT_OUT, keep_ttl: bool=False, write_back: bool=False
    ) -> wire.Version:
        """Writes a key. When this returns, nobody reads the old value any more.

        ttl: Time to live; 0 for no expiry. Without one, a key that this client holds with `ephemeral` stays ephemeral.
        only_if: "Absent", "Present", or the version that the key has to have. Otherwise the error is `ConditionFailed`.
        through: Demands that a majority has the value. That is the default, except for the nodes' write-back prefixes.
        if_token: A lock that has to be held when the value is written.
        if_delivery: A job that has to be this worker's then. Otherwise the error is `StaleReceipt`. The key needs the job's `{tag}`.
        evictable: Lets a full cache evict the value. Implies `through`. Not with `if_delivery`.
        ends_with: A lock with the key's `{tag}`. The cluster deletes the value when that lock is released or lost.
        keep_ttl: The value ends when the old one would have, and is evictable if that was.
        write_back: Waits only for the disk of one node, which is faster for a key that keeps changing. The latest writes are lost with
            that disk, and the key is unavailable while that node is down. No effect on a value that expires, is evictable or is fenced.
        """
        answer: wire.Version = self._wait(self._it.set(key, encoded(value), ttl=ttl, only_if=only_if, through=through, content_type=content_type, if_token=bare(if_token), if_delivery=bare(if_delivery), evictable=evictable, ends_with=bare(ends_with), keep_ttl=keep_ttl, write_back=write_back))
        return answer

    def update(
        self, key: str, function: Change, *, default: object=None, ttl: Duration | None=None, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT
    ) -> bytes:
        """Replaces the value by what `function` makes of it, and returns the new one. If somebody writes the key meanwhile, it begins again,
        so no update is lost. After an `Unknown` error, the update may have happened; it is not repeated.

        function: Gets the bytes of the value, and returns a value as for `set`. It may run several times. If it raises, nothing is written.
        default: What `function` gets if the key does not exist.
        ttl: A new time to live; 0 for no expiry. None keeps the one that the key has.

        The function may be async. Conflicts never end in an error: each is followed by a short random wait. For a counter, `add` is faster.
        """
        answer: bytes = self._it._update_here(self._portal.wait, key, function, default=default, ttl=ttl, if_token=bare(if_token), if_delivery=bare(if_delivery))  # noqa: SLF001
        return answer

    def ephemeral(self, key: str, value: object, *, lease: Duration=10.0, wait: Duration | None=None) -> Lock:
        """A key that exists while the body of `async with` runs, and a moment longer. The body holds the lock `{key}`, or `key` if that has a tag.

        This client's writes of the key keep it ephemeral, until one gives it a `ttl` or persists it. If somebody else deletes or overwrites
        it, the body goes on: the logger `trine.cache` warns, and `held.is_key_lost` and `held.wait_key_lost` report it.

        lease: The key ends this long after its process has died.
        wait: Time to wait while another process has the key; None for no limit, 0 to raise `LockHeld` at once.

        Once the lock is released, the client's writes are ordinary ones again. If the lock is lost, they are refused until the block has
        ended. A `trine.Set` with another lock's `if_token` always detaches the key from its lock.

        The holder's own `delete`, `expire` or `persist` of the key is not reported, but a `delete_prefix` is. To notice a loss, the client
        watches the key from about a second after it wrote it, which needs the `cache:read` permission.
        """
        answer: Lock = self._wrap(self._it.ephemeral(key, value, lease=lease, wait=wait))
        return answer

    def ttl(self, key: str) -> float | None:
        """The seconds until a key expires: `math.inf` if it has no time to live, None if it does not exist."""
        answer: float | None = self._wait(self._it.ttl(key))
        return answer

    def expire(self, key: str, ttl: Duration, *, only_if: wire.Version=LEFT_OUT, if_token: Held=LEFT_OUT) -> bool:
        """Gives a key a new time to live and a new version, and keeps its value. False if the key does not exist.

        only_if: The version that the key has to have. Otherwise the error is `ConditionFailed`.
        """
        answer: bool = self._wait(self._it.expire(key, ttl, only_if=only_if, if_token=bare(if_token)))
        return answer

    def persist(self, key: str, *, only_if: wire.Version=LEFT_OUT, if_token: Held=LEFT_OUT) -> bool:
        """Like `expire`, but the key stays for ever."""
        answer: bool = self._wait(self._it.persist(key, only_if=only_if, if_token=bare(if_token)))
        return answer

    def changed(self, key: str, seen: wire.Got | wire.Version | None, *, wait: Duration | None=None) -> wire.Got | None:
        """The key as soon as it differs from `seen`. None if it does not in time. Any node may answer, and an outage does not end the wait.

        seen: What `read` or this method has returned, or the version of a write; None waits until the key exists.
        wait: The longest wait; None for no limit.
        """
        answer: wire.Got | None = self._wait(self._it.changed(key, seen, wait=wait))
        return answer

    def watch(self, key: str) -> Iterator[wire.Got]:
        """The key now, and after each change; `value` is None while it does not exist. Quick changes may be skipped, but never the latest."""
        answer: Iterator[wire.Got] = self._iterate(self._it.watch(key))
        return answer

    def watch_keys(self, prefix: str) -> Iterator[list[str]]:
        """The sorted keys that begin so, now and whenever one appears, goes, or is replaced or rewritten. So two lists in a row may be equal.
        The node checks twice a second, so it may miss a key that exists only briefly. An outage does not end the watch. With more than 1,000
        keys the error is `TooLarge`.
        """
        answer: Iterator[list[str]] = self._iterate(self._it.watch_keys(prefix))
        return answer

    def set_many(self, values: Mapping[str, object], *, ttl: Duration=0, atomic: bool=False, evictable: bool=False) -> None:
        """Writes several keys, each for itself. Raises the first error; the others may be written all the same.

        atomic: Writes all or none. The keys, at most 256, need a common `{tag}`.
        evictable: Lets a full cache evict the values.
        """
        self._wait(self._it.set_many({key: encoded(value) for key, value in values.items()}, ttl=ttl, atomic=atomic, evictable=evictable))

    def add(
        self, key: str, by: int=1, *, ttl: Duration=0, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, write_back: bool=False
    ) -> int:
        """Adds to the number in a key, which is 0 if the key does not exist. Returns the sum.

        ttl: A time to live that starts if the key is new or has none, so the counter counts one fixed window. Not with `if_delivery`.
        write_back: As for `set`.
        """
        answer: int = self._wait(self._it.add(key, by, ttl=ttl, if_token=bare(if_token), if_delivery=bare(if_delivery), write_back=write_back))
        return answer

    def delete(
        self, key: str, *, only_if: wire.Version | wire.OnlyIf='Anything', if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, write_back: bool=False
    ) -> None:
        """Deletes a key. When this returns, nobody reads the old value any more. The options are those of `set`."""
        self._wait(self._it.delete(key, only_if=only_if, if_token=bare(if_token), if_delivery=bare(if_delivery), write_back=write_back))

    def delete_many(self, keys: Iterable[str], *, atomic: bool=False) -> None:
        """Deletes several keys, each for itself. Raises the first error; the others may be deleted all the same.

        atomic: Deletes all or none. The keys, at most 256, need a common `{tag}`.
        """
        self._wait(self._it.delete_many(listed(keys), atomic=atomic))

    def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys that begin so, and ends their fills. Goes on while each request deletes some. Returns their number, in which
        each part of a value above 1 MiB counts too.

        prefix: Not a pattern: `*` stands for itself.

        If a prefix that ends in `*` matches no key, the `trine.cache` logger warns.
        """
        answer: int = self._wait(self._it.delete_prefix(prefix))
        return answer

    def keys(self, prefix: str='') -> Iterator[str]:
        """The keys that begin so, ordered within each group of the cluster."""
        answer: Iterator[str] = self._iterate(self._it.keys(prefix))
        return answer

    def get_or_fill(self, key: str, fill: Fill, *, ttl: Duration=0, lease: Duration=30.0, evictable: bool=False) -> bytes:
        """The value, or what `fill` returns, which is then stored. One caller in the cluster fills; the others wait for it.

        lease: Time for `fill`. After it, or if `fill` raises an exception, the next caller may fill.
        evictable: Lets a full cache evict the value.

        In an outage, each caller runs `fill` itself. Its value is then returned and not stored, as is one that is too large or finds no room.
        So is one that was computed in a transaction of Django that has written.
        """
        answer: bytes = self._it._get_or_fill_here(self._portal.wait, key, fill, ttl=ttl, lease=lease, evictable=evictable)  # noqa: SLF001
        return answer


class Near(Twin):
    """Reads the cache from copies in this process. A read sees every write that was answered before it began.

    `t.near` and `@t.cached` keep working when a node dies. Both need the `cache:copy` permission to keep values in the process; without it,
    every read goes to a node.
    """

    def get(self, key: str) -> bytes | None:
        """The value, or None. The absence of a key is kept like a value."""
        answer: bytes | None = (self._it.reader.hit(key) or self._wait(self._it.reader.fetch(key))).value
        return answer

    def read(self, key: str) -> wire.Got:
        """The value with its version and content type."""
        answer: wire.Got = self._it.reader.hit(key) or self._wait(self._it.reader.fetch(key))
        return answer

    @property
    def stats(self) -> NearStats:
        """Hits, misses, and the number and size of the copies."""
        answer: NearStats = self._wrap(self._it.stats)
        return answer


class Cached(Twin, Generic[P, R]):
    """A function whose results are in the cache. Made by `t.cached`."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """The stored result, or a new one. Each caller gets an object of its own."""
        answer: R = self._it(*args, **kwargs)
        return answer

    def key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The cache key for these arguments. Raises `TypeError` for one that cannot be converted to the class of its annotation."""
        answer: str = self._wrap(self._it.key(*args, **kwargs))
        return answer

    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Deletes the result for these arguments. No call that begins afterwards gets the old one, in any process.

        In a transaction of Django, that of `trine.sync` deletes it again after the commit, which raises `NotSent` if that fails.
        """
        self._it._invalidate_here(self._wait, self._it.key(*args, **kwargs))  # noqa: SLF001


class Held(Twin):
    """A lock that this program holds."""

    @property
    def name(self) -> str:
        """The name of the lock."""
        answer: str = self._wrap(self._it.name)
        return answer

    @property
    def holder(self) -> str:
        """The name that the cluster knows this holder by."""
        answer: str = self._wrap(self._it.holder)
        return answer

    @property
    def token(self) -> int:
        """The fencing token. Pass it on with every write, so that a late one is rejected."""
        answer: int = self._wrap(self._it.token)
        return answer

    @property
    def previous(self) -> Sequence[wire.Previous]:
        """How the previous grant ended, unless it was a plain release: a holder that expired may have stopped half-way."""
        answer: Sequence[wire.Previous] = self._wrap(self._it.previous)
        return answer

    @property
    def is_lost(self) -> bool:
        """Whether it is no longer certain that this program holds the lock."""
        answer: bool = self._wrap(self._it.is_lost)
        return answer

    def check(self) -> None:
        """Raises `Lost` if it is no longer certain that this program holds the lock."""
        self._wrap(self._it.check())

    @property
    def is_key_lost(self) -> bool:
        """For `cache.ephemeral`: whether the lock is lost, or somebody has deleted the key or detached it from the lock."""
        answer: bool = self._wrap(self._it.is_key_lost)
        return answer

    def wait_key_lost(self, wait: Duration | None=None) -> bool:
        """For `cache.ephemeral`: waits until somebody has deleted the key or detached it from the lock. `cache.set` puts it back.
        False if that does not happen in time. Raises `Lost` if the lock itself is lost or released.

        wait: The longest wait; None for no limit.
        """
        answer: bool = self._wait(self._it.wait_key_lost(wait))
        return answer

    def release(self, left: bytes | str=b'') -> bool:
        """Releases the lock, and leaves data for the next holder. Returns whether it was held until now. After an error or a cancellation, it
        may be called again.
        """
        answer: bool = self._portal.finish(lambda: self._it.release(left))
        return answer


class Lock(ScopedTwin):
    """A lock to acquire, and how. Several tasks may use one object."""

    def acquire(self) -> Held:
        """Acquires the lock, and renews it until it is released or lost. Nothing is cancelled when it is lost: ask `is_lost` or `check`."""
        answer: Held = self._acquire()
        return answer

    def __enter__(self) -> Held:
        """Holds the lock while the body runs. If it is lost, the body's next write and its end raise `Lost`."""
        answer: Held = self._enter(scope_of(self))
        return answer


class TryLock(ScopedTwin):
    """A lock that is taken only if it is free. Several tasks may use one object."""

    def acquire(self) -> Held | None:
        """As `Lock.acquire`, but None if the lock is not free."""
        answer: Held | None = self._acquire()
        return answer

    def __enter__(self) -> Held | None:
        """Holds the lock while the body runs. If the lock is not free, the body gets None, and has to skip its work."""
        answer: Held | None = self._enter(scope_of(self))
        return answer


class Election(Twin):
    """An election, for candidates and observers. It is a lock whose holder publishes a note."""

    def lead(self, note: bytes | str=b'', *, lease: Duration=10.0, name: str='') -> Lock:
        """Stands for election: the body of `async with` runs while this program leads, and is cancelled when it does not any more."""
        answer: Lock = self._wrap(self._it.lead(note, lease=lease, name=name))
        return answer

    def leader(self) -> Leader | None:
        """The current leader."""
        answer: Leader | None = self._wait(self._it.leader())
        return answer

    def follow(self) -> Iterator[Leader | None]:
        """The current leader, and then each new one; None while there is none. Changes in quick succession may be skipped, but never the latest."""
        answer: Iterator[Leader | None] = self._iterate(self._it.follow())
        return answer


class Job(ScopedTwin):
    """A message that was delivered to this program, and is hidden from others for a while."""

    @property
    def queue(self) -> str:
        """The queue, or the partition of it."""
        answer: str = self._wrap(self._it.queue)
        return answer

    @property
    def id(self) -> int:
        """The number of the message, the same in each delivery."""
        answer: int = self._wrap(self._it.id)
        return answer

    @property
    def token(self) -> int:
        """The fencing token of this delivery, above that of every earlier one of this message."""
        answer: int = self._wrap(self._it.token)
        return answer

    @property
    def attempt(self) -> int:
        """Number of deliveries of the message, including this one."""
        answer: int = self._wrap(self._it.attempt)
        return answer

    @property
    def is_last_attempt(self) -> bool:
        """Whether the job is dead if this attempt fails. Inside a step: whether this is the last attempt of that step."""
        answer: bool = self._wrap(self._it.is_last_attempt)
        return answer

    @property
    def body(self) -> bytes:
        """The message."""
        answer: bytes = self._wrap(self._it.body)
        return answer

    @property
    def text(self) -> str:
        """The message, read as UTF-8."""
        answer: str = self._wrap(self._it.text)
        return answer

    def json(self) -> Any:
        """The message, read as JSON."""
        answer: Any = self._wrap(self._it.json())
        return answer

    @property
    def headers(self) -> dict[str, str]:
        """The headers, as they were sent."""
        answer: dict[str, str] = self._wrap(self._it.headers)
        return answer

    @property
    def attributes(self) -> wire.Attributes:
        """Its priority, key and tenant."""
        answer: wire.Attributes = self._wrap(self._it.attributes)
        return answer

    @property
    def is_lost(self) -> bool:
        """Whether the job may be another's by now."""
        answer: bool = self._wrap(self._it.is_lost)
        return answer

    @property
    def is_cancelled(self) -> bool:
        """Whether this worker has learned that somebody has cancelled the job. It is lost then."""
        answer: bool = self._wrap(self._it.is_cancelled)
        return answer

    @property
    def scheduled_for(self) -> datetime | None:
        """The fire time that a schedule has sent the job for, in UTC; None for any other job, also for one that was sent by hand."""
        answer: datetime | None = self._wrap(self._it.scheduled_for)
        return answer

    def check(self) -> None:
        """Raises `Lost` if the job may be another's by now, or was cancelled."""
        self._wrap(self._it.check())

    def tag(self) -> str:
        """A `{tag}` that puts a key, a queue or a lock into the group of this job, also if its queue is a partition."""
        answer: str = self._wait(self._it.tag())
        return answer

    def bookmark(self, default: Any=None) -> Any:
        """The bookmark that this or an earlier worker of the message saved last, as the type of `default`; `default` if nobody has saved anything."""
        answer: Any = self._wait(self._it.bookmark(default))
        return answer

    def save(self, bookmark: object, *, keep: Duration=0) -> None:
        """Stores how far the work has come, on a majority of the nodes. Raises `Lost` if the job is another's by now.
        Nothing is stored after another worker has got the job.

        If this attempt has read `bookmark`, the next one will go on from here too. So the events that were emitted so far are stored first, and
        no `restart` voids them.

        keep: The bookmark is deleted with the job, or after this time; 0 for no limit.
        """
        self._wait(self._it.save(bookmark, keep=keep))

    def emit(self, value: object) -> None:
        """Appends a value to the job's stream, which `Task.events` follows. It is written as JSON, like the result of a step, and may have
        1 MiB. Raises `Lost` if the job is another's by now.

        The call returns before the event is stored, unless 4,096 events or 4 MiB are waiting. The events are stored before the next step,
        and before the job ends. If the cluster refuses them, the attempt fails.

        A replay does not repeat the events of earlier runs. If a step's function runs again, readers get a `restart` for its events.
        """
        self._it._steps.emit_here(self._portal.wait, value)  # noqa: SLF001

    def patched(self, name: str) -> bool:
        """Whether this job takes the new way at a change of its task. It is False for a job that had gone beyond this point before the
        change was deployed, and otherwise True. The answer is stored as a step, so it is the same in every run and in each round of a loop.

        Ask before the branches of `gather` or `first` begin. A branch may only ask again.

        Keep the old way in the task until the jobs that need it have ended.
        """
        answer: bool = self._it._steps.patched_here(self._portal.wait, name)  # noqa: SLF001
        return answer

    @overload
    def step(self, name: str | Step, function: Callable[..., Coroutine[Any, Any, A]], /, *args: Any, **kwargs: Any) -> A:
        ...

    @overload
    def step(self, name: str | Step, function: Callable[..., A], /, *args: Any, **kwargs: Any) -> A:
        ...

    def step(self, name: str | Step, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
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
        answer: Any = self._it._steps.run_here(self, self._portal.wait, name, function, args, kwargs)  # noqa: SLF001
        return answer

    def sleep(self, name: str, time: Duration) -> None:
        """A step that waits for this time, and holds no worker. The task then runs again from its start, and skips its stored steps."""
        self._it._steps.wait_here(self._portal.wait, 'Sleep', name, lambda: self._it.sleep(name, time))  # noqa: SLF001

    def wait(self, name: str, timeout: Duration | None=None) -> Any:
        """A step that waits like `sleep`, for the signal with this name. Returns the signal's value, or raises `TimeoutError`."""
        answer: Any = self._it._steps.wait_here(self._portal.wait, 'Wait', name, lambda: self._it.wait(name, timeout))  # noqa: SLF001
        return answer

    def call(self, name: str, called: Prepared, *, detached: bool=False) -> Any:
        """A step that sends a job once, waits like `sleep`, and returns that job's result. Raises `Dead` or a `NoResult` if it has none.

        A worker waits up to a second for the result before it suspends the job. The task's timeout starts again in either case.

        The called job gets this job's tenant and priority, unless it has its own.

        detached: The called job goes on if this one is cancelled or purged. Otherwise that cancels it too.
        """
        answer: Any = self._it._steps.call_here(self._portal.wait, name, called, detached)  # noqa: SLF001
        return answer

    @overload
    def map(
        self, name: str, task: Task[Any, Any, Coroutine[Any, Any, A]], items: Iterable[Any], *, at_once: int | None=None, detached: bool=False
    ) -> list[Outcome[A]]:
        ...

    @overload
    def map(
        self, name: str, task: Task[Any, Any, A], items: Iterable[Any], *, at_once: int | None=None, detached: bool=False
    ) -> list[Outcome[A]]:
        ...

    @overload
    def map(
        self, name: str, task: Sender[Any], items: Iterable[Any], *, at_once: int | None=None, detached: bool=False
    ) -> list[Outcome[Any]]:
        ...

    def map(
        self, name: str, task: Task[Any, Any, Any] | Sender[Any], items: Iterable[Any], *, at_once: int | None=None, detached: bool=False
    ) -> list[Outcome[Any]]:
        """A step that runs a task once for each item, waits like `sleep`, and returns the outcomes in the order of the items. A job that is
        dead or cancelled has an `Outcome` with its error.

        The jobs get this job's tenant and priority, unless they have their own. The task's unique key does not apply.

        task: A task of any queue, or `task.options(...)`.
        items: Up to 100,000. Each is the task's one argument. They have to be the same in every run, so compute them in a step if they may change.
        at_once: At most so many of the jobs run at a time.
        detached: The jobs go on if this one is cancelled or purged. Otherwise that cancels them too.
        """
        answer: list[Outcome[Any]] = Map(self._it._steps, name, task, items, at_once, detached).take_here(self._portal.wait)  # noqa: SLF001
        return answer

    def gather(self, *branches: Awaitable[Any] | Callable[[], Any], return_exceptions: bool=False) -> list[Any]:
        """`asyncio.gather` for branches that may wait: the job is suspended once each has ended or waits. A synchronous task gives functions
        without parameters, which run one after the other, each until it waits.
        """
        answer: list[Any] = Parallel(self._it._steps).gather_here(self._portal.wait, branches, return_exceptions)  # noqa: SLF001
        return answer

    def first(self, name: str, branches: Mapping[str, Awaitable[Any] | Callable[[], Any]]) -> tuple[str, Any]:
        """A step that runs branches like `gather`, until one has ended. Returns its label and its value, or raises its exception.
        A replay runs only that branch. The steps of the others may be taken again, and the jobs that they have called keep running.
        """
        answer: tuple[str, Any] = Parallel(self._it._steps, name).first_here(self._portal.wait, branches)  # noqa: SLF001
        return answer

    def members(self) -> list[Member]:
        """The members that this follow-up has waited for, in their order, each with its state."""
        answer: list[Member] = self._wait(self._it.members())
        return answer

    @overload
    def results(self, *, keep_places: Literal[False]=False) -> list[Any]:
        ...

    @overload
    def results(self, *, keep_places: Literal[True]) -> list[Outcome[Any]]:
        ...

    def results(self, *, keep_places: bool=False) -> list[Any]:
        """The results of the members that are done, in their order. They are deleted once this job is done. `NoResult` if one has stored none.

        keep_places: Returns an `Outcome` for each member, in which one that is not done has its error.
        """
        answer: list[Any] = self._wait(self._it.results(keep_places=keep_places))
        return answer

    def ack(
        self, *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, release: Held=LEFT_OUT, write: Write | None=None, result: object=..., keep: Duration=3600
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
        self._wait(self._it.ack(if_token=bare(if_token), if_delivery=bare(if_delivery), release=bare(release), write=write, result=result, keep=keep))

    def nack(self, reason: str='', *, delay: Duration | None=None) -> None:
        """Returns the message to the queue, for another attempt after `delay`, or after the back-off of the message or the queue."""
        self._wait(self._it.nack(reason, delay=delay))

    def reject(self, reason: str='') -> None:
        """Marks the message dead, because nobody can process it."""
        self._wait(self._it.reject(reason))

    def snooze(self, delay: Duration, *, hold: bool=False) -> None:
        """Puts the job off: it comes again after `delay`, and this delivery does not count as an attempt.

        hold: Also holds the jobs that share its limit for that time, as after a 429. Without a limit these are the jobs of its key, else those
            of its tenant in a fair queue, else all.
        """
        self._wait(self._it.snooze(delay, hold=hold))

    def extend(self) -> None:
        """Hides the message for another visibility timeout. `async with job` does so by itself."""
        self._wait(self._it.extend())

    def hand_off(
        self, queue: str, body: object, *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, release: Held=LEFT_OUT, write: Write | None=None, **options: Unpack[Options]
    ) -> wire.Enqueued:
        """Acknowledges this job, sends the one that follows from it, releases a lock and writes a key, in one step: all of it or nothing.

        All names need a common `{tag}`, such as `{order}paid` and `{order}ship`. The arguments are those of `ack` and `Queue.send`.
        """
        answer: wire.Enqueued = self._wait(self._it.hand_off(queue, encoded(body), if_token=bare(if_token), if_delivery=bare(if_delivery), release=bare(release), write=write, **options))
        return answer

    def __enter__(self) -> Self:
        """Hides the message while the body runs, and acknowledges it at the end. An exception returns it to the queue, with the reason.
        A `Snooze` puts it off, and goes no further.
        """
        self._enter(scope_of(self))
        return self


class Queue(Twin):
    """A queue, or one in partitions."""

    @property
    def name(self) -> str:
        """The name of the queue."""
        answer: str = self._wrap(self._it.name)
        return answer

    def send(
        self, body: object, *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, keep: Duration | None=None, **options: Unpack[JobOptions]
    ) -> Sent:
        """Sends a message: bytes and texts as they are, everything else as JSON. When this returns, a majority has it on disk.

        if_token: A lock that has to be held at that time. Otherwise nothing is sent.
        if_delivery: A job that has to be this worker's at that time. Otherwise the error is `StaleReceipt`.
        keep: `state` tells for this time how the job has ended; 0 for as long as the cluster allows.
        """
        answer: Sent = self._send(self._it.send(encoded(body), if_token=bare(if_token), if_delivery=bare(if_delivery), keep=keep, **options))
        return answer

    def send_many(
        self, bodies: Iterable[object], *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, keep: Duration | None=None, atomic: bool=False, **options: Unpack[JobOptions]
    ) -> list[Sent]:
        """Sends several messages together, which is faster. The arguments are those of `send`, and apply to each message.

        Nothing is sent if a body cannot be converted or is too large. After an error of the cluster, some of the messages may be stored.

        atomic: Stores all messages or none: 256 at most, with 1 MiB in all, and without `unique`.
        """
        answer: list[Sent] = self._wait(self._it.send_many(listed(bodies, encoded), if_token=bare(if_token), if_delivery=bare(if_delivery), keep=keep, atomic=atomic, **options))
        return answer

    def prepare(self, body: object, *, keep: Duration | None=None, **options: Unpack[JobOptions]) -> Prepared:
        """A message for `join` or for a schedule. The arguments are those of `send`."""
        answer: Prepared = self._wrap(self._it.prepare(body, keep=keep, **options))
        return answer

    def join(
        self, body: object, members: Iterable[Prepared], *, on_dead: OnDead='fail', on_cancelled: OnCancelled='fail', detached: bool=False, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, keep: Duration | None=None, **options: Unpack[JobOptions]
    ) -> Sent:
        """Sends the members, and a follow-up that is delivered once they have finished. With `unique`, a sender that died can call this again.
        Raises `NoSuchJob` if the follow-up leaves its queue before all members are stored.

        members: What `prepare` returned, of this queue or of one with its `{tag}`.
        on_dead: A dead member makes the follow-up dead (`"fail"`), counts as finished (`"count"`), or is waited for until a redrive (`"wait"`).
        on_cancelled: The same for a member that is cancelled, purged or dropped, without `"wait"`.
        detached: The members go on if the follow-up is cancelled or purged. Otherwise that cancels them.

        A member gets the follow-up's tenant and priority, unless it has its own.
        """
        answer: Sent = self._wait(self._it.join(encoded(body), listed(members), on_dead=on_dead, on_cancelled=on_cancelled, detached=detached, if_token=bare(if_token), if_delivery=bare(if_delivery), keep=keep, **options))
        return answer

    def result(self, sent: Which, *, timeout: Duration | None=30.0) -> Any:
        """Waits for what a worker gives to `ack(result=...)`. Raises `TimeoutError` if the job is unfinished by then, and `Dead` if it is dead.
        For a job that has left without a result, the error is `Cancelled`, `Replaced`, `UnknownJob`, or else their base `NoResult`.

        sent: What `send` returned, its `id`, or a unique key. A key names its unfinished holder, or else the newest job with it that is dead
            or has moved. An id counts within one partition: ask `t.queue(sent.queue)` for it.
        timeout: The longest wait; 0 to poll once, None for no limit.
        """
        answer: Any = self._wait(self._it.result(sent, timeout=timeout))
        return answer

    def progress(self, sent: Which) -> Any:
        """The bookmark of a message; None before the first `save`, and when the job is done."""
        answer: Any = self._wait(self._it.progress(sent))
        return answer

    def events(self, sent: Which, after: int=0) -> Iterator[JobEvent]:
        """Follows what a job emits, until an event of the kind `"end"` tells how it has ended. It waits for a job that has not begun, and
        goes on through failovers and outages. The stream stays for the job's `keep`, and for at least ten minutes after its end.

        sent: As for `result`.
        after: The offset of the last event that you have; 0 to read from the start.
        """
        answer: Iterator[JobEvent] = self._iterate(self._it.events(sent, after))
        return answer

    def state(self, sent: Which) -> JobStatus:
        """Where a job is and why, with its progress. `sent` is as for `result`."""
        answer: JobStatus = self._wait(self._it.state(sent))
        return answer

    def cancel(self, sent: Which) -> bool:
        """Removes a job, also one that has moved to another queue. Its worker is told, and its late writes are refused. Returns False if the
        job has ended in another way, or is unknown.

        The jobs that it has called or mapped, and its members, are cancelled with it at any depth, unless they are `detached`.
        """
        answer: bool = self._wait(self._it.cancel(sent))
        return answer

    def run_now(self, sent: Which) -> bool:
        """Makes a delayed or dead job ready, also a follow-up whose members are unfinished. Returns False if the job is not in the queue."""
        answer: bool = self._wait(self._it.run_now(sent))
        return answer

    def signal(self, sent: Which, name: str, value: object=None) -> bool:
        """Ends a job's `wait` with this name, also one that the job has not reached yet. Returns False if an earlier signal or the timeout
        has ended it. Raises `NoSuchJob` if the job is neither in the queue nor in one that it has moved to.
        """
        answer: bool = self._wait(self._it.signal(sent, name, value))
        return answer

    def get(self, *, wait: Duration=0, visibility: Duration | None=None) -> Job | None:
        """Takes the next message, or None if there is none within `wait`. It is hidden from others for `visibility`, or by default for the
        visibility timeout of the queue.
        """
        answer: Job | None = self._wait(self._it.get(wait=wait, visibility=visibility))
        return answer

    def get_many(self, count: int, *, wait: Duration=0, visibility: Duration | None=None, consumer: str='') -> list[Job]:
        """Takes up to `count` messages, 256 at most. Waits only for the first."""
        answer: list[Job] = self._wait(self._it.get_many(count, wait=wait, visibility=visibility, consumer=consumer))
        return answer

    def ack_many(self, jobs: Sequence[Job], *, atomic: bool=False) -> list[Job]:
        """Acknowledges several jobs at once, which is faster. Returns those that were another's by then.

        atomic: Acknowledges all or none, and raises the error of a job that is another's. They are 256 at most, of one partition.
        """
        answer: list[Job] = self._wait(self._it.ack_many(bare(jobs), atomic=atomic))
        return answer

    def ack_and_get(self, jobs: Sequence[Job], count: int, *, wait: Duration=0, visibility: Duration | None=None) -> list[Job]:
        """Acknowledges jobs like `ack_many`, and takes the next ones like `get_many`: in one step, if the queue has no partitions.

        A job that was another's by then is skipped.
        """
        answer: list[Job] = self._wait(self._it.ack_and_get(bare(jobs), count, wait=wait, visibility=visibility))
        return answer

    def __iter__(self) -> Iterator[Job]:
        """Takes one job after the other, and waits while there is none."""
        answer: Iterator[Job] = self._iterate(self._it.__aiter__())
        return answer

    def declare(self, **policy: Any) -> bool:
        """Declares the queue, or replaces its policy: the fields of `trine.wire.Policy`. Returns whether it is new.

        rate: As in `Settings`, and so are the other settings that are no part of a policy. These stay as they are unless they are named.
        back_off: As for `send`, or in the form of the wire.
        weights: A dictionary from tenants to their weights.
        partitions: Their number changes only while the queue is empty. Otherwise the error is `QueuePartitioned`, or `InvalidArgument` for a
            queue that has none yet.
        """
        answer: bool = self._wait(self._it.declare(**policy))
        return answer

    def amend(self, **settings: Unpack[Settings]) -> wire.Amended:
        """Changes these settings and keeps the others, so no concurrent change is lost. The answer has the `policy` and the `limits` now."""
        answer: wire.Amended = self._wait(self._it.amend(**settings))
        return answer

    def hold(self, duration: Duration, *, key: str | None=None, tenant: str | None=None) -> float:
        """Stops the deliveries of a key, a tenant or the whole queue for a time. A longer hold stays, and 0 ends any. Returns the seconds left."""
        answer: float = self._wait(self._it.hold(duration, key=key, tenant=tenant))
        return answer

    def delete(self) -> int:
        """Removes the queue with its messages, settings, deduplication ids and holds, and returns the number of messages. Schedules stay."""
        answer: int = self._wait(self._it.delete())
        return answer

    def peek(self, state: wire.MessageState='Ready', *, count: int=10, after: Message | None=None) -> list[Message]:
        """Reads messages without taking them: the oldest first, in one partition after another.

        state: `"Ready"`, `"Delayed"`, `"InFlight"` or `"Dead"`.
        count: Reads up to so many.
        after: The last message of the page before.
        """
        answer: list[Message] = self._wait(self._it.peek(state, count=count, after=after))
        return answer

    def redrive(
        self, *, ids: Iterable[int] | None=None, reason: wire.DeadReason | None=None, key: str='', tenant: str='', count: int=10000, per_second: int=0
    ) -> wire.Redriven:
        """Makes dead messages ready again, with new attempts. The answer has their number in `messages`, and in `more` whether some may be left.

        ids: Only these messages, 256 at most. An id counts within one partition: ask `t.queue(message.queue)` for it.
        reason: Only those that are dead for this reason: `"MaxDeliveries"`, `"Rejected"`, `"Expired"` or `"TooOld"`.
        key: Only those with this key.
        tenant: Only those of this tenant.
        count: Up to so many, 10,000 at most.
        per_second: So many become ready in a second, in each partition; 0 for all at once.
        """
        answer: wire.Redriven = self._wait(self._it.redrive(ids=listed(ids), reason=reason, key=key, tenant=tenant, count=count, per_second=per_second))
        return answer

    def purge(self, state: wire.MessageState | None=None) -> int:
        """Removes all messages, or those in one state, and returns their number. The policy stays."""
        answer: int = self._wait(self._it.purge(state))
        return answer

    def pause(self) -> wire.Flow:
        """Stops the deliveries; the queue still accepts messages. Returns its flow before: `"Open"`, `"Paused"` or `"Draining"`."""
        answer: wire.Flow = self._wait(self._it.pause())
        return answer

    def drain(self) -> wire.Flow:
        """Refuses new messages with `QueueDraining`; the queue still delivers. Returns its flow before."""
        answer: wire.Flow = self._wait(self._it.drain())
        return answer

    def resume(self) -> wire.Flow:
        """Ends a pause or a drain. Returns the flow before."""
        answer: wire.Flow = self._wait(self._it.resume())
        return answer

    def size(self) -> int:
        """Number of messages that are ready, in all partitions."""
        answer: int = self._wait(self._it.size())
        return answer

    def explain(self) -> str:
        """Why the queue does not move, or that nothing holds it up. Each partition has a line."""
        answer: str = self._wait(self._it.explain())
        return answer


class Task(Twin, Generic[C, P, R]):
    """A function that can be sent to a queue."""

    @property
    def name(self) -> str:
        """The name by which a worker finds the function."""
        answer: str = self._wrap(self._it.name)
        return answer

    @property
    def is_async(self) -> bool:
        """Whether the function is called in the event loop, and not in a thread. An awaitable from a thread is awaited too."""
        answer: bool = self._wrap(self._it.is_async)
        return answer

    def __call__(self, *args: C.args, **kwargs: C.kwargs) -> R:
        """Calls the function here and now."""
        answer: R = self._wrap(self._it.__call__(*args, **kwargs))
        return answer

    def send(self, *args: P.args, **kwargs: P.kwargs) -> Sent:
        """Sends the task to its queue. When this returns, a majority has it on disk."""
        answer: Sent = self._send(self._it._sender._sending(args, kwargs))  # noqa: SLF001
        return answer

    def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Sent]:
        """Sends the task once for each call, which is a tuple of arguments or a dictionary of them. That is faster than one `send` after another.

        Nothing is sent if a call is wrong. After an error of the cluster, some of the calls may be stored.
        """
        answer: list[Sent] = self._wait(self._it._sender._sending_many(calls))  # noqa: SLF001
        return answer

    @overload
    def options(self, *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, **options: Unpack[JobOptions]) -> Sender[P]:
        ...

    @overload
    def options(self, *, via: object, **options: Unpack[JobOptions]) -> CommitSender[P]:
        ...

    @overload
    def options(self, *, on_commit: object, **options: Unpack[JobOptions]) -> CommitSender[P]:
        ...

    def options(
        self, *, if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, via: object=..., on_commit: object=..., **options: Unpack[JobOptions]
    ) -> Sender[P] | CommitSender[P]:
        """The same task, sent in another way. The arguments are those of `Queue.send`, so `unique` is the key itself, and `""` clears the task's own.

        via: A connection or session of Postgres. The job is a row of the outbox in its transaction.
        on_commit: A connection of Django or a session of SQLAlchemy. The job is sent after its transaction has committed.
        """
        answer: Sender[P] | CommitSender[P] = self._wrap(self._it.options(if_token=bare(if_token), if_delivery=bare(if_delivery), via=via, on_commit=on_commit, **options))
        return answer

    def prepare(self, *args: P.args, **kwargs: P.kwargs) -> Prepared:
        """A call that is not sent yet: a member for `after`, or the message of a schedule."""
        answer: Prepared = self._wrap(self._it.prepare(*args, **kwargs))
        return answer

    def after(
        self, members: Iterable[Prepared], *, on_dead: OnDead='fail', on_cancelled: OnCancelled='fail', detached: bool=False
    ) -> Sender[P]:
        """The same task as a follow-up: its `send` also sends the members, and it runs once they have finished. See `Queue.join`.

        A member has a result only if its task has `keep`. So that it outlasts slower members, the result is kept for 30 days, or for `keep`
        if that is longer. It is deleted earlier once a join has read it and finished.

        A member cannot have a unique key. If its task sets one, clear it with `page.options(unique="").prepare(number)`.
        """
        answer: Sender[P] = self._wrap(self._it.after(members, on_dead=on_dead, on_cancelled=on_cancelled, detached=detached))
        return answer

    def unique_key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The unique key of the job with these arguments, for `state`, `cancel` and `run_now`."""
        answer: str = self._wrap(self._it.unique_key(*args, **kwargs))
        return answer

    @overload
    def result(self: Task[C, P, Coroutine[Any, Any, A]], sent: Which, *, timeout: Duration | None=30.0) -> A:
        ...

    @overload
    def result(self, sent: Which, *, timeout: Duration | None=30.0) -> R:
        ...

    def result(self, sent: Which, *, timeout: Duration | None=30.0) -> Any:
        """Waits for what the function returns in a worker, like `Queue.result`. The task needs `keep`.

        A string is always read as a unique key, so convert an id from a URL with `int()` first.

        `NoResult` is a subclass of `TimeoutError`, so catch it first. If the client lacks the permission to read a job's state, `result`
        polls for the stored result instead, and recognizes only jobs that are done or dead.
        """
        answer: Any = self._it._result_here(self._portal.wait, sent, timeout=timeout)  # noqa: SLF001
        return answer

    @overload
    def results(self: Task[C, P, Coroutine[Any, Any, A]], follow_up: Job, *, keep_places: Literal[False]=False) -> list[A]:
        ...

    @overload
    def results(self: Task[C, P, Coroutine[Any, Any, A]], follow_up: Job, *, keep_places: Literal[True]) -> list[Outcome[A]]:
        ...

    @overload
    def results(self, follow_up: Job, *, keep_places: Literal[False]=False) -> list[R]:
        ...

    @overload
    def results(self, follow_up: Job, *, keep_places: Literal[True]) -> list[Outcome[R]]:
        ...

    def results(self, follow_up: Job, *, keep_places: bool=False) -> list[Any]:
        """`Job.results` with the return type of this task, for a join whose members are all calls of it. The task needs `keep`."""
        answer: list[Any] = self._it._results_here(self._portal.wait, bare(follow_up), keep_places=keep_places)  # noqa: SLF001
        return answer

    def progress(self, sent: Which) -> Any:
        """The bookmark of a job; None before the first `save`, and when the job is done."""
        answer: Any = self._wait(self._it.progress(sent))
        return answer

    def events(self, sent: Which, after: int=0) -> Iterator[JobEvent]:
        """Follows what a job emits until it has ended, like `Queue.events`."""
        answer: Iterator[JobEvent] = self._iterate(self._it.events(sent, after))
        return answer

    def state(self, sent: Which) -> JobStatus:
        """Where a job is and why, like `Queue.state`. A job that is done is `"Gone"` unless the task has `keep`."""
        answer: JobStatus = self._wait(self._it.state(sent))
        return answer

    def cancel(self, sent: Which) -> bool:
        """Removes a job, like `Queue.cancel`. A worker that runs it cancels an async function; `job.check()` tells a synchronous one.

        The worker notices within about a second. A synchronous function keeps running until it calls `job.check()` or writes to Trine,
        which then raises `Lost`.
        """
        answer: bool = self._wait(self._it.cancel(sent))
        return answer

    def run_now(self, sent: Which) -> bool:
        """Makes a delayed or dead job ready, like `Queue.run_now`."""
        answer: bool = self._wait(self._it.run_now(sent))
        return answer

    def signal(self, sent: Which, name: str, value: object=None) -> bool:
        """Ends a job's `wait` with this name, like `Queue.signal`."""
        answer: bool = self._wait(self._it.signal(sent, name, value))
        return answer

    @overload
    def call(self: Task[C, P, Coroutine[Any, Any, A]], job: Job, name: str, /, *args: P.args, **kwargs: P.kwargs) -> A:
        ...

    @overload
    def call(self, job: Job, name: str, /, *args: P.args, **kwargs: P.kwargs) -> R:
        ...

    def call(self, job: Job, name: str, /, *args: Any, **kwargs: Any) -> Any:
        """Runs this task as the step `name` of another job, and returns its result, like `Job.call`."""
        answer: Any = self._wrap(job).call(name, self._it.prepare(*args, **kwargs))
        return answer


class Sender(Twin, Generic[P]):
    """Sends a task with options."""

    def send(self, *args: P.args, **kwargs: P.kwargs) -> Sent:
        """Sends the task to its queue. When this returns, a majority has it on disk."""
        answer: Sent = self._send(self._it._sending(args, kwargs))  # noqa: SLF001
        return answer

    def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Sent]:
        """Sends the task once for each call, like `Task.send_many`."""
        answer: list[Sent] = self._wait(self._it._sending_many(calls))  # noqa: SLF001
        return answer

    def prepare(self, *args: P.args, **kwargs: P.kwargs) -> Prepared:
        """A call with these options that is not sent yet, like `Task.prepare`."""
        answer: Prepared = self._wrap(self._it.prepare(*args, **kwargs))
        return answer

    def after(
        self, members: Iterable[Prepared], *, on_dead: OnDead='fail', on_cancelled: OnCancelled='fail', detached: bool=False
    ) -> Sender[P]:
        """A follow-up with these options, like `Task.after`."""
        answer: Sender[P] = self._wrap(self._it.after(members, on_dead=on_dead, on_cancelled=on_cancelled, detached=detached))
        return answer


class CommitSender(Twin, Generic[P]):
    """Sends a task with a transaction of your database. Made by `Task.options` with `via` or `on_commit`."""

    def send(self, *args: P.args, **kwargs: P.kwargs) -> Pending:
        """Makes the job depend on the current transaction. Trine is not asked, so this works while the cluster is down."""
        answer: Pending = self._it.binding.put([(args, kwargs)])[0]
        return answer

    def send_many(self, calls: Iterable[tuple[Any, ...] | Mapping[str, Any]]) -> list[Pending]:
        """The same for several calls, as in `Task.send_many`. With `via`, that is one statement."""
        answer: list[Pending] = self._it.binding.put_many(calls)
        return answer

    def signal(self, job: Pending | str, name: str, value: object=None) -> None:
        """Like `Task.signal`, but with the transaction, and behind a job that was sent in the same way. `job` is or has a unique key."""
        self._it.binding.signal(job, name, value)


class Schedules(Twin):
    """The schedules of the cluster. A schedule belongs to its queue; `queue` may be left out where only one schedule has the name."""

    def put(
        self, name: str, message: Prepared, cron: str='', *, every: Duration | None=None, tz: str='', timezone: str='', start: datetime | None=None, end: datetime | None=None, jitter: Duration=0, catch_up: bool=True, skip_if_unfinished: bool=False, source: str=''
    ) -> bool:
        """Creates a schedule, replaces its definition, or moves it from another queue. A pause stays. Returns whether anything has changed.

        message: What `task.prepare(...)` or `queue.prepare(...)` returned. The other arguments are those of `t.cron`.
        source: Only a schedule of this identity with the same name and source moves, so two queues can each have a `nightly`. By default,
            it has to have the same task and the same `program` of `connect`.
        """
        answer: bool = self._wait(self._it.put(name, message, cron, every=every, tz=tz, timezone=timezone, start=start, end=end, jitter=jitter, catch_up=catch_up, skip_if_unfinished=skip_if_unfinished, source=source))
        return answer

    def list(self, name: str='', *, queue_prefix: str='') -> Sequence[wire.ScheduleLine]:
        """All schedules, or those with this name, or those of the queues whose names begin so; ordered by name."""
        answer: Sequence[wire.ScheduleLine] = self._wait(self._it.list(name, queue_prefix=queue_prefix))
        return answer

    def show(self, name: str, *, queue: str='') -> wire.ScheduleShown:
        """A schedule: its `line` with its past `runs`, its `definition`, and its next fire times in `upcoming_ms`."""
        answer: wire.ScheduleShown = self._wait(self._it.show(name, queue=queue))
        return answer

    def run(self, name: str, *, queue: str='', instant: datetime | None=None) -> Sent:
        """Sends the message of a schedule now, also of a paused one, and of a `t.cron` that no worker has put yet.

        instant: What the job gets as `scheduled_for`.
        """
        answer: Sent = self._wait(self._it.run(name, queue=queue, instant=instant))
        return answer

    def pause(self, name: str, *, queue: str='') -> None:
        """Lets a schedule send nothing. No deploy ends that."""
        self._wait(self._it.pause(name, queue=queue))

    def resume(self, name: str, *, queue: str='') -> None:
        """Lets a paused schedule send again, from its next fire time on."""
        self._wait(self._it.resume(name, queue=queue))

    def remove(self, name: str, *, queue: str='') -> bool:
        """Removes a schedule, and returns whether it existed. A worker that has it as a `t.cron` puts it again."""
        answer: bool = self._wait(self._it.remove(name, queue=queue))
        return answer

    def stale(self) -> Sequence[wire.ScheduleLine]:
        """The schedules that a `t.cron` of this program once made, and that neither this code nor a running worker has.

        Without the `program` of `connect`, only the queues in which this program has a task count.
        """
        answer: Sequence[wire.ScheduleLine] = self._wait(self._it.stale())
        return answer

    def prune(self) -> Sequence[wire.ScheduleLine]:
        """Removes the `stale` schedules, and returns them."""
        answer: Sequence[wire.ScheduleLine] = self._wait(self._it.prune())
        return answer


class Listener(ScopedTwin):
    """Receives the messages of a topic in this process. Made by `Topic.listen`."""

    @property
    def queue(self) -> str:
        """The name of its temporary queue."""
        answer: str = self._wrap(self._it.queue)
        return answer

    def __enter__(self) -> Self:
        """Subscribes, and calls `close` at the end of the body. If the process dies, the subscription ends within 30 seconds."""
        self._enter(scope_of(self))
        return self

    def __iter__(self) -> Iterator[TopicMessage | Gap]:
        """Yields messages and gaps until `close`, through any outage. Raises a refusal, such as `NoSuchQueue` for a deleted topic."""
        answer: Iterator[TopicMessage | Gap] = self._iterate(self._it.__aiter__())
        return answer

    def close(self) -> None:
        """Ends the subscription, and any loop over the listener."""
        self._portal.finish(lambda: self._it.close())


class Topic(Twin):
    """A topic. Each subscribed queue gets its messages once and in order."""

    @property
    def name(self) -> str:
        """The name of the topic."""
        answer: str = self._wrap(self._it.name)
        return answer

    def declare(self, *, refuse_unrouted: bool | None=None) -> bool:
        """Creates the topic, unless it exists. Returns whether it is new.

        refuse_unrouted: Whether a message that matches no subscription raises `InvalidArgument` with the reason "unrouted", instead of
            being dropped. None keeps the setting, which is False at first.
        """
        answer: bool = self._wait(self._it.declare(refuse_unrouted=refuse_unrouted))
        return answer

    def publish(
        self, body: object, *, routing_key: str='', if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, **options: Unpack[Options]
    ) -> Sent:
        """Publishes a message, with the arguments of `Queue.send`. Raises `NoSuchQueue` unless the topic is declared. The answer's
        `subscriptions` tells how many queues get it.

        body: As for `Queue.send`, or the call of a task from `Task.prepare`.
        routing_key: Words between dots, which the filters of subscriptions match.
        """
        answer: Sent = self._send(self._it.publish(encoded(body), routing_key=routing_key, if_token=bare(if_token), if_delivery=bare(if_delivery), **options))
        return answer

    def publish_many(
        self, bodies: Iterable[object], *, routing_key: str='', if_token: Held=LEFT_OUT, if_delivery: Job=LEFT_OUT, **options: Unpack[Options]
    ) -> list[Sent]:
        """Publishes all messages or none: 256 at most, with 1 MiB in all. The arguments are those of `publish`, and apply to each message.
        A `dedup_id` gets each message's index as a suffix.
        """
        answer: list[Sent] = self._wait(self._it.publish_many(listed(bodies, encoded), routing_key=routing_key, if_token=bare(if_token), if_delivery=bare(if_delivery), **options))
        return answer

    def prepare(self, body: object, *, routing_key: str='', **options: Unpack[Options]) -> Prepared:
        """A message with a routing key and options of its own, for `publish_many` or for a schedule."""
        answer: Prepared = self._wrap(self._it.prepare(body, routing_key=routing_key, **options))
        return answer

    def subscribe(self, queue: str, *filters: str, lease: Duration=0, temporary: bool=False) -> bool:
        """Gives a queue the messages that are published from now on, or replaces its subscription. Returns whether that is new.

        filters: The queue gets the messages whose routing key matches any of these, or all if there are none. The word `*` matches one word,
            and `#` any number of words. A filter that seems to have another system's syntax is logged as a warning.
        lease: The subscription ends unless this call is repeated within this time; 0 for never.
        temporary: The messages of the queue are removed when the subscription ends. Its name has to begin with `TOPIC.listener-`.
        """
        answer: bool = self._wait(self._it.subscribe(queue, *filters, lease=lease, temporary=temporary))
        return answer

    def unsubscribe(self, queue: str) -> wire.QueueUnsubscribed:
        """Ends a subscription. The answer says whether it `existed`, and how many messages were `dropped` on their way to the queue."""
        answer: wire.QueueUnsubscribed = self._wait(self._it.unsubscribe(queue))
        return answer

    def listen(self, *filters: str) -> Listener:
        """A subscription of this process, for `async with`. The filters are those of `subscribe`."""
        answer: Listener = self._wrap(self._it.listen(*filters))
        return answer

    def show(self) -> TopicStatus:
        """The topic's summary, subscriptions and settings."""
        answer: TopicStatus = self._wait(self._it.show())
        return answer

    def delete(self) -> bool:
        """Removes the topic with its subscriptions and its backlog, and returns whether it existed. A queue of this name stays."""
        answer: bool = self._wait(self._it.delete())
        return answer


class Decorator(Protocol):
    """Makes a task of a function. If its first parameter is a `Job`, senders leave it out."""

    @overload
    def __call__(self, function: Callable[Concatenate[jobs.Job, P], R]) -> Task[Concatenate[jobs.Job, P], P, R]:
        ...

    @overload
    def __call__(self, function: Callable[Concatenate[Job, P], R]) -> Task[Concatenate[Job, P], P, R]:
        ...

    @overload
    def __call__(self, function: Callable[P, R]) -> Task[P, P, R]:
        ...


class Trine(ScopedTwin):
    """A cluster. Made by `trine.connect`."""

    @property
    def cache(self) -> Cache:
        """The cache, through the first endpoint whose node is healthy."""
        answer: Cache = self._wrap(self._it.cache)
        return answer

    @property
    def near(self) -> Near:
        """The same cache, read from copies in this process."""
        answer: Near = self._wrap(self._it.near)
        return answer

    @property
    def schedules(self) -> Schedules:
        """The schedules of the cluster."""
        answer: Schedules = self._wrap(self._it.schedules)
        return answer

    def cached(
        self, key: str, *, ttl: Duration=0, lease: Duration=30.0, ignore: Sequence[str]=()
    ) -> Callable[[Callable[P, R]], Cached[P, R]]:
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
        answer: Callable[[Callable[P, R]], Cached[P, R]] = self._wrap(self._it.cached(key, ttl=ttl, lease=lease, ignore=ignore))
        return answer

    def queue(self, name: str) -> Queue:
        """A queue. It exists as soon as there is a message in it."""
        answer: Queue = self._wrap(self._it.queue(name))
        return answer

    def topic(self, name: str) -> Topic:
        """A topic. It exists once it is declared."""
        answer: Topic = self._wrap(self._it.topic(name))
        return answer

    def topics(self, prefix: str='') -> list[wire.TopicLine]:
        """The topics whose names begin so, ordered by name. Each has `topic`, `subscriptions`, `blocked`, `backlog` and `backlog_max`."""
        answer: list[wire.TopicLine] = self._wait(self._it.topics(prefix))
        return answer

    def lock(
        self, name: str, *, wait: Duration | None=None, lease: Duration=10.0, shared: bool=False, permits: tuple[int, int] | None=None, also: Sequence[str]=(), holder: str='', delay: Duration=0, note: bytes | str=b'', at_least: Duration=0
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
        answer: Lock = self._wrap(self._it.lock(name, wait=wait, lease=lease, shared=shared, permits=permits, also=also, holder=holder, delay=delay, note=note, at_least=at_least))
        return answer

    def try_lock(
        self, name: str, *, at_least: Duration=0, lease: Duration=10.0, shared: bool=False, permits: tuple[int, int] | None=None, also: Sequence[str]=(), holder: str='', delay: Duration=0, note: bytes | str=b''
    ) -> TryLock:
        """A lock that does not wait: `async with t.try_lock(name) as held` gives None if it is not free. The arguments are those of `lock`.

        at_least: Others find the lock taken for this long after its grant. So of several hosts that start a job at about the same time, one runs it.
        """
        answer: TryLock = self._wrap(self._it.try_lock(name, at_least=at_least, lease=lease, shared=shared, permits=permits, also=also, holder=holder, delay=delay, note=note))
        return answer

    def election(self, name: str) -> Election:
        """An election, which is a lock whose holder publishes a note."""
        answer: Election = self._wrap(self._it.election(name))
        return answer

    def fence(self, resource: str, token: int, *, if_delivery: Job=LEFT_OUT, ttl: Duration | None=None) -> int:
        """Presents a token for a resource that cannot store tokens itself. Returns the highest one so far; `StaleToken` if that is higher.

        resource: A name in the group of the lock or job.
        token: The `token` of a lock or job.
        if_delivery: A job that has to be this worker's at that time. Otherwise the error is `StaleReceipt`.
        ttl: The fence is removed after this time without an accepted token, and then refuses nothing; 0 for never. None leaves it as it is.
        """
        answer: int = self._wait(self._it.fence(resource, token, if_delivery=bare(if_delivery), ttl=ttl))
        return answer

    def unfence(self, resource: str, token: int=0) -> int:
        """Removes a fence, so that its resource accepts any token again. Returns the fence's token, or 0 if there was none.

        token: A token that the fence accepts; otherwise the error is `StaleToken`. 0 removes any fence, and needs `lock:force`.
        """
        answer: int = self._wait(self._it.unfence(resource, token))
        return answer

    def unfence_prefix(self, prefix: str) -> int:
        """Removes the fences of all resources that begin so. Returns their number."""
        answer: int = self._wait(self._it.unfence_prefix(prefix))
        return answer

    def fences(self, prefix: str='') -> list[wire.FenceView]:
        """The fences of the resources that begin so, ordered by resource. Each has `resource`, `token`, `left_ms` and `identity`."""
        answer: list[wire.FenceView] = self._wait(self._it.fences(prefix))
        return answer

    def task(
        self, *, queue: str='tasks', name: str='', timeout: Duration | None=None, keep: Duration | None=None, ignore_unknown_fields: bool=False, logs: bool | None=None, **options: Unpack[JobOptions]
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
        answer: Decorator = self._wrap(self._it.task(queue=queue, name=name, timeout=timeout, keep=keep, ignore_unknown_fields=ignore_unknown_fields, logs=logs, **options))
        return answer

    def cron(
        self, cron: str='', *, every: Duration | None=None, tz: str='', timezone: str='', start: datetime | None=None, end: datetime | None=None, jitter: Duration=0, catch_up: bool=True, skip_if_unfinished: bool=False, queue: str='tasks', name: str='', timeout: Duration | None=None, keep: Duration | None=None, logs: bool | None=None, **options: Unpack[Options]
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
        answer: Decorator = self._wrap(self._it.cron(cron, every=every, tz=tz, timezone=timezone, start=start, end=end, jitter=jitter, catch_up=catch_up, skip_if_unfinished=skip_if_unfinished, queue=queue, name=name, timeout=timeout, keep=keep, logs=logs, **options))
        return answer

    def on_worker_start(self, hook: Callable[[], R]) -> Callable[[], R]:
        """Marks a function, async or not, that each worker process calls before its first job. An exception ends the worker.

        An exception in a start hook stops all processes, unless a retired process may be its cause. So retry temporary failures inside the
        hook.

        A synchronous hook runs in its own thread. Use an `async def` hook to call `signal.signal`, which needs the main thread. Open a
        `sqlite3` connection in the task, because it works only in the thread that created it.
        """
        answer: Callable[[], R] = self._it.on_worker_start(hook)
        return answer

    def on_worker_stop(self, hook: Callable[[], R]) -> Callable[[], R]:
        """Marks a function, async or not, that each worker process calls after its last job, unless the process dies.

        Stop hooks must finish within 25 seconds of the signal, or within an explicit grace period plus 15 seconds.
        """
        answer: Callable[[], R] = self._it.on_worker_stop(hook)
        return answer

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
        answer: Callable[[Any, str], R] = self._it.middleware(around)
        return answer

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
        answer: Callable[[Any, str, BaseException], R] = self._it.on_dead(hook)
        return answer

    def call(self, request: Request[A]) -> A:
        """Sends any command of `trine.wire`. A wait for messages or for the end of a job adds to the deadline."""
        answer: A = self._wait(self._it.call(request))
        return answer

    def status(self) -> wire.NodeStatus:
        """The state of a node, and its view of the cluster."""
        answer: wire.NodeStatus = self._wait(self._it.status())
        return answer

    def close(self) -> None:
        """Ends the connections. The next call connects again."""
        self._portal.finish(lambda: self._it.close())

    def __enter__(self) -> Self:
        """Calls `close` at the end of the body."""
        self._enter(scope_of(self))
        return self


def connect(
    endpoints: str | Iterable[str]='', *, credentials: str | bytes='', credentials_file: str | Path='', tls_dir: str | Path='', name: str='', deadline: Duration=5.0, session_timeout: Duration=60.0, cache_any: bool=False, near_bytes: int=64 * 1024 * 1024, program: str=''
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
    return Trine(app.connect(endpoints, credentials=credentials, credentials_file=credentials_file, tls_dir=tls_dir, name=name, deadline=deadline, session_timeout=session_timeout, cache_any=cache_any, near_bytes=near_bytes, program=program))


TWINS.update({
    cache.Cache: Cache,
    near.Near: Near,
    cached.Cached: Cached,
    locks.Held: Held,
    locks.Lock: Lock,
    locks.TryLock: TryLock,
    locks.Election: Election,
    jobs.Job: Job,
    jobs.Queue: Queue,
    tasks.Task: Task,
    tasks.Sender: Sender,
    commit.CommitSender: CommitSender,
    schedules.Schedules: Schedules,
    listener.Listener: Listener,
    topics.Topic: Topic,
    app.Trine: Trine,
})
