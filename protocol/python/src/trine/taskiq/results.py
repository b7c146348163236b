"""taskiq's result backend, in Trine's cache."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar

from pydantic import BaseModel
from taskiq import AsyncResultBackend, TaskiqResult
from taskiq.abc.serializer import TaskiqSerializer
from taskiq.depends.progress_tracker import TaskProgress
from taskiq.exceptions import ResultGetError
from taskiq.serializers import JSONSerializer

from .. import wire
from .._leases.hold import Duration, ms
from ..app import Trine
from ..cache import repeated
from ..errors import NotDone, Refused, Unknown
from ..jobs.reasons import cut, describe
from .cluster import client_and_prefix
from .joining import Joining

R = TypeVar("R")

log = logging.getLogger("trine.taskiq")

JOINED_BYTES_MAX = 65_536


async def _repeat(report: Callable[[], Awaitable[None]]) -> None:
    """Outlasts a cluster that is away, so that the task does not run again. taskiq acknowledges a message even if its result is not stored."""
    await repeated(report, math.inf, (NotDone, Unknown))


class NoResult(ResultGetError):
    """The task has no result yet, or none any more."""

    __template__ = "task {task_id} has no result yet, or none any more"
    task_id: str


class TrineResultBackend(AsyncResultBackend[R]):
    """Keeps the results and the progress of tasks in the cache, on a majority of the nodes.

    t: A client, or a URL, whose prefix then comes before `prefix`. `shutdown` closes its connections.
    keep: They expire after this time, by default a day; 0 for no limit.
    prefix: The start of their keys.
    serializer: One of taskiq's; by default JSON.
    """

    def __init__(self, t: Trine | str, *, keep: Duration = 86_400, prefix: str = "taskiq:", serializer: TaskiqSerializer | None = None) -> None:
        if ms(keep) > wire.TTL_MS_MAX:
            raise ValueError(f"keep is {keep}, up to {wire.TTL_MS_MAX // 1000} seconds are allowed")
        self._t, of_url = client_and_prefix(t)
        self._keep = keep
        self._prefix = of_url + prefix
        self._serializer = serializer or JSONSerializer()
        self._writes = Joining[tuple[str, bytes]](lambda pairs: self._t.cache.set_many(dict(pairs), ttl=keep))

    async def set_result(self, task_id: str, result: TaskiqResult[R]) -> None:
        """Stores the result, or else an error that tells whoever waits why there is none."""
        try:
            await _repeat(lambda: self._store("result", task_id, result))
        except (NotDone, Unknown):
            raise
        except Exception as error:  # noqa: BLE001 - a serializer may raise anything
            had = "has run" if result.error is None else f"has failed with {cut(describe(result.error))}"
            why = ValueError(f"the task {had}, but its result cannot be stored: {cut(describe(error))}")
            log.error("task %s: %r", task_id, why)
            instead = TaskiqResult(is_err=True, return_value=None, execution_time=result.execution_time, error=why)
            await _repeat(lambda: self._store("result", task_id, instead))

    async def is_result_ready(self, task_id: str) -> bool:
        return await self._read("result", task_id) is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[R]:
        stored = await self._read("result", task_id)
        if stored is None:
            raise NoResult(task_id=task_id)
        result: TaskiqResult[R] = TaskiqResult.model_validate(self._serializer.loadb(stored))
        if not with_logs:
            result.log = None
        return result

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        await self._store("progress", task_id, progress)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        stored = await self._read("progress", task_id)
        return None if stored is None else TaskProgress.model_validate(self._serializer.loadb(stored))

    async def shutdown(self) -> None:
        await self._t.close()

    async def _store(self, kind: str, task_id: str, value: BaseModel) -> None:
        stored = self._serializer.dumpb(value.model_dump(mode="json"))
        key = f"{self._prefix}{kind}:{task_id}"
        if len(stored) <= JOINED_BYTES_MAX:
            with suppress(Refused):  # That may concern another task's value.
                await self._writes.send((key, stored))
                return
        await self._t.cache.set(key, stored, ttl=self._keep, through=True)

    async def _read(self, kind: str, task_id: str) -> bytes | None:
        return await self._t.cache.get(f"{self._prefix}{kind}:{task_id}")
