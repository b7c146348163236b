"""What the client has to know of a request before sending it: its group, how long it waits, whether it is new work, its feature level.

`trine._client.specs` says which fields of each command hold the names and the wait. Malformed fields are skipped here, and the node refuses them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from .. import wire
from ..placement import Ring
from .levels import LEVEL_MIN
from .order import UNORDERED
from .specs import SPECS, Path

# This header lets a unique job follow a holder that has begun.
AGAIN_HEADER = "trine:again"
# The commands with a field or a case that has a higher feature level than the command itself.
WITH_LATER_FIELDS = {wire.Amend, wire.ChangeMessages, wire.DeclareTopic, wire.EnqueueBatch, wire.Submit, wire.UpdateSteps}
# A node that reads this level knows `WriteKey.if_exists`. Its cluster may still be at a lower one.
IF_EXISTS_LEVEL = 7
# A busy node lets these wait for their turn: the commands that can only send, and the writes of keys.
NEW_WORK = {kind for kind, spec in SPECS.items() if spec.sends_to and not spec.other_steps}
NEW_WORK |= {wire.Put, wire.Delete, wire.Add, wire.AddExpiring, wire.SetTtl, wire.PutEphemeral, wire.WriteKey, wire.WriteKeys, wire.MultiPut}
# Whether these are new work depends on their steps.
WITH_STEPS = {kind for kind, spec in SPECS.items() if spec.other_steps}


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
    if type(request) in (wire.CallJob, wire.MapJobs):  # Any node serves these, but all others pass their work on to this group's leader.
        return ring.group("queue", request.queue)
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
    if not spec.sends_to or UNORDERED.get():
        return None
    for step in spec.other_steps:
        if getattr(request, step):
            return None
    part = request
    for field in spec.sends_to:
        part = getattr(part, field, None)
    return part if isinstance(part, str) else None


def queue_of(request: object) -> str | None:
    """The queue that a request sends to, whatever else it does."""
    path = SPECS[type(request)].sends_to
    queue = next(_at(request, path), None) if path else None
    return queue if isinstance(queue, str) else None


def only_begins_work(request: Any) -> bool:
    """Whether a command with steps sends, and has no part in finishing a job or keeping a lock."""
    is_write_of_job = type(request) is wire.Transact and request.write and request.if_delivery
    return bool(request.enqueue) and not (request.ack or request.lock or is_write_of_job)


def tokens_of(request: object) -> frozenset[int]:
    """The tokens of the grants and deliveries that a request names, at any depth."""
    tokens: set[int] = set()
    parts: list[Any] = [request]
    while parts:
        part = parts.pop()
        if isinstance(token := getattr(part, "token", None), int) and token:
            tokens.add(token)
        fields = part.values() if isinstance(part, dict) else part
        parts += [field for field in fields if isinstance(field, (tuple, list, dict))]
    return frozenset(tokens)


def wait_ms_of(request: Any) -> int:
    """How long a request waits for messages, or for the end of a job."""
    path = SPECS[type(request)].wait
    return max([0, *_at(request, path)]) if path else 0


def level_of(request: object) -> int:
    """The feature level that a request has to state, or 0. That keeps a node from skipping a field or a case that it does not know."""
    if type(request) is wire.WriteKey and request.if_exists:
        return IF_EXISTS_LEVEL
    if type(request) not in WITH_LATER_FIELDS:
        return 0
    cases = [case for setting in _at(request, ("settings", "*")) if isinstance(setting, Mapping) for case in setting]
    return max([LEVEL_MIN, *(wire.NEWER_SETTINGS.get(case, 0) for case in cases)])


def writes_of(request: wire.WriteKeys) -> Iterator[Any]:
    """The puts and deletes of a batch."""
    for write in _at(request, ("writes", "*")):
        yield from write.values() if isinstance(write, Mapping) else ()
