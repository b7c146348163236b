"""Keeps what a program holds for a limited time: a lock, a leadership, a job.

The time is renewed after each third of it. When it is over, or the cluster reports the loss, the code that relies on it is cancelled, as it
would be by a timeout. That code is the *body*: the asyncio task inside the `with` block.

    held -- renewed --> held
      '-- refused, or no answer until the time is over --> lost: the body gets a CancelledError, and its caller `Lost`

The module also has what locks and jobs share besides: `Duration`, and the name by which the cluster knows a holder.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import secrets
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, TypeAlias
from weakref import WeakKeyDictionary

from .._client.call import AWAY_S, FOUND_AWAY
from .._runtime.clock import certain_until, lease_time
from .._runtime.within import within
from ..errors import Lost, Refused, TrineError

Duration: TypeAlias = float | timedelta
"""Seconds, or a timedelta."""

_TOO_LATE = "its time may be over"


def ms(duration: Duration) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, (str, bytes)):
        raise TypeError(f"a duration is a number of seconds or a timedelta, not {duration!r:.100}")
    if seconds < 0:
        raise ValueError(f"a duration is not negative, as {duration} is")
    # A duration below a millisecond must not become 0.
    return max(round(seconds * 1000), 1 if seconds else 0)


class Hold:
    """Renews something, and cancels the task that relies on it when it is lost."""

    def __init__(
        self, what: str, renew: Callable[[], Awaitable[object]], after: float, lease_ms: int, renewed_elsewhere: Callable[[], float] | None = None
    ) -> None:
        """what: Names it in the text of `Lost`.
        after: A `lease_time` before which the lease cannot have begun.
        renewed_elsewhere: When another process last renewed it, as a supervisor does for a worker that is blocked.
        """
        self._what = what
        self._renew = renew
        self._lease_ms = lease_ms
        self._renewed_elsewhere = renewed_elsewhere
        self._certain_until = certain_until(after, lease_ms)
        self._loss_reason: str | None = None
        self._renewal: asyncio.Task[None] | asyncio.TimerHandle | None = None
        self._body: asyncio.Task[Any] | None = None
        self.has_body = False
        """Whether a `with` block relies on it."""
        self._earlier_cancellations = 0
        self._has_cancelled = self.is_ending = False
        self.on_lost: Callable[[], None] | None = None
        """Called at a loss, where there is no body to cancel."""
        self.after_loss: Callable[[], None] | None = None
        """Called at a loss, whether or not there is a body."""
        self.watch: Callable[[], Coroutine[Any, Any, None]] | None = None
        """Runs beside the renewals, and may call `lose` at its end."""
        self.outlasts_outages = False
        """Whether the renewals go on after a loss, unless the cluster has confirmed that. A lease does not run while the cluster is down,
        and code that cannot be cancelled may still be working when it returns."""
        self.endpoints: Sequence[str] = ()
        """Those of a lock's client. An outage there may excuse a job that fails with the loss of the lock."""
        self._is_unserved = False

    @property
    def remaining_s(self) -> float:
        """Seconds for which it is certainly held."""
        return 0.0 if self._loss_reason else max(0.0, self._certain_until - lease_time())

    @property
    def why_lost(self) -> str | None:
        if self._loss_reason or lease_time() < self._certain_until:
            return self._loss_reason
        if self._renewed_elsewhere:
            self._certain_until = max(self._certain_until, certain_until(self._renewed_elsewhere(), self._lease_ms))
        return _TOO_LATE if lease_time() >= self._certain_until else None

    def lost(self) -> Lost:
        error = Lost(f"{self._what} is lost: {self.why_lost}")
        if self.endpoints and self.why_lost == _TOO_LATE:
            FOUND_AWAY[error] = list(self.endpoints) if self._is_unserved else []
        return error

    def check(self) -> None:
        if self.why_lost:
            raise self.lost()

    def lose(self, why: str) -> None:
        """The cluster has said that it is another's."""
        self._loss_reason = why

    @contextmanager
    def ending(self) -> Iterator[None]:
        """Surrounds a request that gives it up, such as an acknowledgement.

        The cluster may apply that request and then refuse a renewal, whose answer can arrive first. Cancelling the body for that would turn
        a success into `Lost`. So no loss is acted on meanwhile: the request's own answer says whether it was still held.
        """
        self.is_ending = True
        try:
            yield
        finally:
            self.is_ending = False
            # The renewals have ended with a loss, and nobody has called `stop`. So the loss is real, and a new task acts on it.
            if isinstance(self._renewal, asyncio.Task) and self._renewal.done() and not self._has_cancelled:
                self._start_renewal_task()

    async def renew(self) -> None:
        """Renews it once. A refusal means that it is lost."""
        sent = lease_time()
        if self.endpoints:
            asyncio.get_running_loop().call_later(AWAY_S, self._note_if_unserved, self._certain_until)
        try:
            await within(self._renew(), max(self._certain_until - sent, 0.001))
        except asyncio.TimeoutError:
            return  # it may be over, which `why_lost` tells
        except Refused as error:
            self._loss_reason = str(error)
            raise
        self._certain_until = max(self._certain_until, certain_until(sent, self._lease_ms))
        self._is_unserved = False

    def _note_if_unserved(self, earlier_end: float) -> None:
        """A loop that was blocked until the loss has learned nothing about the cluster."""
        if self._certain_until == earlier_end and not self.why_lost:
            self._is_unserved = True

    def start(self, body: asyncio.Task[Any] | None, *, within_s: float = 1.0) -> None:
        """Renews it from now on. `body` is cancelled when it is lost. The task that renews and runs `watch` starts within `within_s`."""
        self.stop()
        self._body, self.has_body = body, body is not None
        self._earlier_cancellations = _cancelling(body)
        # Most bodies end before the first renewal, and a timer costs less than a task.
        lease_s = self._lease_ms / 1000
        due_s = self.remaining_s - lease_s * 2 / 3
        self._renewal = asyncio.get_running_loop().call_later(min(due_s, within_s), self._start_renewal_task)

    def _start_renewal_task(self) -> None:
        if self._renewal:  # An interrupted `start` may leave a timer that `stop` does not know.
            self._renewal = asyncio.get_running_loop().create_task(self._keep())

    async def _keep(self) -> None:
        """Renews it until it is lost, and then tells whoever relies on it."""
        watching = asyncio.create_task(self.watch()) if self.watch else None
        try:
            await self._renew_until_lost(watching)
        finally:
            if watching:
                watching.cancel()
        self._loss_reason = self.why_lost
        if self.after_loss and not self.is_ending:
            self.after_loss()
        if self.on_lost and not self.is_ending:
            self._has_cancelled = True
            self.on_lost()
        elif self._body and not self._body.done() and not self.is_ending:
            self._has_cancelled = True
            self._body.cancel()
        is_unconfirmed = self._loss_reason == _TOO_LATE
        if self.outlasts_outages and is_unconfirmed and not self.is_ending:
            await self._renew_until_refused()

    async def _renew_until_refused(self) -> None:
        lease_s = self._lease_ms / 1000
        while True:
            self._forget_ended_body()
            try:
                await self._renew()
                pause_s = lease_s / 3
            except Refused:
                return
            except TrineError:
                pause_s = lease_s / 20
            await asyncio.sleep(pause_s)

    async def _renew_until_lost(self, watching: asyncio.Task[None] | None) -> None:
        lease_s = self._lease_ms / 1000
        tried = 0.0
        while self.why_lost is None:
            self._forget_ended_body()
            # A third of the lease after its last renewal; soon again if that failed.
            due = max(self._certain_until - lease_s * 2 / 3, tried + lease_s / 20)
            wait = min(due, self._certain_until) - lease_time()
            if wait > 0:
                # A timer does not count the time for which the machine sleeps, so the lease is checked each second.
                if watching and not watching.done():
                    await asyncio.wait([watching], timeout=min(wait, 1.0))
                else:
                    await asyncio.sleep(min(wait, 1.0))
                continue
            tried = lease_time()
            with suppress(TrineError):  # While there is time, it is tried again.
                await self.renew()

    def _forget_ended_body(self) -> None:
        """Its traceback would keep a stack or generator alive that has lost its exit, and `trine._leases.scope` waits for that to go."""
        if self._body and self._body.done():
            self._body = None

    def stop(self) -> None:
        """Ends the renewal, and so the danger that the body is cancelled."""
        if self._renewal:
            self._renewal.cancel()
            self._renewal = None

    def leave(self, error: BaseException | None) -> None:
        """Ends the body: raises `Lost` if that is why it was cancelled, or if it did not notice."""
        self.stop()
        cancelled, self._has_cancelled = self._has_cancelled, False
        if cancelled and self._body and _uncancel(self._body) > self._earlier_cancellations:
            return  # somebody else has cancelled it, too
        was_stopped_by_loss = cancelled and type(error) is asyncio.CancelledError
        has_missed_loss = error is None and self.why_lost
        if was_stopped_by_loss or has_missed_loss:
            raise self.lost() from error


