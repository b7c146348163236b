"""`Job.gather` and `Job.first`: run several branches of a job's function, each of which may have to wait.

    await job.first("payment", {"paid": job.wait("paid"), "late": job.sleep("late", 3600)})

Each branch runs until it *ends*, with a value or an exception, or *halts* at a step that has no outcome yet, such as both steps above in
the first run. Then the call decides for the *outer* branch, which has made it:

| call | returns or raises | otherwise |
| --- | --- | --- |
| `gather` | if all branches have ended, or one has failed and the others only sleep or wait for signals | the outer branch halts too |
| `first` | if a branch has ended; its label is stored as a step, so that a replay runs only that branch | the same |

Once the outermost branch halts, the job is suspended, and a later delivery replays the call. The methods that end in `_here` serve
synchronous tasks: they run the branches one after the other in the caller's thread, and `wait` runs a coroutine on the event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NoReturn

from ..._leases.guards import Acquired, begin_branch, note_acquired
from ..endings import Snooze
from .control import BRANCH, Branch, Halt, Why, is_suspension, weakly
from .history import Key
from .steps import Steps, Wait


@dataclass
class BranchResult:
    """What a branch has returned or raised. That counts only if the branch has not halted."""

    branch: Branch
    value: Any = None
    error: Exception | None = None
    acquired: Sequence[Acquired] = ()
    """The locks that it has taken without a block."""

    @property
    def snooze(self) -> Snooze | None:
        """The `Snooze` that the branch's own code has raised, outside any step."""
        return self.error if isinstance(self.error, Snooze) and not self.branch.halts else None

    @property
    def has_ended(self) -> bool:
        return not self.branch.halts and not self.snooze


