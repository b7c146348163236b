"""What the client has to know of a request before sending it: its group, how long it waits, the feature level that it needs.

`trine.specs` says which fields of each command hold the names and the wait. Malformed fields are skipped here, and the node refuses them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from . import wire
from .placement import Ring
from .specs import SPECS, Path

# This header lets a unique job follow a holder that has begun. An older node would ignore it, so its request states the level.
AGAIN_HEADER, AGAIN_LEVEL = "trine:again", 4
# An older node would ignore `bury`, and so remove the messages.
BURY_LEVEL = 5
# An older node would ignore `refuse_unrouted`, and so drop the messages.
UNROUTED_LEVEL = 6
# An older node would take these cases of `wire.StepChange` for a malformed request.
STEP_CHANGE_LEVELS = {"LiftDefaultLimit": 6, "RejectUnstored": 6}
# A send that waits in line may get the error of an earlier one. Celery, which sends `SendJob`, needs the queue's own answer: a queue
# refuses no duplicate, so `QueueFull` proves that the job is not stored. The outbox, which sends `SubmitFenced`, orders its rows itself.
OUTSIDE_ORDER = (wire.SendJob, wire.SubmitFenced)


def _at(part: Any, path: Path) -> Iterator[Any]:
    """The values that a path of field names leads to. The step "*" goes into every element of a list."""
    for depth, step in enumerate(path):
        if step == "*":
            for element in part if isinstance(part, Sequence) else ():
                yield from _at(element, path[depth + 1 :])
            return
        part = part.get(step) if isinstance(part, dict) else getattr(part, step, None)
    if part is not None:
        yield part


def names_of(request: Any) -> Iterator[tuple[str, str]]:
    """The names that have to belong to one group, each with its kind."""
    return ((kind, name) for kind, path in SPECS[type(request)].names for name in _at(request, path))


def group_of(ring: Ring, request: Any) -> int | None:
    """The group of a request; None if it concerns one node or several groups. For a batch of keys, that of one of them."""
    spec = SPECS[type(request)]
    if type(request) is wire.WriteKeys:
        request = request._replace(writes=list(islice(_at(request, ("writes", "*")), 1)))
    for kind, path in spec.names:
        # Most requests have the name as a field, and a generator would take longer than all the rest.
        if len(path) == 1 and (name := getattr(request, path[0], None)) is not None:
            return ring.group(kind, name)
        for name in _at(request, path):
            return ring.group(kind, name)
    if spec.group == "group":
        return request.group if request.group < ring.groups else None
    return spec.group


def ordered_queue(request: object) -> str | None:
    """The queue of a request that only sends, and so keeps its place among the client's other sends."""
    spec = SPECS[type(request)]
    if not spec.sends_to or type(request) in OUTSIDE_ORDER:
        return None
    for step in spec.other_steps:
        if getattr(request, step):
            return None
    part = request
    for field in spec.sends_to:
        part = getattr(part, field, None)
    return part if isinstance(part, str) else None


def wait_ms_of(request: Any) -> int:
    """How long a request waits for messages, or for the end of a job."""
    path = SPECS[type(request)].wait
    return max([0, *_at(request, path)]) if path else 0


def runs_again(unique: object, headers: object) -> bool:
    """Whether a job with these fields follows a holder of its unique key that has begun."""
    return bool(unique) and AGAIN_HEADER in _at(headers, ("*", "name"))


def level_of(request: object) -> int:
    """The feature level that a request has to state, or 0."""
    if type(request) is wire.Submit:
        return AGAIN_LEVEL if runs_again(request.unique, request.headers) else 0
    if type(request) is wire.EnqueueBatch:
        jobs = (message for message in _at(request, ("messages", "*")) if getattr(message, "job", None))
        return AGAIN_LEVEL if any(runs_again(getattr(job.job, "unique", None), job.headers) for job in jobs) else 0
    if type(request) is wire.ChangeMessages:
        return BURY_LEVEL if request.bury else 0
    if type(request) is wire.DeclareTopic:
        return 0 if request.refuse_unrouted is None else UNROUTED_LEVEL
    if type(request) is wire.UpdateSteps:
        # A case with a value is a map with one entry, and a case without one is its name.
        change = next(iter(request.change), "") if isinstance(request.change, Mapping) else str(request.change)
        return STEP_CHANGE_LEVELS.get(change, 0)
    if type(request) is not wire.Amend:
        return 0
    cases = [case for setting in _at(request, ("settings", "*")) if isinstance(setting, Mapping) for case in setting]
    return max((wire.NEWER_SETTINGS.get(case, 0) for case in cases), default=0)


def writes_of(request: wire.WriteKeys) -> Iterator[Any]:
    """The puts and deletes of a batch."""
    for write in _at(request, ("writes", "*")):
        yield from write.values() if isinstance(write, Mapping) else ()
