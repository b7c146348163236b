"""Changes or reads a whole queue, with all its partitions. Nothing here is atomic: repeat an operation that fails half-way.

Each partition is a queue of its own, such as `mail#2`, and may be in another Raft group. So the client sends one command to each, in an
order that is safe if it stops anywhere. These functions are behind the methods of `Queue` with the same names.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Sequence
from typing import Any, TypeVar

from .. import wire
from .._client.client import Caller
from .._client.probes import probing
from ..errors import Forbidden, InvalidArgument, OutcomeUnknown, QueuePartitioned, TooLarge, TrineError
from .partitions import NO_ID, Partitions, count_of, partition_names, probe
from .settings import limits_to_settings, targets_to_settings

A = TypeVar("A")


class Message(wire.PeekedMessage):
    """A message that `Queue.peek` has read. It has the fields of `trine.wire.PeekedMessage`, such as `id`, `body`, `deliveries` and `history`.

    queue: The queue, or the partition of it. An id counts within one partition.
    """

    queue: str

    @property
    def text(self) -> str:
        """The message, read as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """The message, read as JSON."""
        return json.loads(self.body)

    @property
    def reason(self) -> str:
        """Why a dead message is dead: the text of its last worker, or else the kind of reason. Empty for any other message."""
        return (self.dead.note or self.dead.reason) if self.dead else ""


async def declare(caller: Caller, queue: str, policy: wire.Policy, limits: Sequence[wire.Setting]) -> bool:
    """Gives a queue and its partitions this policy, and adds or removes partitions. Returns whether the queue is new."""
    # A policy that only the queue itself would refuse must not leave partitions behind.
    if not isinstance(policy.partitions, int) or not 0 <= policy.partitions <= wire.PARTITIONS_MAX:
        raise InvalidArgument(f"partitions is {policy.partitions!r:.100}, 0 to {wire.PARTITIONS_MAX} are allowed")
    new = partition_names(queue, policy.partitions)
    if new and len(new[-1].encode()) > wire.NAME_BYTES_MAX:
        raise TooLarge(f"the name of the last partition has {len(new[-1].encode())} bytes, {wire.NAME_BYTES_MAX} are allowed")
    count, shown = await _count_and_state(caller, queue)
    if count != max(1, policy.partitions):
        await _check_empty(caller, queue, count)
    old = partition_names(queue, count)
    added = new[len(old) :]
    removed = old[len(new) :]
    made = False
    # The queue's limits, which each partition gets too.
    inherited = shown.limits if shown else None
    if new and not shown:
        # An empty amendment reads them without the permission to look at the queue.
        made, _, inherited = await caller.call(wire.Amend(queue, ()))
    if new and _is_shared(inherited):
        # The queue would refuse partitions with the limits that it has, so the new ones come first.
        inherited = (await caller.call(wire.Amend(queue, limits))).limits
        if _is_shared(inherited):
            raise InvalidArgument(f"partitions cannot share the limits of '{queue}': limit it by key, or lift them")
    # The partitions come first, so that no client finds the queue without their policy and flow.
    for name in new:
        await caller.call(wire.Declare(name, policy._replace(partitions=0)))
    if shown and shown.line.flow != "Open":
        for name in added:
            await caller.call(wire.SetFlow(name, shown.line.flow))
    if shown and shown.profile and (targets := targets_to_settings(shown.profile)):
        for name in added:
            await caller.call(wire.Amend(name, targets))
    declared = await caller.call(wire.Declare(queue, policy))
    for name in removed:
        await caller.call(wire.Undeclare(name))
    if limits:
        inherited = (await caller.call(wire.Amend(queue, limits))).limits
    # A partition that was removed earlier accepts limits only now.
    if limits or inherited not in (None, wire.QueueLimits()):
        for name in new:
            await caller.call(wire.Amend(name, limits_to_settings(inherited or wire.QueueLimits())))
    return made or declared.made


def _is_shared(limits: wire.QueueLimits | None) -> bool:
    """Whether a limit would have to be counted across partitions. One by key need not, since a key stays in one partition."""
    return limits is not None and limits.by != "Key" and bool(limits.rate or limits.in_flight_max)


async def amend(caller: Caller, queue: str, settings: Sequence[wire.Setting]) -> wire.Amended:
    # The queue comes first, because it alone refuses what does not suit partitions.
    amended = await caller.call(wire.Amend(queue, settings))
    for name in partition_names(queue, amended.policy.partitions):
        await caller.call(wire.Amend(name, settings))
    return amended