class Parallel:
    """One call of `gather` or `first`."""

    def __init__(self, steps: Steps, name: str = "gather") -> None:
        self._steps = steps
        self._control = steps.control
        self._outer = steps.control.branch
        self._name = name
        self._key = Key("Run", name)
        self._results: list[BranchResult] = []

    async def gather(self, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        with self._halting_outer_on_error(branches):
            await self._enter()
            await self._run(branches)
        return await self._join(return_exceptions)

    def gather_here(self, wait: Wait, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        with self._halting_outer_on_error(branches):
            wait(self._enter())
            self._run_here(branches)
        values: list[Any] = wait(self._join(return_exceptions))
        return values

    async def first(self, branches: Mapping[str, Any]) -> tuple[str, Any]:
        self._steps.check_outside(self._name)
        with self._halting_outer_on_error([branches]):
            labels = await self._enter_first(branches)
            await self._run([branches[label] for label in labels])
            label = await self._choose_winner(labels)
        [value] = await self._join(return_exceptions=False)
        return label, value

    def first_here(self, wait: Wait, branches: Mapping[str, Any]) -> tuple[str, Any]:
        self._steps.check_outside(self._name)
        with self._halting_outer_on_error([branches]):
            labels = wait(self._enter_first(branches))
            self._run_here([branches[label] for label in labels])
            label = wait(self._choose_winner(labels))
        [value] = wait(self._join(return_exceptions=False))
        return label, value

    @contextmanager
    def _halting_outer_on_error(self, branches: Iterable[object]) -> Iterator[None]:
        """An exception here, such as a cancellation, is not stored and may not recur in a replay. So no further step may follow it."""
        try:
            yield
        except BaseException as error:
            self._pass_halts_to_outer()
            self._control.halt_for(self._outer, self._key, error)
            raise
        finally:
            _close_unstarted(branches)

    async def _enter(self) -> None:
        """Raises unless the outer branch may start inner ones."""
        outer = self._outer
        self._steps.check_may_wait(outer, self._name)
        self._control.check_unwinding()
        # The inner branches may compensate for a failure that the outer one has caught, so the steps that are still running have to end
        # first.
        if outer.failures:
            await self._steps.wait_for_steps(lambda run: run.branch is outer)
        self._control.check_not_halted(outer)

    async def _enter_first(self, branches: Mapping[str, Any]) -> list[str]:
        """The labels of the branches to run: all of them, or in a replay only the stored winner."""
        if not isinstance(branches, Mapping) or not branches or not all(isinstance(label, str) for label in branches):
            raise TypeError(f"`first` takes one or more branches by their labels, as in {{'paid': ..., 'late': ...}}, not {branches!r:.100}")
        await self._enter()
        line = await self._steps.enter(self._outer, self._key)
        if line is None:
            return list(branches)
        self._steps.thread_order.skip_until(self._key)
        winners = [label for label in branches if line.state == "Done" and label == json.loads(line.value or "null")]
        if not winners:
            raise ValueError(f"step '{self._name}' has chosen {line.value:.100}, which is no branch any more: keep that label, or rename the step")
        return winners

    @contextmanager
    def _new_branch(self, task: asyncio.Task[Any] | None) -> Iterator[BranchResult]:
        """Makes the steps in the block belong to a new branch, and catches its exception or its suspension."""
        outer = self._outer
        branch = Branch(weakly(task), failures=list(outer.failures), abandoned=list(outer.abandoned), outer=outer, after=outer.after)
        result = BranchResult(branch)
        self._results.append(result)
        previous = BRANCH.set((self._control, branch))
        guard = begin_branch()
        try:
            yield result
        except Exception as error:  # noqa: BLE001 - `_join` raises it
            result.error = error
        except (asyncio.CancelledError, KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:
            # A group of exceptions may mix a suspension with other errors. The halt of the branch then decides.
            if not is_suspension(error) and not branch.halts:
                raise
        finally:
            result.acquired = guard.acquired
            guard.end()
            BRANCH.reset(previous)

    async def _run(self, branches: Sequence[Any]) -> None:
        async def run(branch: Any) -> None:
            with self._new_branch(asyncio.current_task()) as result:
                value = branch() if callable(branch) else branch
                result.value = await value if inspect.isawaitable(value) else value
            # When one step of an `asyncio.gather` in the branch fails, the others run on. Their outcomes belong to this branch too.
            if result.branch.failures or not result.branch.only_waits:
                await self._steps.wait_for_steps(lambda run: run.branch is result.branch)

        # With `return_exceptions`, a cancellation waits until each branch has noted it.
        for raised in await asyncio.gather(*map(run, branches), return_exceptions=True):
            if raised:
                raise raised
        self._end_branches()
        await self._steps.order.idle()

    def _run_here(self, branches: Sequence[Any]) -> None:
        for branch in branches:
            with self._new_branch(self._outer.task) as result:
                result.value = branch()
        self._end_branches()

    def _end_branches(self) -> None:
        self._steps.replay.join(self._outer, [result.branch for result in self._results])
        # A branch may return a lock that it has acquired. The outer branch then holds it, and must not wait either.
        for result in self._results:
            for lock in result.acquired:
                note_acquired(lock)

    async def _choose_winner(self, labels: Sequence[str]) -> str:
        """Stores the label of the branch that has ended first, and drops the other results. Suspends if there is no winner yet."""
        steps, outer = self._steps, self._outer
        if steps.history.outcome(self._key):  # This is a replay, in which only the winner has run.
            steps.replay.reach_choice(outer, self._key)
            return labels[0]
        halts = self._halts()
        ended = {label: result for label, result in zip(labels, self._results) if result.has_ended}
        if not ended or any(halt.why is Why.ERROR for halt in halts):
            await self._halt_snoozed()
            self._suspend()
        # Several waits may have ended while the job was suspended. The oldest outcome wins.
        label = max(ended, key=lambda label: ended[label].branch.age_ms)
        winner = ended[label]
        losers = [result.branch for result in self._results if result is not winner]

        if outer.failures or outer.abandoned:
            await steps.settle(outer)
        steps.check_may_begin(outer)
        steps.replay.reach_choice(outer, self._key)
        waits_of_losers = {halt.key for halt in halts}
        waits_of_losers.update(key for loser in losers for key, _ in loser.abandoned)
        # The losers' halts are dropped before the request. A timeout of the task may cancel it after the cluster has applied it. With those
        # halts, the job would snooze for waits that cannot wake it any more. Without them, the attempt fails and is retried.
        self._results = [winner]
        # This comes first: once the winner is stored, no replay runs the losers, and so none could tell the cluster to ignore their waits.
        await steps.history.ignore(waits_of_losers)
        await steps.history.take(self._name, {"Run": json.dumps(label)})
        for loser in losers:  # The task may take their steps again, for example in the next round of a loop.
            steps.used.difference_update(loser.used)
        return label

    async def _halt_snoozed(self) -> None:
        """Halts the branches that have raised `Snooze`. That comes after the others have run, because it may be waiting for their work."""
        for result in self._results:
            if snooze := result.snooze:
                with self._halting_outer_on_error(()):
                    await self._steps.prepare_snooze(result.branch)
                self._control.halt_for(result.branch, self._key, snooze)

    async def _join(self, return_exceptions: bool) -> list[Any]:
        """Returns the values of the branches, raises the first of their errors, or suspends the outer branch."""
        await self._halt_snoozed()
        halts = self._halts()
        errors = [] if return_exceptions else [result.error for result in self._results if result.error is not None]
        # The task may answer an error with compensation. That must not run beside unfinished work, such as a called job, but it need not
        # wait for a signal that may never come.
        has_unfinished_work = any(halt.why not in (Why.WAIT, Why.ABANDONED) for halt in halts)
        must_wait = has_unfinished_work if errors else bool(halts)
        if must_wait or self._control.is_interrupted or self._steps.history.is_suspended:
            self._suspend()
        self._merge_into_outer()
        if self._outer is self._control.root:
            self._steps.replay.pass_losers()
        for halt in halts:
            self._abandon(halt.key)
        if errors:
            raise errors[0]
        return [result.value if result.error is None else result.error for result in self._results]

    def _merge_into_outer(self) -> None:
        outer = self._outer
        branches = [result.branch for result in self._results]
        for branch in branches:
            outer.used += branch.used
            outer.failures += [key for key in branch.failures if key not in outer.failures]
            outer.abandoned += [use for use in branch.abandoned if use not in outer.abandoned]
        # For a `first` around this call, it has ended when the last of its branches did.
        outer.age_ms = min((branch.age_ms for branch in branches if not branch.halts), default=outer.age_ms)

    def _abandon(self, wait: Key) -> None:
        """Goes on without a wait, and frees its name. `Steps.settle` tells the cluster before the next step begins."""
        steps = self._steps
        use = steps.repeats.get(wait, 0) + 1
        steps.repeats[wait] = use
        steps.used.discard(wait)
        self._outer.abandoned.append((wait, use))

    def _halts(self) -> list[Halt]:
        return [halt for result in self._results for halt in result.branch.halts]

    def _pass_halts_to_outer(self) -> None:
        for result in self._results:
            self._outer.used += result.branch.used
            self._outer.halts += result.branch.halts
        self._results = []

    def _suspend(self) -> NoReturn:
        self._pass_halts_to_outer()
        self._control.suspend(self._outer)


def _close_unstarted(values: Iterable[object]) -> None:
    """Closes the coroutines that have not run, such as the losers in a replay. Python would warn that they were never awaited."""
    for value in values:
        if isinstance(value, (dict, tuple)):
            _close_unstarted(value.values() if isinstance(value, dict) else value)
        elif inspect.iscoroutine(value) and inspect.getcoroutinestate(value) == inspect.CORO_CREATED:
            # A nested call that has not started cannot close its own branches.
            if value.__qualname__ in ("Job.gather", "Job.first"):
                _close_unstarted([inspect.getcoroutinelocals(value).get("branches")])
            value.close()
