"""`gather` and `first`: runs each branch until it ends or halts, and joins them. In a thread, the branches run one after the other."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, NoReturn

from ..endings import Snooze
from .control import BRANCH, Branch, Why, is_suspension, weakly
from .history import Key
from .steps import Steps, Wait


@dataclass
class End:
    """How a branch has ended, unless it has halted."""

    branch: Branch
    value: Any = None
    error: Exception | None = None

    @property
    def snooze(self) -> Snooze | None:
        return self.error if isinstance(self.error, Snooze) and not self.branch.halts else None


class Parallel:
    """One call of `gather` or `first`."""

    def __init__(self, steps: Steps, name: str = "gather") -> None:
        self._steps = steps
        self._control = steps.control
        self._outer = steps.control.branch
        self._name = name
        self._key: Key = ("Run", name)
        self._ends: list[End] = []

    async def gather(self, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        with self._halting(branches):
            await self._enter()
            await self._run(branches)
        return await self._join(return_exceptions)

    def gather_here(self, wait: Wait, branches: Sequence[Any], return_exceptions: bool) -> list[Any]:
        with self._halting(branches):
            wait(self._enter())
            self._run_here(branches)
        values: list[Any] = wait(self._join(return_exceptions))
        return values

    async def first(self, branches: Mapping[str, Any]) -> tuple[str, Any]:
        self._steps.check_outside(self._name)
        with self._halting([branches]):
            labels = await self._enter_first(branches)
            await self._run([branches[label] for label in labels])
            label = await self._choose(labels)
        [value] = await self._join(False)
        return label, value

    def first_here(self, wait: Wait, branches: Mapping[str, Any]) -> tuple[str, Any]:
        self._steps.check_outside(self._name)
        with self._halting([branches]):
            labels = wait(self._enter_first(branches))
            self._run_here([branches[label] for label in labels])
            label = wait(self._choose(labels))
        [value] = wait(self._join(False))
        return label, value

    @contextmanager
    def _halting(self, branches: Iterable[object]) -> Iterator[None]:
        """Halts the outer branch at an exception that is no outcome of the inner ones."""
        try:
            yield
        except BaseException as error:
            self._take_halts()
            self._control.halt_for(self._outer, self._key, error)
            raise
        finally:
            _close_unstarted(branches)

    async def _enter(self) -> None:
        outer = self._outer
        self._steps.check_may_wait(outer, self._name)
        self._control.check_unwinding()
        if outer.failures:
            await self._steps.wait_for_steps(lambda run: run.branch is outer)
        self._control.check_not_halted(outer)

    async def _enter_first(self, branches: Mapping[str, Any]) -> list[str]:
        """The labels of the branches to run."""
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
    def _branch(self, task: asyncio.Task[Any] | None) -> Iterator[End]:
        outer = self._outer
        end = End(Branch(weakly(task), list(outer.failures), list(outer.abandoned)))
        self._ends.append(end)
        before = BRANCH.set((self._control, end.branch))
        try:
            yield end
        except Exception as error:  # noqa: BLE001 - `_join` raises it
            end.error = error
        except BaseException as error:
            if not is_suspension(error) and (isinstance(error, (asyncio.CancelledError, KeyboardInterrupt, SystemExit)) or not end.branch.halts):
                raise
        finally:
            BRANCH.reset(before)

    async def _run(self, branches: Sequence[Any]) -> None:
        async def run(branch: Any) -> None:
            with self._branch(asyncio.current_task()) as end:
                value = branch() if callable(branch) else branch
                end.value = await value if inspect.isawaitable(value) else value
            if end.branch.failures or not end.branch.only_waits:
                await self._steps.wait_for_steps(lambda run: run.branch is end.branch)

        # With `return_exceptions`, a cancellation waits until each branch has noted it.
        for raised in await asyncio.gather(*map(run, branches), return_exceptions=True):
            if raised:
                raise raised
        await self._steps.order.idle()

    def _run_here(self, branches: Sequence[Any]) -> None:
        for branch in branches:
            with self._branch(self._outer.task) as end:
                end.value = branch()

    async def _choose(self, labels: Sequence[str]) -> str:
        """Stores the winner, and leaves only its end."""
        steps, outer = self._steps, self._outer
        if steps.history.outcome(self._key):
            return labels[0]
        halts = [halt for end in self._ends for halt in end.branch.halts]
        ended = [(label, end) for label, end in zip(labels, self._ends) if not end.branch.halts and not end.snooze]
        if not ended or any(halt.why is Why.ERROR for halt in halts):
            await self._halt_snoozed()
            self._suspend()
        label, winner = max(ended, key=lambda candidate: candidate[1].branch.age_ms)
        if outer.failures or outer.abandoned:
            await steps.settle(outer)
        steps.check_may_begin(outer)
        losers = [end.branch for end in self._ends if end is not winner]
        left_behind = [key for loser in losers for key, _ in loser.abandoned]
        await steps.history.ignore({*(halt.key for halt in halts), *left_behind})
        await steps.history.take(self._name, {"Run": json.dumps(label)})
        for loser in losers:
            steps.used.difference_update(loser.used)
        self._ends = [winner]
        return label

    async def _halt_snoozed(self) -> None:
        """A snooze is no outcome of its branch. It takes effect only after the other branches, because it may be waiting for their work."""
        for end in self._ends:
            if snooze := end.snooze:
                with self._halting(()):
                    await self._steps.prepare_snooze(end.branch)
                self._control.halt_for(end.branch, self._key, snooze)

    async def _join(self, return_exceptions: bool) -> list[Any]:
        await self._halt_snoozed()
        steps, outer, ends = self._steps, self._outer, self._ends
        halts = [halt for end in ends for halt in end.branch.halts]
        errors = [end.error for end in ends if end.error is not None and not return_exceptions]
        # Compensation must not run beside unfinished work, but it need not wait for a signal that may never come.
        is_working = any(halt.why not in (Why.WAIT, Why.ABANDONED) for halt in halts)
        if is_working or (halts and not errors) or self._control.is_interrupted or steps.history.is_suspended:
            self._suspend()
        for end in ends:
            outer.used += end.branch.used
            outer.failures += [key for key in end.branch.failures if key not in outer.failures]
            outer.abandoned += [use for use in end.branch.abandoned if use not in outer.abandoned]
        for halt in halts:
            steps.repeats[halt.key] = steps.repeats.get(halt.key, 0) + 1
            steps.used.discard(halt.key)
            outer.abandoned.append((halt.key, steps.repeats[halt.key]))
        outer.age_ms = min((end.branch.age_ms for end in ends if not end.branch.halts), default=outer.age_ms)
        if errors:
            raise errors[0]
        return [end.value if end.error is None else end.error for end in ends]

    def _take_halts(self) -> None:
        for end in self._ends:
            self._outer.used += end.branch.used
            self._outer.halts += end.branch.halts
        self._ends = []

    def _suspend(self) -> NoReturn:
        self._take_halts()
        self._control.suspend(self._outer)


def _close_unstarted(values: Iterable[object]) -> None:
    """Python warns of a coroutine that was never awaited, such as a loser in a replay."""
    for value in values:
        if isinstance(value, (dict, tuple)):
            _close_unstarted(value.values() if isinstance(value, dict) else value)
        elif inspect.iscoroutine(value) and inspect.getcoroutinestate(value) == inspect.CORO_CREATED:
            if value.__qualname__ in ("Job.gather", "Job.first"):
                _close_unstarted([inspect.getcoroutinelocals(value).get("branches")])
            value.close()
