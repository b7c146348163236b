"""What a worker may do: which queues it takes from, and for which of them it can store results.

A result is stored in a job's *record*, a key under the tag of its queue. Partition 0 has that tag too, and each further one has its own.
Partitions may be added at any time. So unless one line covers them all, the worker asks for each that there can be.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

from .. import wire
from .._reporting.permissions import RECHECK_S, Checker, Use
from ..app import Trine
from ..jobs.partitions import Partitions, partition_names
from ..placement import partition, tag_of
from ..tasks import Task
from .logs import log


class Permissions(Checker):
    def __init__(self, t: Trine, queues: Sequence[str]) -> None:
        super().__init__(t.caller, log)
        self._t = t
        self._queues = {queue: Partitions(t.caller, queue) for queue in queues}
        self._groups = 0
        # The queues in which a job with `keep` was declined. Its task may name another queue.
        self._keeping: set[str] = set()

    def may_take(self, queue: str) -> bool:
        return f"queue:take {queue}" not in self.missing

    def may_store(self, name: str) -> bool:
        """Whether the worker may write the records of a queue or partition."""
        return not self.missing or f"cache:write {self._records(name)}" not in self.missing

    def need_to_store(self, name: str) -> str:
        """Notes that a job waits because of `may_store`, and returns the line to add."""
        self._keeping.add(name if name in self._queues else partition(name)[0])
        self.check_soon()
        return f"cache:write {self._pattern(name)}"

    def ensure_fit(self) -> None:
        if not any(map(self._can_work_on, self._queues)):
            raise self.unfit()

    async def keep_checking(self) -> None:
        """Raises `Forbidden` once the worker can run none of its tasks."""
        while True:
            await self.check_when_due()
            self.ensure_fit()

    async def until_may_take(self, queue: str) -> None:
        while not self.may_take(queue):
            await asyncio.sleep(RECHECK_S)

    async def pause_after_refusal(self) -> None:
        """Each node reads its own access file, so during an edit one may refuse what the check has found allowed on another."""
        self.check_soon()
        await asyncio.sleep(RECHECK_S)

    def _can_work_on(self, queue: str) -> bool:
        tasks = self._tasks_of(queue)
        all_keep = tasks and all(task.settings.keep is not None for task in tasks)
        return self.may_take(queue) and (not all_keep or any(map(self.may_store, self._names(queue))))

    def _tasks_of(self, queue: str) -> list[Task[Any, Any, Any]]:
        """A queue that no task names may get the jobs of any."""
        tasks = list(self._t.tasks.values())
        return [task for task in tasks if partition(task.settings.queue)[0] == partition(queue)[0]] or tasks

    def _names(self, queue: str) -> list[str]:
        partitions = self._queues[queue]
        return partitions.names(partitions.count)

    def _records(self, name: str) -> str:
        return f"{tag_of(name, self._groups)}:job:*"

    def _pattern(self, name: str) -> str:
        """What to grant for the records. One pattern stands for all further partitions."""
        records = self._records(name)
        return records.rpartition("#")[0] + "#*" if partition(name)[1] else records

    async def _survey(self) -> tuple[set[str], list[Use]]:
        self._groups = await self._caller.groups()
        whole = [queue for queue in self._queues if partition(queue)[0] == queue]
        uses = [use for queue in self._queues for use in self._queue_uses(queue)]
        locks = [[f"lock:hold,look {lock}" for lock in own.locks] for own in self._t.program.crons.values() if own.queue in self._queues]
        lines = [use.line for use in uses] + [line for either in locks for line in either]
        for name in (*self._queues, *(f"{queue}#1" for queue in whole)):
            lines += _reading_and_writing(self._records(name), self._pattern(name))
        missing = await self._ask(lines)

        narrow = [queue for queue in whole if missing.intersection(_reading_and_writing(self._pattern(f"{queue}#1")))]
        possible = [name for queue in narrow for name in partition_names(queue, wire.PARTITIONS_MAX)]
        missing |= await self._ask(_reading_and_writing(*map(self._records, possible)))
        lacking = [queue for queue in whole if queue in narrow or f"cache:write {self._records(queue)}" in missing]
        await asyncio.gather(*(self._queues[queue].refresh() for queue in lacking if f"queue:take {queue}" not in missing))

        uses += [use for queue in self._queues for use in self._record_uses(queue, missing)]
        for shared, own in locks:
            if shared in missing and own in missing:
                of_any_definition = own.rpartition(":")[0] + ":*"
                missing.add(of_any_definition)
                uses.append(Use(of_any_definition, "keeping the newer schedule during a deploy"))
        return missing, uses

    def _queue_uses(self, queue: str) -> Iterator[Use]:
        yield Use(f"queue:take {queue}", f"all jobs of '{queue}'", is_needed=True)
        yield Use(f"queue:look {queue}", f"the visibility timeout of '{queue}'")
        if any(own.queue == queue for own in self._t.program.crons.values()):
            for action in ("send", "manage"):
                yield Use(f"queue:{action} {queue}", f"the schedules of '{queue}'", is_needed=True)

    def _record_uses(self, queue: str, missing: set[str]) -> Iterator[Use]:
        tasks = self._tasks_of(queue)
        keeps = queue in self._keeping or any(task.settings.keep is not None and task.settings.queue == queue for task in tasks)
        for name in self._names(queue):
            if keeps and f"cache:write {self._records(name)}" in missing:
                yield Use(f"cache:write {self._pattern(name)}", f"jobs with `keep` in '{queue}'", is_needed=True)
            if f"cache:read {self._records(name)}" in missing and any(task.takes_job for task in tasks):
                yield Use(f"cache:read {self._pattern(name)}", f"reading the results of members in '{queue}'")


def _reading_and_writing(*patterns: str) -> list[str]:
    return [f"cache:{action} {pattern}" for pattern in patterns for action in ("read", "write")]
