"""Sends after the commit of Django's or SQLAlchemy's transaction, and never if that or a savepoint around the call rolls back.

After a failed statement whose error the program has caught, Postgres answers COMMIT with a rollback and no error. Both frameworks take
that for a commit, so this package checks first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from ..outbox.drivers import in_django_thread, is_a, is_django
from . import with_django, with_sqlalchemy
from .sends import NotSent, Unsent, Work

__all__ = ["Hook", "NotSent", "Unsent", "Work", "hook_of"]


class Hook(NamedTuple):
    """Both functions keep work for the commit: one in synchronous code, and one in async code."""

    add: Callable[[Work], None]
    aadd: Callable[[Work], Awaitable[None]]


def hook_of(owner: Any) -> Hook:
    if is_django(owner):
        add = partial(with_django.add, owner)
        return Hook(add, in_django_thread(add))
    if is_a(owner, "sqlalchemy.orm", "scoped_session") or is_a(owner, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        owner = owner()
    if is_a(owner, "sqlalchemy.orm", "Session") or is_a(owner, "sqlalchemy.ext.asyncio", "AsyncSession"):
        return Hook(partial(with_sqlalchemy.add, owner), partial(with_sqlalchemy.aadd, owner))
    raise TypeError(
        f"`on_commit` is a connection of Django or a session of SQLAlchemy, not a {type(owner).__name__}: "
        "nothing else tells of its commit, so use `via`"
    )
