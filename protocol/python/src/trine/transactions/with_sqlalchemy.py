"""Sends at the commit of a SQLAlchemy session.

The session's events are not enough: a listener is skipped if an earlier one raises, none can be added while its event runs, and none can
protect the COMMIT from a cancellation. So this wraps methods of the one transaction that has sends, and reads its private state.

Each transaction or savepoint with sends gets a `_Waiting`. When it closes after a rollback, its sends are dropped. After a commit, a
savepoint passes them to its parent, and the outermost transaction makes them. In autocommit mode, a send counts as committed once the
session has flushed the objects that came before it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NamedTuple

from ..outbox.drivers import sqlalchemy_write
from .sends import Sends, Work, log, outlast_cancellation

# ruff: noqa: SLF001

# A cancelled request waits this long for the answer to its COMMIT.
COMMIT_GRACE_S = 10.0

# A connection, and the name of one of its savepoints.
_Savepoint = tuple[Any, str]


class _Held(NamedTuple):
    """A send and the savepoints around it. A session does not know of those that were begun on its connection."""

    work: Work
    savepoints: set[_Savepoint]


def add(owner: Any, work: Work) -> None:
    if not _hold(owner, work):
        Sends([work]).finish()


async def aadd(owner: Any, work: Work) -> None:
    if not _hold(owner, work):
        await Sends([work]).afinish()


def _hold(owner: Any, work: Work) -> bool:
    """Keeps a send for the session's innermost transaction. Returns False if there is no commit to wait for."""
    session = getattr(owner, "sync_session", owner)
    transaction = session.get_nested_transaction() or session.get_transaction()
    is_autocommit = _is_autocommit(session)
    has_earlier_sends = hasattr(transaction, "trine_waiting")
    if is_autocommit and not (has_earlier_sends or _needs_flush(session)):
        return False
    waiting = _waiting_of(transaction or session.begin(), is_async=session is not owner)
    waiting.work.append(_Held(work, set(_open_savepoints(session))))
    if is_autocommit:
        waiting.follow_flushes()
    return True


def _needs_flush(session: Any) -> bool:
    return not session._is_clean()


def _connections(transaction: Any) -> set[Any]:
    return {connection for connection, *_ in transaction._connections.values()} if transaction else set()


def _open_savepoints(session: Any) -> Iterator[_Savepoint]:
    for connection in _connections(session.get_transaction()):
        nested = connection.get_nested_transaction()
        while nested:
            yield connection, nested._savepoint
            nested = nested._previous_nested


def _probe(connections: Iterable[Any]) -> None:
    """Raises if a transaction is aborted. Not every driver tells that state."""
    for connection in connections:
        if connection.dialect.name == "postgresql" and connection.in_transaction():
            connection.exec_driver_sql("SELECT 1")


def _is_autocommit(session: Any) -> bool:
    """Whether autocommit is on wherever the session may write. A replica in autocommit mode says nothing about its primary."""
    connections = _connections(session.get_transaction())
    if session.in_nested_transaction() or not all(map(_commits_each_statement, connections)):
        return False
    # SQLAlchemy 2.0 has only the private name.
    binds = set((session.binds if hasattr(session, "binds") else session._Session__binds).values())
    with suppress(Exception):  # A session may have no default, or a router that needs a mapper.
        binds.add(session.get_bind(clause=sqlalchemy_write()))
    engines_in_use = {connection.engine for connection in connections}
    return bool(binds) and all(bind.engine in engines_in_use or _commits_each_statement(bind) for bind in binds)


def _commits_each_statement(bind: Any) -> bool:
    """Whether an engine or a connection is in autocommit mode."""
    # With SQLite, it is usual to turn the driver's transactions off, and to send BEGIN from a listener.
    if bind.dialect.name == "sqlite" and list(bind.dispatch.begin):
        return False
    level = bind.get_execution_options().get("isolation_level") or bind.dialect._on_connect_isolation_level
    driver = getattr(bind, "_dbapi_connection", None)
    return str(level).upper() == "AUTOCOMMIT" or getattr(driver, "autocommit", None) is True


def _waiting_of(transaction: Any, *, is_async: bool) -> _Waiting:
    if not hasattr(transaction, "trine_waiting"):
        outer = _waiting_of(transaction.parent, is_async=is_async) if transaction.parent else None
        transaction.trine_waiting = _Waiting(transaction, outer, is_async)
    waiting: _Waiting = transaction.trine_waiting
    return waiting


