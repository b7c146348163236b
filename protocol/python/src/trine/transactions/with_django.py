"""Sends at the commit of a Django connection. A send is one of Django's hooks, so it keeps its place among them, and tests can capture it.

`on_commit` alone would send too much or too little, so the first send wraps three things of its connection:

- `commit`, because Django runs the hooks even if Postgres has answered with a rollback;
- the savepoint methods, because Django keeps the hooks of a savepoint that is rolled back by hand;
- the running of the hooks, because Django skips the remaining ones after an exception.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any

from .sends import Sends, Work

# libpq's PQTRANS_INERROR.
ABORTED = 3


def connections() -> list[Any]:
    """The connections of this thread. It does not import Django."""
    db = sys.modules.get("django.db")
    if db is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(db.connections.all(initialized_only=True))


def in_transaction() -> list[Any]:
    """The connections of this thread that are inside `atomic`."""
    return [database for database in connections() if database.in_atomic_block]


def add(database: Any, work: Work) -> None:
    if database.vendor == "postgresql" and getattr(database.commit, "func", None) is not _commit_unless_aborted:
        database.commit = functools.partial(_commit_unless_aborted, database.commit, database)
    hooks = database.run_and_clear_commit_hooks
    if not isinstance(hooks, _Hooks):
        hooks = database.run_and_clear_commit_hooks = _Hooks(database, hooks)
    database.on_commit(_SendHook(hooks, work))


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

    def __init__(self, database: Any) -> None:
        self._database = database
        self._sends = 0
        # The number of sends before each savepoint. One that is missing here is older than all sends that wait.
        self._sends_before: dict[str | None, int] = {}
        self._create, database.savepoint = database.savepoint, self.create
        self._roll_back, database.savepoint_rollback = database.savepoint_rollback, self.roll_back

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

        def is_kept(hook: object) -> bool:
            return not isinstance(hook, _SendHook) or hook.number <= last_kept

        # Each of Django's entries has the savepoints of a hook, and then the hook.
        self._database.run_on_commit = [entry for entry in self._database.run_on_commit if is_kept(entry[1])]

    def _forget_if_idle(self) -> None:
        if not self._database.run_on_commit:
            self._sends_before.clear()


class _Hooks:
    """Runs the hooks of a connection. Django skips the rest after an exception, so this makes up for skipped sends, and raises `NotSent` last."""

    def __init__(self, database: Any, run: Callable[[], None]) -> None:
        self._database, self._run = database, run
        # Collects the sends and their failures while the hooks of a commit run.
        self.sends: Sends | None = None
        self.savepoints = _Savepoints(database)

    def __call__(self) -> None:
        self._database.validate_no_atomic_block()
        own_hooks = [hook for _savepoints, hook, *_ in self._database.run_on_commit if isinstance(hook, _SendHook)]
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


def _commit_unless_aborted(commit: Callable[[], None], database: Any) -> None:
    """Django has no hook before a commit. Its rollback drops the hooks."""
    if database.connection is not None and database.connection.info.transaction_status == ABORTED:
        database.rollback()
    else:
        commit()
