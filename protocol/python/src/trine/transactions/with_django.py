"""Sends at the commit of a Django connection. A send is one of Django's hooks, so it keeps its place among them, and tests can capture it."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from .sends import Sends, Work

# libpq's PQTRANS_INERROR.
ABORTED = 3


def add(owner: Any, work: Work) -> None:
    if owner.vendor == "postgresql" and getattr(owner.commit, "func", None) is not _commit_unless_aborted:
        owner.commit = functools.partial(_commit_unless_aborted, owner.commit, owner)
    if not isinstance(hooks := owner.run_and_clear_commit_hooks, _Hooks):
        hooks = owner.run_and_clear_commit_hooks = _Hooks(owner, hooks)
    owner.on_commit(_SendHook(hooks, work))


class _SendHook:
    def __init__(self, hooks: _Hooks, work: Work) -> None:
        self._hooks, self.work = hooks, work
        self.has_run = False
        self.number = hooks.savepoints.count_send()

    def __call__(self) -> None:
        self.has_run = True
        if sends := self._hooks.sends:
            sends.waiting.append(self.work)
            sends.run()
        else:
            Sends([self.work]).finish()


class _Savepoints:
    """Discards sends at the rollback of any savepoint. Django does that only for the savepoints of `atomic`."""

    def __init__(self, owner: Any) -> None:
        self._owner = owner
        self._sends = 0
        # The number of sends before each savepoint. One that is missing here is older than all sends that wait.
        self._sends_before: dict[str | None, int] = {}
        self._create, owner.savepoint = owner.savepoint, self.create
        self._roll_back, owner.savepoint_rollback = owner.savepoint_rollback, self.roll_back

    def count_send(self) -> int:
        self._forget_if_idle()
        self._sends += 1
        return self._sends

    def create(self) -> str | None:
        sid: str | None = self._create()
        self._sends_before[sid] = self._sends
        self._forget_if_idle()
        return sid

    def roll_back(self, sid: str | None) -> None:
        self._roll_back(sid)
        if sid is None:  # The database has no savepoints, so nothing was undone.
            return
        last_kept = self._sends_before.get(sid, 0)
        entries = self._owner.run_on_commit
        self._owner.run_on_commit = [entry for entry in entries if not isinstance(entry[1], _SendHook) or entry[1].number <= last_kept]

    def _forget_if_idle(self) -> None:
        if not self._owner.run_on_commit:
            self._sends_before.clear()


class _Hooks:
    """Runs the hooks of a connection. Django skips the rest after an exception, so this makes up for skipped sends, and raises `NotSent` last."""

    def __init__(self, owner: Any, run: Callable[[], None]) -> None:
        self._owner, self._run = owner, run
        self.sends: Sends | None = None
        self.savepoints = _Savepoints(owner)

    def __call__(self) -> None:
        self._owner.validate_no_atomic_block()
        own_hooks = [entry[1] for entry in self._owner.run_on_commit if isinstance(entry[1], _SendHook)]
        # A hook may commit a transaction of its own.
        outer = self.sends
        sends = self.sends = outer or Sends()
        try:
            self._run()
        finally:
            self.sends = outer
            sends.waiting.extend(hook.work for hook in own_hooks if not hook.has_run)
            if outer is None:
                sends.finish()


def _commit_unless_aborted(commit: Callable[[], None], owner: Any) -> None:
    """Django has no hook before a commit. Its rollback drops the hooks."""
    if owner.connection is not None and owner.connection.info.transaction_status == ABORTED:
        owner.rollback()
    else:
        commit()