def _cancelling(task: asyncio.Task[Any] | None) -> int:
    """How often a task was cancelled already. Python 3.10 does not count."""
    return int(task.cancelling()) if task and hasattr(task, "cancelling") else 0


def _uncancel(task: asyncio.Task[Any]) -> int:
    """Takes one cancellation back. Returns how many are left."""
    return int(task.uncancel()) if hasattr(task, "uncancel") else 0


class Exiting(BaseException):
    """Takes a `KeyboardInterrupt` or `SystemExit` to the thread that it belongs to. Either would end the event loop."""


# The exception that the thread of `trine.sync` is handling.
HANDLING: ContextVar[BaseException | None] = ContextVar("trine_handling", default=None)
# The thread for which `trine.sync` works.
THREAD: ContextVar[str | None] = ContextVar("trine_thread", default=None)
_task_numbers: WeakKeyDictionary[asyncio.Task[Any], int] = WeakKeyDictionary()
_numbers = itertools.count(1)
# The process id and a random name for it: containers may have the same host name and process id, and processes fork.
_process = (0, "")


def owner() -> str:
    """Names who holds a lock: this task, or the thread that waits for it. The cluster finds deadlocks by these names."""
    global _process
    pid, process_name = _process
    if pid != os.getpid():
        process_name = secrets.token_hex(3)
        _process = (os.getpid(), process_name)
    if thread := THREAD.get():
        return f"{process_name}-{thread}"
    task = asyncio.current_task()
    if task and task not in _task_numbers:
        _task_numbers[task] = next(_numbers)
    number = _task_numbers[task] if task else 0
    return f"{process_name}-task-{number}"