async def _count_and_state(caller: Caller, queue: str) -> tuple[int, wire.QueueShown | None]:
    try:
        with probing():
            shown = await caller.call(wire.ShowQueue(queue))
    except Forbidden:  # This client may manage the queue, and not look at it.
        return await probe(caller, wire.Redrive(queue, wire.RedriveFilter(ids=[NO_ID]), 1)), None
    return count_of(shown), shown


async def _check_empty(caller: Caller, queue: str, count: int) -> None:
    """After a change of the number, no consumer would receive a ready message, or later messages with its key would overtake it."""
    for name in partition_names(queue, count) or [queue]:
        try:
            with probing():
                line = (await caller.call(wire.ShowQueue(name))).line
        except Forbidden:
            return  # The cluster checks this too.
        if messages := line.ready + line.delayed + line.in_flight + line.dead:
            why = f"the partitions cannot change while '{name}' has {messages} messages: consume or purge them"
            raise QueuePartitioned(why, 0, str(count)) if count > 1 else InvalidArgument(why)


async def set_flow(caller: Caller, queue: str, flow: wire.Flow) -> wire.Flow:
    count, _ = await _count_and_state(caller, queue)
    for name in partition_names(queue, count):
        await caller.call(wire.SetFlow(name, flow))
    return (await caller.call(wire.SetFlow(queue, flow))).before


async def _unknown_if_partial(call: Awaitable[A], done: int) -> A:
    """Awaits one command of an operation. Once `done` messages are changed, no error may claim that nothing was done."""
    try:
        return await call
    except TrineError as error:
        if done:
            raise OutcomeUnknown(f"stopped after {done} messages: {error}") from error
        raise


# The following start without a remembered number: no refusal would tell them of added partitions.


async def hold(caller: Caller, request: wire.Hold) -> int:
    partitions = Partitions(caller, request.queue)

    async def attempt(count: int) -> int:
        names = [partitions.address(request.subject, count)] if request.by == "Key" else partitions.names(count)
        return max([(await caller.call(request._replace(queue=name))).left_ms for name in names])

    return await partitions.follow(attempt)


async def delete(caller: Caller, queue: str) -> int:
    partitions = Partitions(caller, queue)

    async def attempt(count: int) -> int:
        done = 0
        for name in partitions.names(count):
            done += (await _unknown_if_partial(caller.call(wire.DeleteQueue(name)), done)).messages
        if count > 1:
            # The cluster empties a large partition in several steps, and only a queue with empty ones gives them up.
            await _unknown_if_partial(purge(caller, queue, None), done)
            await _unknown_if_partial(caller.call(wire.Undeclare(queue)), done)
            await _unknown_if_partial(caller.call(wire.DeleteQueue(queue)), done)
        return done

    return await partitions.follow(attempt)


async def purge(caller: Caller, queue: str, state: wire.MessageState | None) -> int:
    partitions = Partitions(caller, queue)

    async def attempt(count: int) -> int:
        done, left = 0, partitions.names(count)
        while left:
            purged = await _unknown_if_partial(caller.call(wire.Purge(left[-1], state)), done)
            done += purged.messages
            if not purged.more:
                left.pop()
        return done

    return await partitions.follow(attempt)


async def redrive(caller: Caller, request: wire.Redrive) -> wire.Redriven:
    if request.filter and request.filter.ids:
        return await caller.call(request)  # Two partitions may share an id, so their queue refuses this.
    partitions = Partitions(caller, request.queue)
    count_max = request.count_max or wire.REDRIVE_MAX

    async def attempt(count: int) -> wire.Redriven:
        done, more = 0, False
        for name in partitions.names(count):
            if more or done == count_max:
                return wire.Redriven(done, more=True)
            part = await _unknown_if_partial(caller.call(request._replace(queue=name, count_max=count_max - done)), done)
            done, more = done + part.messages, part.more
        return wire.Redriven(done, more)

    return await partitions.follow(attempt)


async def peek(caller: Caller, queue: str, state: wire.MessageState, count_max: int, after: Message | None) -> list[Message]:
    partitions = Partitions(caller, queue)

    async def attempt(count: int) -> list[Message]:
        found: list[Message] = []
        names, last = partitions.names(count), 0
        if after and after.queue in names:
            names = names[names.index(after.queue) :]
            last = after.id
        while names and len(found) < count_max:
            page = await caller.call(wire.Peek(names[0], state, last, min(count_max - len(found), wire.BATCH_MAX)))
            for peeked in page.messages:
                message = tuple.__new__(Message, peeked)
                message.queue, last = names[0], peeked.id
                found.append(message)
            if not page.more:
                names, last = names[1:], 0
        return found

    return await partitions.follow(attempt)
