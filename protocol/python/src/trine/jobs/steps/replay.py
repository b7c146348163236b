"""Knows how far a run has come in the steps of earlier runs, which decides `Job.patched`, and which events are new.

Code outside steps runs again in each replay, and must not emit again. So while stored steps remain that this run has not reached, its
events are *held* by their branch:

| the branch next | its events |
| --- | --- |
| reaches a stored step | are skipped, because an earlier run has stored them before that step |
| reaches a new step, or ends | are sent |

Such an event has `after NAME` as its step, for the step that its branch has reached last.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from .control import Branch, Control
from .emitter import Emitted, Emitter
from .history import Key, StoredSteps

PRIVATE_PREFIX = "trine:"
PATCH_PREFIX = "trine:patched:"


class Replay:
    def __init__(self, history: StoredSteps, control: Control) -> None:
        self._history = history
        self._control = control
        # The stored steps that this run has not reached.
        self.remaining: set[Key] = set()
        # The stored steps in the order of their first use, as far as `pass_losers` has not gone through them.
        self._unpassed: Iterator[Key] = iter(())
        self._passed: set[Key] = set()
        self._choices: list[Key] = []
        # By their step, the skipped events beside which another may still be sent. See `_send`.
        self._skipped: dict[str, list[Emitted]] = {}

    def begin(self) -> None:
        """Call this once the stored steps are read."""
        reached = (key for key in self._history.lines if key not in self._history.early)
        stored = [key for key in reached if not key.name.startswith(PRIVATE_PREFIX) or key.name.startswith(PATCH_PREFIX)]
        self.remaining = set(stored)
        self._unpassed = iter(stored)

    def reach(self, branch: Branch, key: Key, *, is_still_replaying: bool = False) -> None:
        """Notes a step of a branch, before it is stored. For a step with an outcome, any thread may call this."""
        history = self._history
        if key in self.remaining:
            self.remaining.discard(key)
            self._skip_held(branch)
        elif history.emitter and (key not in history.lines or key in history.early) and not is_still_replaying:
            self.send_held(branch)
        branch.after = key.name
        if self._skipped and not branch.outer:
            step = _step_of(branch)
            self._skipped = {step: self._skipped[step]} if step in self._skipped else {}

    def reach_choice(self, branch: Branch, key: Key) -> None:
        """Like `reach`, for a `first` whose branches have run."""
        if key in self.remaining:
            self._choices.append(key)
        self.reach(branch, key)

    def join(self, outer: Branch, branches: Sequence[Branch]) -> None:
        """Lets a branch go on where its inner ones have stopped."""
        before = outer.after
        for branch in branches:
            outer.held += branch.held
            if branch.after != before:
                outer.after = branch.after

    def pass_losers(self) -> None:
        """Call this when the root goes on after its inner branches. A replay skips the losers of a choice, whose steps are older than it."""
        while self._choices:
            choice = self._choices.pop()
            while choice not in self._passed:
                key = next(self._unpassed)
                self._passed.add(key)
                self.remaining.discard(key)

    def emit(self, branch: Branch, inside: str | None, value: bytes) -> Emitter:
        """inside: The name of the step whose function emits the value."""
        emitter = self._emitter()
        emitter.check()
        if inside is not None:
            emitter.add(Emitted(inside, value))
        else:
            branch.held.append(Emitted(_step_of(branch), value))
            if not self.remaining:
                self.send_held(branch)
        return emitter

    def part(self, branch: Branch, inside: str | None) -> str | None:
        """The step that an event would have here; None if it would be held. The arguments are those of `emit`."""
        if inside is not None:
            return inside
        if self.remaining:
            return None
        self.send_held(branch)
        return _step_of(branch)

    def send_held(self, branch: Branch) -> None:
        """Sends the events of a branch, after those of the branches around it."""
        if branch.outer:
            self.send_held(branch.outer)
        if branch.held:
            held, branch.held = branch.held, []
            for event in held:
                self._send(event)

    def _skip_held(self, branch: Branch) -> None:
        if branch.outer:
            self._skip_held(branch.outer)
        if branch.held:
            held, branch.held = branch.held, []
            for event in held:
                self._skipped.setdefault(event.step, []).append(event)

    def _send(self, event: Emitted) -> None:
        """Branches may emit after the same step. The cluster restarts all events of that step at the first one that this run sends.

        So those that the run has skipped have to come again too.
        """
        emitter = self._emitter()
        for skipped in self._skipped.pop(event.step, ()):
            emitter.add(skipped)
        emitter.add(event)

    def _emitter(self) -> Emitter:
        history = self._history
        history.emitter = history.emitter or Emitter(history, self._control.interrupt)
        return history.emitter


def _step_of(branch: Branch) -> str:
    return f"after {branch.after}" if branch.after else ""
