"""The schedules of the deprecated in-memory cluster. They are stored and never fire: a test sends their message with `t.schedules.run`."""

from __future__ import annotations

from .. import wire
from ..errors import InvalidArgument, NoSuchSchedule
from ..placement import hashed
from .queues import Queues
from .state import Clock


class Schedules:
    def __init__(self, queues: Queues, clock: Clock) -> None:
        self._queues, self._clock = queues, clock
        self._windows: dict[tuple[str, str], wire.ScheduleWindow] = {}
        # By name and queue: the definition, and whether it is paused.
        self._all: dict[tuple[str, str], tuple[wire.Schedule, bool]] = {}

    def _find(self, queue: str, name: str) -> tuple[wire.Schedule, bool]:
        if (name, queue) not in self._all:
            raise NoSuchSchedule(f"queue '{queue}' has no schedule '{name}'")
        return self._all[name, queue]

    def _line(self, name: str, queue: str) -> wire.ScheduleLine:
        definition, paused = self._find(queue, name)
        window = self._windows[name, queue]
        runs = wire.Runs(0, 0, 0, 0, 0, "", ended=not paused and 0 < window.end_ms < self._clock.now())
        return wire.ScheduleLine(name, queue, definition.timing, definition.source, paused, 0, runs, window if any(window) else None)

    def PutSchedule(self, request: wire.PutSchedule) -> wire.SchedulePut:
        return self._put(request, wire.ScheduleWindow())

    def PutScheduleWithin(self, request: wire.PutScheduleWithin) -> wire.SchedulePutWithin:
        return wire.SchedulePutWithin(self._put(request.put, request.window))

    def _put(self, request: wire.PutSchedule, window: wire.ScheduleWindow) -> wire.SchedulePut:
        options, policy = request.definition.options, self._queues.ShowQueue(wire.ShowQueue(request.queue)).policy
        if options and options.key and policy and (number := hashed(options.key) % max(1, policy.partitions)):
            why = f"a schedule of '{request.queue}' sends to the first partition, and the key '{options.key}' belongs to '{request.queue}#{number}'"
            raise InvalidArgument(f"{why}: name that as the queue, or leave the key out")
        key = request.schedule, request.queue
        before, paused = self._all.get(key, (None, False))
        changed = before != request.definition or self._windows[key] != window
        self._all[key], self._windows[key] = (request.definition, paused), window
        return wire.SchedulePut(before is None, changed)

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
