"""Checks the permissions of a Celery worker, so that it starts no task whose result it cannot store.

The broker and the result backend each have a URL, and so may have different identities or clusters. Each has its own check.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import celery.app.task  # type: ignore[import-untyped]

from .._client.client import Caller
from .._reporting.permissions import Checker, Use
from .._runtime.background import detached
from ..errors import TrineError
from .backend import Backend
from .process import LOG, caller_of, client_loop
from .url import parse


class _Checker(Checker):
    def __init__(self, caller: Caller, uses: Callable[[], list[Use]]) -> None:
        super().__init__(caller, LOG)
        self._uses = uses

    async def _survey(self) -> tuple[set[str], list[Use]]:
        uses = self._uses()
        return await self._ask(use.line for use in uses), uses

    async def keep_checking(self) -> None:
        while True:
            await self.check_when_due()


class Permissions:
    """The coroutines run in the client's thread, and the rest in the consumer's."""

    def __init__(self, app: Any) -> None:
        self._app = app
        broker, backend = app.connection_for_read().transport.broker, app.backend
        self._prefix = broker.url.prefix
        self._of_broker = _Checker(broker.caller, self._broker_uses)
        self._of_backend: _Checker | None = None
        self._checking: list[asyncio.Task[None]] = []
        if isinstance(backend, Backend):
            self._backend_url = backend.url
            self._of_backend = _Checker(caller_of(parse(backend.url)), self._backend_uses)
            results, chords = (prefix.decode() for prefix in (backend.get_key_for_task("*"), backend.chord_keyprefix))
            self._write, self._read, self._chords = f"cache:write {results}", f"cache:read {results}", f"cache:read,write {chords}*"
            self._of_backend.warnings = self._of_broker.warnings
            keeps = [self._uses_backend(task) and not task.ignore_result for name, task in app.tasks.items() if not name.startswith("celery.")]
            self._do_all_keep = bool(keeps) and all(keeps)
            self._needed = {self._write} if any(keeps) else set()

    async def start(self) -> None:
        """Raises `Forbidden` if the worker can run none of its tasks. Further calls do nothing."""
        if self._checking:
            return
        for checker in filter(None, (self._of_broker, self._of_backend)):
            with suppress(TrineError):
                await checker.check()
            self._checking.append(detached(checker.keep_checking()))
        queues = self._queues()
        if queues and not any(self.may_take(self._prefix + queue.name) for queue in queues):
            raise self._of_broker.unfit()
        if self._of_backend and self._do_all_keep and self._write in self._of_backend.missing:
            raise self._of_backend.unfit()

    async def stop(self) -> None:
        for task in self._checking:
            task.cancel()

    def may_take(self, queue: str) -> bool:
        return f"queue:take {queue}" not in self._of_broker.missing

    def is_undecided(self, request: Any) -> bool:
        """Whether the task has to wait for the first check, which has met an outage."""
        return bool(self._of_backend and not self._of_backend.is_checked and self._lines_of(request))

    def missing_for(self, request: Any) -> str | None:
        """A line without which the task's outcome cannot be stored."""
        checker = self._of_backend
        if not checker or not checker.missing:
            return None
        line = next((line for line in self._lines_of(request) if line in checker.missing), None)
        if line and line not in self._needed:
            self._needed.add(line)
            client_loop().call_soon_threadsafe(checker.check_soon)
        return line

    def _uses_backend(self, task: Any) -> bool:
        return isinstance(task.backend, Backend) and task.backend.url == self._backend_url

    def _lines_of(self, request: Any) -> list[str]:
        if not self._uses_backend(request.task):
            return []
        lines = [self._chords] if request.chord else []
        ignores = request.request_dict.get("ignore_result")
        # Older versions of Celery do not let a sender ask for a result that the task ignores.
        if ignores is None or (not ignores and not hasattr(celery.app.task, "get_actual_ignore_result")):
            ignores = request.task.ignore_result
        if not ignores:
            lines.append(self._write)
            if request.task.track_started or request.request_dict.get("retries"):  # The result replaces an earlier state.
                lines.append(self._read)
        return lines

    def _queues(self) -> list[Any]:
        return list(self._app.amqp.queues.consume_from.values())

    def _broker_uses(self) -> list[Use]:
        uses = []
        for queue in self._queues():
            if not queue.auto_delete:  # Such a queue may be the listener of a topic, which has another name.
                name = self._prefix + queue.name
                uses.append(Use(f"queue:take {name}", f"all tasks of '{name}'", is_needed=True))
                uses.append(Use(f"queue:send {name}", f"retries and chains in '{name}'"))
                uses.append(Use(f"queue:look {name}", f"the visibility timeout of '{name}'"))
                if queue.exchange and queue.exchange.name:
                    uses.append(Use(f"cache:read,write {self._prefix}celery-bindings:{queue.exchange.name}", f"declaring '{name}'"))
        return uses

    def _backend_uses(self) -> list[Use]:
        purposes = {self._write: "tasks with a result", self._read: "results after a retry or `track_started`", self._chords: "chords"}
        return [Use(line, purpose, line in self._needed) for line, purpose in purposes.items()]
