"""Schedules in memory. They are stored, and never fire: a test sends their message with `t.schedules.run`."""

from __future__ import annotations

from .. import wire
from ..errors import InvalidArgument, NoSuchSchedule
from ..placement import hashed
from .queues import Queues


class Schedules:
    def __init__(self, queues: Queues) -> None:
        self._queues = queues
        # By name and queue: the definition, and whether it is paused.
        self._all: dict[tuple[str, str], tuple[wire.Schedule, bool]] = {}

    def _find(self, queue: str, name: str) -> tuple[wire.Schedule, bool]:
        if (name, queue) not in self._all:
            raise NoSuchSchedule(f"queue '{queue}' has no schedule '{name}'")
        return self._all[name, queue]

    def _line(self, name: str, queue: str) -> wire.ScheduleLine:
        definition, paused = self._find(queue, name)
        return wire.ScheduleLine(name, queue, definition.timing, definition.source, paused, 0, wire.Runs(0, 0, 0, 0, 0, ""))

    def PutSchedule(self, request: wire.PutSchedule) -> wire.SchedulePut:
        options, policy = request.definition.options, self._queues.ShowQueue(wire.ShowQueue(request.queue)).policy
        if options and options.key and policy and (number := hashed(options.key) % max(1, policy.partitions)):
            why = f"a schedule of '{request.queue}' sends to the first partition, and the key '{options.key}' belongs to '{request.queue}#{number}'"
            raise InvalidArgument(f"{why}: name that as the queue, or leave the key out")
        before, paused = self._all.get((request.schedule, request.queue), (None, False))
        self._all[request.schedule, request.queue] = (request.definition, paused)
        return wire.SchedulePut(before is None, before != request.definition)

    def ChangeSchedule(self, request: wire.ChangeSchedule) -> wire.ScheduleChanged:
        definition, was_paused = self._find(request.queue, request.schedule)
        if request.change == "Remove":
            del self._all[request.schedule, request.queue]
        else:
            self._all[request.schedule, request.queue] = (definition, request.change == "Pause")
        return wire.ScheduleChanged(was_paused)

    def ShowSchedule(self, request: wire.ShowSchedule) -> wire.ScheduleShown:
        return wire.ScheduleShown(self._line(request.schedule, request.queue), self._find(request.queue, request.schedule)[0], ())

    def ListSchedules(self, request: wire.ListSchedules) -> wire.Schedules:
        later = (key for key in sorted(self._all) if key > (request.after_schedule, request.after_queue))
        found = [(name, queue) for name, queue in later if request.schedule in ("", name) and queue.startswith(request.queue_prefix)]
        return wire.Schedules([self._line(*key) for key in found[: wire.SCHEDULES_LISTED_MAX]], len(found) > wire.SCHEDULES_LISTED_MAX)
