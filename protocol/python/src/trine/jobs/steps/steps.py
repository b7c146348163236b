"""Takes one step of a job: replays its stored outcome, or runs it and stores the outcome. `Job.step`, `sleep`, `wait` and `call` end here.

    enter --> the history has an outcome --------------------------------------> return its value, or raise its failure
      '-----> settle --> run the function, or begin the wait --> store --> it has an outcome now --^
                                                                   '-----> it waits, or will be retried --> halt the branch

A branch is the job's function, or one argument of `Job.gather` or `Job.first`. One that has halted takes no further step in this run, and
`Suspended` unwinds it (see `control`). To *settle* is to make the failures final that the branch has caught: once a refund has begun, no
redrive may run the failed shipment again.

Only a branch's own task may wait, because nothing tells when other asyncio tasks have taken their steps. A step of theirs that comes after
the job is suspended makes the job dead, which could otherwise wait for that step for ever.

A replayed value that its annotation does not describe is passed on as it is. An `AttributeError` or `TypeError` that names the type of such
a value starts no compensation, because the stored form has caused it.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from ... import wire
from ..._leases.guards import lock_of_task
from ..._reporting import tracing
from ...errors import Lost, TrineError
from ...values import Kind, read_stored, write_anyhow
from ...values.hints import ANY
from ..claim import Claim
from ..endings import Reject, Snooze
from ..joins import Prepared
from ..limits import DEFAULTS
from ..reasons import traceback_of
from .calls import error_of_call, take_call
from .control import Branch, Control, Halt, Raised, Suspended, Why, is_suspension
from .emitter import encode_event
from .failures import StepFailed, parse_failure, read_failure, write_failure
from .functions import Step, signature_of_step
from .history import Key, StepNotStored, StoredSteps
from .order import Order
from .replay import PATCH_PREFIX, Replay
from .thread_order import ThreadOrder
from .uncommitted import writes_of_asyncpg

# Runs an awaitable on the event loop, and blocks the calling thread until it has a result.
Wait = Callable[[Awaitable[Any]], Any]

# The step whose function runs.
INSIDE: contextvars.ContextVar[Run | None] = contextvars.ContextVar("trine_inside", default=None)
# A loop that retries a final failure would never end. It is stopped so many rounds after the attempts that the step has had.
REPEATS_MAX = 100
# How often a task may snooze after a final failure, without finishing a step, before that counts as endless.
SNOOZES_MAX = 100
# Once the failures of a job have this size, further ones are cut short, which leaves room for their compensation.
FULL_FAILURES_BYTES = 32 * 1024
SHORT_FAILURE_BYTES = 400


class Run:
    """A step with a function, from the call of `Job.step` to its return."""

    __slots__ = ("attempts", "branch", "ended", "error", "has_begun", "key", "key_as", "kind", "name", "steps")

    def __init__(self, steps: Steps, step: str | Step) -> None:
        self.steps = steps
        self.branch = steps.control.branch
        self.name = step.name if isinstance(step, Step) else step
        # 0 for as many as the job has.
        self.attempts = (step.attempts or 0) if isinstance(step, Step) else 0
        # The keyword by which the function gets its idempotency key; empty for none.
        self.key_as = step.key_as if isinstance(step, Step) else ""
        self.key = Key("Run", self.name)
        # The type of the function's result.
        self.kind = ANY
        self.has_begun = False
        self.error: Exception | None = None
        # Only exists while something waits for this step.
        self.ended: asyncio.Future[None] | None = None


class Steps:
    """The steps of one delivery."""

    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self.history = StoredSteps(claim)
        self.control = Control(self.history)
        self.replay = Replay(self.history, self.control)
        self.order = Order()
        self.thread_order = ThreadOrder(self.history)
        self._last_failed: Key | None = None
        # The steps taken in this run, to refuse a second one with the same name.
        self.used: set[Key] = set()
        # How often a wait was abandoned in this run, and how often a failure was raised.
        self.repeats: dict[Key, int] = {}
        self._running: set[Run] = set()
        self._handling = asyncio.Lock()
        # The answers of `patched` in this run.
        self._patches: dict[str, bool] = {}
        self._patching = asyncio.Lock()
        self._has_ended = False

    async def run(self, step: str | Step, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """A step with a function, for a caller on the event loop."""
        run = self._start(step)
        try:
            line = await self._enter_run(run, function)
            if line is None:
                marks = self.control.uncommitted.before(function, args, kwargs)
                writes = await writes_of_asyncpg(marks) if marks and self._is_alone() else None
                outside = INSIDE.set(run)
                try:
                    with tracing.step(run.name, harmless=Snooze):
                        value = function(*args, **self._with_key(run, kwargs))
                        while inspect.isawaitable(value):
                            value = await value
                except Exception as error:  # noqa: BLE001 - whatever a step raises
                    run.error = error
                finally:
                    INSIDE.reset(outside)
                if run.error is None:
                    self.control.uncommitted.after(run.name, marks)
                    line = await self._store(run, value)
                    if writes is not None and self._is_alone():
                        self.control.uncommitted.after_asyncpg(run.name, writes, await writes_of_asyncpg(marks))
                else:
                    line = await self._fail(run, run.error)
                # A new outcome comes after all those that are still being replayed.
                if self.order.releasing:
                    await self.order.turn(wire.STEPS_MAX)
            return self._result(run, line)
        except BaseException as error:
            self._note_exception(run, error)
            raise
        finally:
            self._end(run)

    def run_here(self, job: object, wait: Wait, step: str | Step, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """The same for a caller in a thread, whose function stays in that thread."""
        run = self._start(step)
        try:
            self.thread_order.enter()
            if line := self.replay_here(run.branch, run.key):
                run.kind = signature_of_step(function).result
            else:
                line = wait(self._enter_run(run, function))
            if line is None:
                marks = self.control.uncommitted.before(function, args, kwargs)
                outside = INSIDE.set(run)
                try:
                    with tracing.step(run.name, harmless=Snooze):
                        value = function(*args, **self._with_key(run, kwargs))
                        if inspect.isawaitable(value):
                            value = wait(value)
                except Exception as error:  # noqa: BLE001 - whatever a step raises
                    run.error = error
                finally:
                    INSIDE.reset(outside)
                if run.error is None:
                    self.control.uncommitted.after(run.name, marks)
            with self.thread_order.turn(job, run.key):
                if line is None:
                    line = wait(self._store(run, value) if run.error is None else self._fail(run, run.error))
            return self._result(run, line)
        except BaseException as error:
            self._note_exception(run, error)
            raise
        finally:
            self._end(run)

    async def wait(self, kind: wire.StepKind, name: str, action: wire.StepAction) -> Any:
        """A sleep, or the wait for a signal."""
        line, value = await self._await(Key(kind, name), ANY, lambda: self.history.take(name, action))
        if line.state == "TimedOut":
            raise TimeoutError(f"job {self._claim.delivery.id} has got no signal '{name}' in time")
        return value

    async def call(self, name: str, called: Prepared, is_detached: bool) -> Any:
        take = partial(take_call, self.history, name, called, is_in_branch=self.control.branch is not self.control.root, is_detached=is_detached)
        return await self.await_call(name, called.result, take)

    def call_here(self, wait: Wait, name: str, called: Prepared, is_detached: bool) -> Any:
        return self.wait_here(wait, "Call", name, lambda: self.call(name, called, is_detached), called.result)

    async def await_call(self, name: str, kind: Kind | None, take: Callable[[], Awaitable[wire.StepLine]]) -> Any:
        """A call or a map. Without a `kind`, its value is left unread."""
        line, value = await self._await(Key("Call", name), kind, take)
        if line.state == "Failed":
            # Its failure has no limit: until it is final, the next attempt may find the called job redriven.
            self._raise_failure(self.control.branch, Key("Call", name), error_of_call(line.value), has_limit=False)
        return value

    def wait_here(self, wait: Wait, kind: wire.StepKind, name: str, begin: Callable[[], Awaitable[Any]], result: Kind = ANY) -> Any:
        """A sleep, a wait or a call for a caller in a thread. `begin` takes the step on the event loop, unless it is done."""
        branch, key = self.control.branch, Key(kind, name)
        self.check_outside(name)
        line = self.replay_here(branch, key)
        if line is None:
            return wait(begin())
        try:
            return self._value(line, result)
        except BaseException as error:
            self.control.halt_for(branch, key, error)
            raise

    async def patched(self, name: str) -> bool:
        bytes_max = wire.STEP_NAME_BYTES_MAX - len(PATCH_PREFIX)
        if not isinstance(name, str) or not 0 < len(name.encode()) <= bytes_max:
            raise ValueError(f"the name of a patch is a text of 1 to {bytes_max} bytes, not {name!r:.200}")
        branch, key = self.control.branch, Key("Run", PATCH_PREFIX + name)
        self.check_outside(key.name)
        if branch is not self.control.root and name not in self._patches:
            raise RuntimeError(f"ask job.patched({name!r}) before the branches begin: the stored steps of the others would make a new job look old")
        async with self._patching:
            if name not in self._patches:
                try:
                    self._patches[name] = await self._take_marker(branch, key)
                except BaseException as error:
                    self.control.halt_for(branch, key, error)
                    raise
        return self._patches[name]

    def patched_here(self, wait: Wait, name: str) -> bool:
        """The same for a caller in a thread, which a loop may ask in each round."""
        is_answered = isinstance(name, str) and name in self._patches and not INSIDE.get()
        return self._patches[name] if is_answered else bool(wait(self.patched(name)))

    async def _take_marker(self, branch: Branch, key: Key) -> bool:
        line = await self.enter(branch, key)
        is_old_run = bool(self.replay.remaining)
        self.replay.reach(branch, key, is_still_replaying=is_old_run)
        if line is None:
            if branch.failures or branch.abandoned:
                await self.settle(branch)
            self.check_may_begin(branch)
            line = await self.history.take(key.name, {"Run": json.dumps(not is_old_run)})
        return bool(self._value(line, ANY))

    async def emit(self, value: bytes) -> None:
        """value: What `encode_event` has returned."""
        claim, run, branch = self._claim, INSIDE.get(), self.control.branch
        if claim.outcome:
            raise Lost(f"job {claim.delivery.id} is {claim.outcome}, so it cannot emit an event: emit it before that")
        claim.hold.check()
        inside = run.name if run and run.steps is self else None
        await self.replay.emit(branch, inside, value).room()

    def emit_here(self, wait: Wait, value: object) -> None:
        """The same for a caller in a thread, in which the serializers of the value run."""
        wait(self.emit(encode_event(value)))

    async def flush_part(self) -> str | None:
        """Stores the events before a bookmark. Returns the part of the task that saves it, or None while a replay holds its events."""
        run = INSIDE.get()
        part = self.replay.part(self.control.branch, run.name if run and run.steps is self else None)
        if emitter := self.history.emitter:
            await emitter.flush()
        return part

    async def flush(self) -> None:
        """Stores all events, before the run ends. Raises the error that prevents that."""
        if emitter := self.history.emitter:
            self.replay.send_held(self.control.root)
            await emitter.flush()

    @property
    def is_last_attempt(self) -> bool:
        """Inside a step, this is about the attempts of that step."""
        run = INSIDE.get()
        if run and run.steps is self:
            entry = self.history.entries.get(run.key)
            attempt = entry.failures + 1 if entry else 1
            return 0 < (run.attempts or self._claim.attempts_max) <= attempt
        decided = self.control.next_attempt()
        return decided.is_last if decided else self._claim.is_last_attempt

    async def finish(self, error: BaseException | None) -> None:
        """Call this after the function. It waits for the steps that go on, because the report would void their results."""
        self._has_ended = True
        ended_without_error = error is None or is_suspension(error)
        if self._claim.is_interrupted or not (ended_without_error or isinstance(error, Exception)):
            return
        await self.wait_for_steps(lambda _: True)
        if isinstance(error, Snooze) and not self.control.root.halts:
            with suppress(TrineError):  # The report finds out if the job is lost.
                self.control.interruption = self.control.interruption or await self._count_snooze()
        for halt in self.control.root.halts:
            if halt.why is Why.CANCELLED:
                with suppress(TrineError, StepNotStored):  # The attempt fails in any case.
                    await self._fail_cancelled(halt, ended_without_error)

    async def prepare_snooze(self, branch: Branch) -> None:
        """Lets the functions run again whose failures a branch answers with a snooze. The snooze of a step is no such answer."""
        if branch.halts or INSIDE.get():
            return
        for key in list(branch.failures):
            await self.history.reopen(key)
        if not self._has_ended and (refusal := await self._count_snooze()):
            raise refusal

    async def _count_snooze(self) -> Reject | None:
        """A snooze after a final failure may poll for something else, or wait in vain for that step to run again.

        Only their number tells them apart. The cluster counts them as the failures of a step, which a redrive resets.
        """
        history, failed = self.history, self._last_failed
        if not failed or not history.is_handled(failed) or self._claim.has_advanced:
            return None
        done = sum(line.state == "Done" for line in history.lines.values())
        why = f"no snooze runs step '{failed.name}' again, since a step has followed its failure: raise Snooze inside a step"
        try:
            counter = await history.fail(f"trine:snoozes:{done}", why, SNOOZES_MAX)
        except StepNotStored:
            return Reject(why)
        return Reject(why) if counter.state == "Failed" else None

    def check_outside(self, name: object) -> None:
        outer = INSIDE.get()
        if outer and outer.steps is self:
            raise RuntimeError(f"step '{name}' is inside step '{outer.name}', which a later attempt would skip: put one after the other")

    def check_may_wait(self, branch: Branch, what: str) -> None:
        if branch.is_other_task():
            raise RuntimeError(f"{what} may suspend the job, and is in another task of asyncio: use `job.gather`, or the timeout of `job.wait`")

    async def enter(self, branch: Branch, key: Key) -> wire.StepLine | None:
        """Takes the name of a step, and returns its outcome if it has one."""
        history = self.history
        control = self.control
        name = key.name
        if not isinstance(name, str) or not 0 < len(name.encode()) <= wire.STEP_NAME_BYTES_MAX:
            raise ValueError(f"the name of a step is a text of 1 to {wire.STEP_NAME_BYTES_MAX} bytes, not {name!r:.200}")
        control.check_unwinding()
        control.check_not_halted(branch)
        if history.is_suspended and not history.outcome(key):
            await history.tell_late(name)
            raise Suspended(name)
        if not history.idempotency_prefix:
            await self.read_history(name)
        if key in self.used:
            raise ValueError(f"this job has a step '{name}' already: give each its own name, as in f'{name}:{{number}}'")
        self._use(branch, key)
        return history.outcome(key)

    async def read_history(self, name: str) -> None:
        """Call this for the first step of a run."""
        if wait_ms := await self.history.begin(self.replay.begin):
            self.control.interruption = Snooze(wait_ms / 1000)
            raise Suspended(name)

    def _use(self, branch: Branch, key: Key) -> None:
        self.used.add(key)
        branch.used.append(key)
        self.control.steps_taken += 1
        branch.age_ms = self.history.ages_ms[key] if key in self.history.ranks else 0

    def replay_here(self, branch: Branch, key: Key) -> wire.StepLine | None:
        """Takes a step that is done in the caller's thread, because the way to the event loop takes far longer than its replay.

        Returns None for any other step, and whenever `enter` has something to decide.
        """
        history = self.history
        line = history.lines.get(key) if history.idempotency_prefix and isinstance(key.name, str) else None
        if not line or line.state != "Done" or key in self.used or key in history.early:
            return None
        may_be_stopped = branch.halts or self.control.is_interrupted or sys.exc_info()[1] is not None
        if may_be_stopped or (branch.outer and history.is_abandoned(key, self.repeats.get(key, 0) + 1)):
            return None
        self._use(branch, key)
        self.replay.reach(branch, key)
        return line

    async def settle(self, branch: Branch, run: Run | None = None) -> None:
        """Makes final what has led a branch here, before its next step begins."""
        # After a failure, the branch's other steps have to end first. Another asyncio task waits only for those that have begun. The
        # branch's own task also waits for those that are held up here, so that it compensates after them.
        if branch.task is not asyncio.current_task():
            await self.wait_for_steps(lambda other: other.branch is branch and other.has_begun and bool(branch.failures))
        elif branch.failures:
            await self.wait_for_steps(lambda other: other.branch is branch and other is not run)
        async with self._handling:
            self.control.check_not_halted(branch)
            if self._has_ended:  # The function has not caught the failure, so a redrive has to undo it.
                raise Suspended
            failures = list(branch.failures)
            abandoned = list(branch.abandoned)
            # Calls come first: one may turn out to have been redriven. The task may then take another way, so nothing else is final yet.
            for key in sorted(failures, key=lambda key: key.kind != "Call"):
                if key.kind != "Call":
                    self.control.check_not_halted(branch)
                if self.history.is_handled(key):
                    continue
                entry = await self.history.handle(key)
                if not entry.handled:
                    self.control.halt(branch, Halt(Why.GIVING_UP, key, entry.step.left_ms))
            self.control.check_not_halted(branch)
            await self.history.abandon(abandoned)
            # Other tasks may have appended more during the requests. Those stay for the next step.
            del branch.failures[: len(failures)], branch.abandoned[: len(abandoned)]

    async def wait_for_steps(self, is_awaited: Callable[[Run], bool]) -> None:
        while run := next(filter(is_awaited, list(self._running)), None):
            run.ended = run.ended or asyncio.get_running_loop().create_future()
            # The step's thread may have passed `_end` after the search above and before the future existed. Nobody would complete it then.
            if run in self._running:
                await asyncio.wait([run.ended])

    def check_may_begin(self, branch: Branch) -> None:
        self.control.check_not_halted(branch)
        if self._claim.outcome:
            raise Lost(f"job {self._claim.delivery.id} is {self._claim.outcome}, so it cannot store a step: take the step before that")
        self._claim.hold.check()

    async def _await(self, key: Key, kind: Kind | None, take: Callable[[], Awaitable[wire.StepLine]]) -> tuple[wire.StepLine, Any]:
        """Takes a step that may suspend the job. Returns its outcome and its value."""
        history = self.history
        control = self.control
        branch = self.control.branch
        self.check_outside(key.name)
        try:
            self.check_may_wait(branch, f"step '{key.name}'")
            line = await self.enter(branch, key)
            self.replay.reach(branch, key)
            # The refusal comes before the wait is stored. Otherwise the next attempt could find it over, and go on.
            if key not in history.lines and (lock := lock_of_task()):
                raise RuntimeError(
                    f"step '{key.name}' would release lock '{lock}', because a job that waits holds no lock: "
                    "release the lock before this step, or give the jobs an ordering key"
                )
            is_parallel = branch is not control.root
            if is_parallel and history.is_abandoned(key, self.repeats.get(key, 0) + 1):
                control.halt(branch, Halt(Why.ABANDONED, key))
                control.suspend(branch)
            if line is None or key in history.early:
                if branch.failures or branch.abandoned:
                    await self.settle(branch)
                self.check_may_begin(branch)
                # An inner branch skips the request for a wait that the cluster knows. The root does not: its round trip gives other tasks
                # and threads the time to begin their steps before the suspension, as it did in the first run.
                line = history.lines[key] if is_parallel and key in history.awaited else await take()
            elif line.state == "Failed" and not history.is_handled(key):
                # A queue may still store jobs that were called below feature level 5. The cluster does not notice their redrive.
                line = await take()
            if line.state == "Waiting":
                await self.order.idle()
                control.halt(branch, Halt(Why.CALL if key.kind == "Call" else Why.WAIT, key, line.left_ms))
                control.suspend(branch)
            if line.state == "Failed" and key in self.repeats:
                await self._retry_for_loop(branch, key, line)
            return line, self._value(line, kind) if kind is not None and line.state == "Done" else None
        except BaseException as error:
            control.halt_for(branch, key, error)
            raise

    def _is_alone(self) -> bool:
        """Whether the job's own task takes this step, with no other beside it."""
        return len(self._running) == 1 and self.control.root.task is asyncio.current_task()

    def _start(self, step: str | Step) -> Run:
        run = Run(self, step)
        self.check_outside(run.name)
        self._running.add(run)
        return run

    def _end(self, run: Run) -> None:
        """Any thread may call this."""
        self._running.discard(run)
        if run.ended:
            run.ended.get_loop().call_soon_threadsafe(run.ended.set_result, None)

    async def _enter_run(self, run: Run, function: Callable[..., Any]) -> wire.StepLine | None:
        """The step's outcome, or None if its function has to run."""
        branch, lines = run.branch, self.history.lines
        run.kind, key_as = signature_of_step(function)
        run.key_as = run.key_as or key_as
        line = await self.enter(branch, run.key)
        self.replay.reach(branch, run.key)
        if line:
            if branch.is_other_task():
                await self.order.turn(self.history.ranks.get(run.key, wire.STEPS_MAX))
            if line.state == "Failed" and run.key in self.repeats:
                await self._retry_for_loop(branch, run.key, line)
            return line
        if branch.failures or branch.abandoned:
            await self.settle(branch, run)
        self.check_may_begin(branch)
        if len(lines) + len(self._running) > wire.STEPS_MAX:
            begun = {other.key for other in list(self._running) if other.has_begun}
            if len({run.key, *begun, *lines}) > wire.STEPS_MAX:
                raise StepNotStored(f"step '{run.name}' has not run, because a job may have {wire.STEPS_MAX} steps: go on in a new job")
        run.has_begun = True
        return None

    async def _retry_for_loop(self, branch: Branch, key: Key, failed: wire.StepLine) -> None:
        """For a task that takes a failed step again in a loop: it gets the failure once per attempt so far, and then a new attempt."""
        entry = self.history.entries.get(key)
        extra_rounds = self.repeats[key] - (entry.failures if entry else 0)
        if extra_rounds < 0:
            return
        error = read_failure(parse_failure(failed.value))
        if reopened := await self.history.reopen(key):
            reported = StepFailed(str(error)) if isinstance(error, Reject) else error
            self.control.halt(branch, Halt(Why.RETRY, key, reopened.left_ms, reported))
            self.control.suspend(branch)
        if extra_rounds >= REPEATS_MAX:
            raise Reject(f"step '{key.name}' has no attempt left, but a loop keeps taking it") from error

    def _with_key(self, run: Run, kwargs: dict[str, Any]) -> dict[str, Any]:
        return {run.key_as: f"{self.history.idempotency_prefix}:{run.name}", **kwargs} if run.key_as else kwargs

    async def _store(self, run: Run, value: object) -> wire.StepLine:
        try:
            encoded = write_anyhow(value, run.kind, "its result")
            if len(encoded) > wire.VALUE_BYTES_MAX:
                advice = "store it elsewhere, and return its key"
                raise ValueError(f"its result has {len(encoded)} bytes as JSON, and {wire.VALUE_BYTES_MAX} are allowed: {advice}")
            text = encoded.decode()
            if type(value) not in run.kind.as_is:
                read_stored(json.loads(text), run.kind)  # An outcome is final, so one that cannot be read would fail every attempt.
        except (TypeError, ValueError, RecursionError) as error:
            raise await self._refuse_result(run, f"step '{run.name}' has run, but {error}") from error
        try:
            return await self.history.take(run.name, {"Run": text})
        except StepNotStored as error:
            raise await self._refuse_result(run, str(error)) from error

    async def _refuse_result(self, run: Run, why: str) -> StepNotStored:
        """Stores a fatal failure for a result that cannot be stored. The work is done, so no redrive may repeat it, nor the task undo it."""
        refusal = StepNotStored(f"{why}; rename the step to run it again")
        self.control.interruption = refusal
        await self.history.fail(run.name, write_failure(refusal, is_fatal=True), 1)
        await self.history.handle(run.key)
        return refusal

    async def _fail(self, run: Run, error: Exception) -> wire.StepLine:
        """Counts a failed attempt of a function. Returns the failed step after its last attempt, and otherwise suspends for a retry."""
        claim, control = self._claim, self.control
        # A function may turn its interruption into an ordinary exception.
        is_in_worker = claim.limits is not None
        is_cancelled = not is_in_worker and getattr(asyncio.current_task(), "cancelling", lambda: 0)() > 0
        if isinstance(error, Snooze) or claim.is_interrupted or claim.outcome or is_cancelled or await claim.is_due_to_outage(error):
            raise error
        claim.hold.check()
        if is_in_worker:
            claim.step_traceback = traceback_of(error)
        attempts = 1 if isinstance(error, Reject) else run.attempts
        line = await self.history.fail(run.name, self._write_failure(run, error), attempts)
        if line.state != "Waiting":
            return line
        control.halt(run.branch, Halt(Why.RETRY, run.key, line.left_ms, error))
        control.suspend(run.branch)

    def _write_failure(self, run: Run, error: Exception) -> str:
        text = write_failure(error)
        if self.history.failure_bytes >= FULL_FAILURES_BYTES and (short := write_failure(error, bytes_max=SHORT_FAILURE_BYTES)) != text:
            text = short
            # The task gets the shortened error now too, or it could decide by an attribute that a replay lacks.
            run.error = read_failure(parse_failure(text)).with_traceback(error.__traceback__)
        self.history.failure_bytes += len(text)
        return text

    def _result(self, run: Run, line: wire.StepLine) -> Any:
        if line.state == "Done":
            return self._value(line, run.kind)
        stored = parse_failure(line.value)
        if stored.get("fatal"):
            raise StepNotStored(stored["message"])
        error = read_failure(stored) if run.error is None else run.error
        has_limit = bool(run.attempts or self._claim.attempts_max or stored.get("reject"))
        self._raise_failure(run.branch, run.key, error, has_limit=has_limit)

    def _value(self, line: wire.StepLine, kind: Kind) -> Any:
        """Reads a stored value as the annotated type. An error here is no outcome of the step, so it halts the branch."""
        try:
            value = read_stored(json.loads(line.value), kind) if line.value else None
        except Exception as error:
            raise TypeError(f"the value of step '{line.name}' does not fit {kind}: {error}") from error
        self.note_misfit(line, value, kind)
        return value

    def note_misfit(self, line: wire.StepLine, value: object, kind: Kind) -> None:
        is_replayed = (line.kind, line.name) in self.history.ranks
        # Annotations often leave None out.
        if is_replayed and value is not None and not kind.admitting(type(value)):
            type_name = type(value).__name__
            self.control.misfits[type_name] = f"the value of step '{line.name}' does not fit {kind}: it is of type {type_name}"

    def _raise_failure(self, branch: Branch, key: Key, error: Exception, *, has_limit: bool) -> NoReturn:
        """Gives the task the failure of a function or a call."""
        self.control.raised[id(error)] = Raised(error, key, has_limit, self.control.steps_taken)
        branch.failures.append(key)
        self._last_failed = key
        self.used.discard(key)  # The task may try the step again.
        self.repeats[key] = self.repeats.get(key, 0) + 1
        raise error

    def _note_exception(self, run: Run, error: BaseException) -> None:
        """Records an exception that leaves a step. What a cancellation means depends on how far the step had come."""
        branch = run.branch
        if not isinstance(error, asyncio.CancelledError):
            self.control.halt_for(branch, run.key, error)
        elif line := self.history.outcome(run.key):
            if line.state == "Failed":
                branch.failures.append(run.key)
        elif not run.has_begun:
            self.control.halt_for(branch, run.key, error)
        elif all(halt.why is Why.CANCELLED for halt in branch.halts):
            # If the outcome of another step has caused this, as in a `TaskGroup`, each retry would be cancelled too.
            attempts = 1 if branch.failures or self.order.releasing else run.attempts
            timeout = asyncio.TimeoutError(f"step '{run.name}' was cancelled by its task").with_traceback(error.__traceback__)
            self.control.halt(branch, Halt(Why.CANCELLED, run.key, error=timeout, attempts=attempts))

    async def _fail_cancelled(self, halt: Halt, ended_without_error: bool) -> None:
        """Counts a cancelled function as failed. After its last attempt, a replay follows at once, in which it raises `TimeoutError`."""
        assert halt.error
        # Without a limit, the next delivery would undo the failure before the task has seen it.
        attempts = halt.attempts or self._claim.attempts_max or (DEFAULTS["max_deliveries"] if ended_without_error else 0)
        line = await self.history.fail(halt.key.name, write_failure(halt.error), attempts)
        if line.state == "Waiting":
            halt.why, halt.left_ms = Why.RETRY, line.left_ms
        elif ended_without_error or self.control.root.failures:
            halt.error = None
        elif line.state == "Failed":
            self.control.raised[id(halt.error)] = Raised(halt.error, halt.key, attempts > 0, self.control.steps_taken)
