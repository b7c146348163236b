"""Calls a function after the commit of Django's or SQLAlchemy's transaction, and never if that or a savepoint around the call rolls back.

After a failed statement whose error the program has caught, Postgres answers COMMIT with a rollback and no error. Both frameworks take
that for a commit, so this module checks first.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from . import wire
from .outbox.drivers import in_django_thread, is_a, is_django
from .portal import PORTAL

# libpq's PQTRANS_INERROR.
ABORTED = 3


class Unsent(NamedTuple):
    """A `send` or `send_many` of `NotSent`.

    task: The name of its task.
    jobs: Its messages, with the arguments and options of the call.
    error: What the send has raised. After `Unknown`, or a part of `send_many`, jobs may exist, and `retry` doubles those without a key.
    send: Makes the send again.
    """

    task: str
    jobs: list[wire.Submit]
    error: Exception
    send: Work


class NotSent(Exception):
    """The transaction is committed, but sends `on_commit` have failed. All others are made. `unsent` lists each as `Unsent`."""

    def __init__(self, unsent: list[Unsent]) -> None:
        super().__init__(f"the transaction is committed, but {len(unsent)} of its sends failed, first {unsent[0].task}: {unsent[0].error}")
        self.unsent = unsent

    def retry(self) -> None:
        """Makes the sends again. Raises `NotSent` for those that fail."""
        PORTAL.wait(self.aretry())

    async def aretry(self) -> None:
        """The same in async code."""
        self.unsent = [again for unsent in self.unsent for again in await unsent.send()]
        _report(self.unsent)


Work = Callable[[], Awaitable[list[Unsent]]]


def _report(unsent: list[Unsent]) -> None:
    if unsent:
        raise NotSent(unsent) from unsent[0].error


class Hook(NamedTuple):
    """Both functions keep work for the commit: one in synchronous code, and one in async code."""

    add: Callable[[Work], None]
    aadd: Callable[[Work], Awaitable[None]]


def hook_of(owner: Any) -> Hook:
    if is_django(owner):

        def add(work: Work) -> None:
            if owner.vendor == "postgresql" and getattr(owner.commit, "func", None) is not _commit_unless_aborted:
                owner.commit = functools.partial(_commit_unless_aborted, owner.commit, owner)
            if not isinstance(hooks := owner.run_and_clear_commit_hooks, _Hooks):
                hooks = owner.run_and_clear_commit_hooks = _Hooks(hooks)
            owner.on_commit(lambda: hooks.note(PORTAL.wait(work())))

        return Hook(add, in_django_thread(add))
    if is_a(owner, "sqlalchemy.orm", "scoped_session") or is_a(owner, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        owner = owner()
    if is_a(owner, "sqlalchemy.ext.asyncio", "AsyncSession"):
        # The session commits in a greenlet, which can await in the caller's event loop.
        return _of_session(owner.sync_session, importlib.import_module("sqlalchemy.util").await_only)
    if is_a(owner, "sqlalchemy.orm", "Session"):
        return _of_session(owner, PORTAL.wait)
    raise TypeError(
        f"`on_commit` is a connection of Django or a session of SQLAlchemy, not a {type(owner).__name__}: "
        "nothing else tells of its commit, so use `via`"
    )


class _Hooks:
    """Runs the hooks of a Django connection, and reports failed sends afterwards: an exception in a hook skips the others."""

    def __init__(self, run: Callable[[], None]) -> None:
        self._run = run
        self._unsent: list[Unsent] | None = None

    def __call__(self) -> None:
        unsent: list[Unsent] = []
        outer, self._unsent = self._unsent, unsent
        try:
            self._run()
        finally:
            self._unsent = outer
            # A hook may commit a transaction of its own.
            self.note(unsent)

    def note(self, unsent: list[Unsent]) -> None:
        if self._unsent is None:
            _report(unsent)
        else:
            self._unsent += unsent


def _commit_unless_aborted(commit: Callable[[], None], owner: Any) -> None:
    """Django has no hook before a commit. Its rollback drops the hooks."""
    if owner.connection is not None and owner.connection.info.transaction_status == ABORTED:
        owner.rollback()
    else:
        commit()


def _of_session(session: Any, wait: Callable[[Awaitable[list[Unsent]]], list[Unsent]]) -> Hook:
    def add(work: Work) -> None:
        if "trine" not in session.info:
            session.info["trine"] = _Waiting(session)
        transaction = _innermost(session) or session.begin()
        session.info["trine"].work.setdefault(transaction, []).append(lambda: wait(work()))

    async def aadd(work: Work) -> None:
        add(work)

    return Hook(add, aadd)


def _innermost(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


class _Waiting:
    """The work of one session, by the transaction or savepoint that it depends on."""

    def __init__(self, session: Any) -> None:
        self.work: dict[object, list[Callable[[], list[Unsent]]]] = {}
        self._committed: Any = None
        listen = functools.partial(importlib.import_module("sqlalchemy.event").listen, session)
        listen("before_commit", self._probe)
        listen("after_commit", self._note_commit)
        listen("after_transaction_end", self._end)

    def _probe(self, session: Any) -> None:
        """Makes the commit of an aborted transaction fail. Not every driver tells that state."""
        with suppress(importlib.import_module("sqlalchemy.exc").UnboundExecutionError):
            if any(self.work.values()) and not session.in_nested_transaction() and session.get_bind().dialect.name == "postgresql":
                session.connection().exec_driver_sql("SELECT 1")

    def _note_commit(self, session: Any) -> None:
        """The release of a savepoint comes here too."""
        self._committed = _innermost(session)

    def _end(self, session: Any, transaction: Any) -> None:
        work = self.work.pop(transaction, [])
        if transaction is not self._committed:
            return
        self._committed = None
        if transaction.nested:
            self.work.setdefault(_innermost(session), []).extend(work)
        else:
            _report([unsent for call in work for unsent in call()])