class _Waiting:
    """The sends that depend on one transaction or savepoint."""

    def __init__(self, transaction: Any, outer: _Waiting | None, is_async: bool) -> None:
        self.work: list[_Held] = []
        self._protected: set[Any] = set()
        self._rolled_back: set[_Savepoint] = set()
        self._transaction = transaction
        self._outer = outer
        self._is_async = is_async
        self._sqlalchemy = sys.modules["sqlalchemy"]
        # In autocommit mode: so many of the sends have their data stored, however the transaction ends.
        self._stored: int | None = None
        self._cancellation: asyncio.CancelledError | None = None
        self._undo = ExitStack()
        # The first send may come from a listener, when it is too late to wrap the commit.
        is_committing = transaction._next_state.name != "ANY"
        if is_committing:
            self._probe_joined()
        self._wrap(transaction, "commit", self._commit)
        self._wrap(transaction, "close", self._close)
        if outer is None:
            self._wrap(transaction, "_connection_for_bind", lambda connect, *args, **kwargs: self._protect(connect(*args, **kwargs)))
            for connection in _connections(transaction):
                self._protect(connection)

    def _wrap(self, owner: object, method: str, wrapper: Callable[..., object]) -> None:
        """Replaces a method of one object until the transaction closes. The wrapper gets the original as its first argument."""
        setattr(owner, method, partial(wrapper, getattr(owner, method)))
        self._undo.callback(delattr, owner, method)

    def _listen(self, target: object, name: str, listener: Callable[..., object]) -> None:
        self._sqlalchemy.event.listen(target, name, listener)
        self._undo.callback(self._sqlalchemy.event.remove, target, name, listener)

    def follow_flushes(self) -> None:
        """For autocommit mode: from now on, each flush marks the sends before it as committed."""
        session = self._transaction.session

        def note_flush(*_: object) -> None:
            self._stored = len(self.work)

        if self._stored is None:
            self._stored = 0
            self._listen(session, "after_flush_postexec", note_flush)
        if not _needs_flush(session):
            note_flush()

    def _is_in(self, state: str) -> bool:
        return bool(self._transaction._state.name == state)

    def _probe_joined(self) -> None:
        """Probes the connections with an outer transaction, to which the session sends no COMMIT."""
        if self._outer is None and self._is_in("ACTIVE"):
            _probe({connection for connection, _, should_commit, _ in self._transaction._connections.values() if not should_commit})

    def _protect(self, connection: Any) -> Any:
        """Wraps the COMMIT of a connection, and notes which of its savepoints are rolled back."""
        if connection not in self._protected:
            self._protected.add(connection)
            self._listen(connection, "rollback_savepoint", lambda _connection, name, _context: self._rolled_back.add((connection, name)))
        if "_commit_impl" not in vars(connection):
            self._wrap(connection, "_commit_impl", partial(self._commit_connection, connection))
        return connection

    def _commit_connection(self, connection: Any, commit: Callable[[], None]) -> None:
        """Checks that no transaction is aborted, and commits. The check comes only now, since the session's listeners and its last flush
        can still abort the transaction.
        """
        try:
            if self.work:
                _probe(self._protected)
        except BaseException:
            connection._rollback_impl()  # SQLAlchemy assumes that a failed COMMIT has ended the transaction.
            raise
        if connection.dialect.is_async:
            self._commit_despite_cancellation(commit)
        else:
            commit()

    def _commit_despite_cancellation(self, commit: Callable[[], None]) -> None:
        """A COMMIT that is on its way may take effect, so the cancellation has to wait for its answer and for the sends."""
        util = self._sqlalchemy.util
        committing = asyncio.ensure_future(util.greenlet_spawn(commit))
        cancellation = util.await_only(outlast_cancellation(committing, COMMIT_GRACE_S))
        if committing.cancelled():
            log.error("a cancelled COMMIT got no answer and may have taken effect, but these are not sent: %s", [work.task for work, _ in self.work])
        if cancellation and (committing.cancelled() or committing.exception()):
            raise cancellation
        self._cancellation = self._cancellation or cancellation
        committing.result()

    def _commit(self, commit: Callable[..., None], *args: Any, **kwargs: Any) -> None:
        if self.work:
            self._probe_joined()
        try:
            commit(*args, **kwargs)
        finally:
            # A listener has raised after the commit, so SQLAlchemy has not closed the transaction.
            if self._is_in("COMMITTED"):
                self._release()

    def _close(self, close: Callable[..., None], *args: Any, **kwargs: Any) -> None:
        # A flush has an inner transaction that is no savepoint. Its failure rolls the outer one back.
        is_flush = self._outer is not None and not self._transaction.nested
        if not (self._is_in("COMMITTED") or is_flush):
            del self.work[self._stored or 0 :]
        self._undo.close()
        try:
            # The connection goes back to its pool first, since the sends may have to wait.
            close(*args, **kwargs)
        finally:
            self._release()

    def _release(self) -> None:
        """Passes the remaining sends to the outer transaction, or makes them. Then raises a cancellation that the COMMIT has held back."""
        held, self.work = self.work, []
        work = [send.work for send in held if send.savepoints.isdisjoint(self._rolled_back)]
        cancellation, self._cancellation = self._cancellation, None
        if self._outer:
            self._outer.work += held
        elif work and self._is_async:
            # The session commits in a greenlet, which can await in the caller's event loop.
            self._sqlalchemy.util.await_only(Sends(work).afinish())
        else:
            Sends(work).finish()
        if cancellation:
            raise cancellation
