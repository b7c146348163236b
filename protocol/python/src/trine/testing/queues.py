"""Queues in memory. The methods have the names of the commands that they answer."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from .. import wire
from ..errors import InvalidArgument, NotInFlight, QueueDraining, QueueFull, QueuePartitioned, StaleReceipt
from .locks import Locks
from .state import Clock, Wait


@dataclass
class Message:
    id: int
    body: bytes
    options: wire.EnqueueOptions
    since: int
    due: int
    expires: int | None
    headers: Sequence[wire.Header]
    token: int = 0
    deliveries: int = 0
    consumer: str = ""
    hidden_until: int | None = None
    dead: wire.DeadReason | None = None
    note: str = ""
    has_timed_out: bool = False

    def state(self, now: int) -> wire.MessageState:
        if self.dead:
            return "Dead"
        if self.hidden_until is not None:
            return "InFlight"
        return "Delayed" if self.due > now else "Ready"


@dataclass
class Line:
    messages: dict[int, Message] = field(default_factory=dict)
    policy: wire.Policy | None = None
    flow: wire.Flow = "Open"
    known: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The id and the end of the window for each `dedup_id`."""


def wait_after(back_off: wire.BackOff, failures: int) -> int:
    if isinstance(back_off, str):
        return 0
    ((name, values),) = back_off.items()
    if name == "Fixed":
        return int(values[0])
    if name == "Linear":
        return int(min(values[0] * failures, values[1]))
    first, most, jitter = values
    return int(min(first * 2 ** (failures - 1), most) * (1 - random.random() * jitter / 100))


class Queues:
    def __init__(self, clock: Clock, locks: Locks) -> None:
        self._clock, self._locks = clock, locks
        self._lines: defaultdict[str, Line] = defaultdict(Line)

    def next_due(self) -> int | None:
        """When something happens by itself."""
        now = self._clock.now()
        messages = [message for line in self._lines.values() for message in line.messages.values() if not message.dead]
        due = [message.hidden_until if message.hidden_until is not None else message.due for message in messages]
        return min((at for at in due if at > now), default=None)

    def _line(self, queue: str) -> Line:
        """The queue, after what has happened by itself."""
        line, now = self._lines[queue], self._clock.now()
        for message in list(line.messages.values()):
            if message.hidden_until is not None and message.hidden_until <= now:
                self._fail(line, message, None, "")
                message.has_timed_out = True
            if message.expires is not None and message.expires <= now and message.state(now) in ("Ready", "Delayed"):
                if line.policy and line.policy.expired == "Bury":
                    message.dead = "Expired"
                else:
                    del line.messages[message.id]
        return line

    def _fail(self, line: Line, message: Message, delay_ms: int | None, note: str) -> None:
        policy = line.policy or wire.Policy()
        message.hidden_until, message.note = None, note
        if 0 < (message.options.max_deliveries or policy.max_deliveries) <= message.deliveries:
            message.dead = "MaxDeliveries"
        wait_ms = wait_after(message.options.back_off or policy.back_off, message.deliveries) if delay_ms is None else delay_ms
        message.due = self._clock.now() + wait_ms

    def _whole(self, queue: str) -> Line:
        line = self._line(queue)
        if line.policy and line.policy.partitions > 1:
            raise QueuePartitioned(f"queue '{queue}' has {line.policy.partitions} partitions")
        return line

    def Enqueue(self, request: wire.Enqueue, headers: Sequence[wire.Header] = ()) -> wire.Enqueued:
        line, now, options = self._whole(request.queue), self._clock.now(), request.options or wire.EnqueueOptions()
        self._locks.check(request.if_token)
        if options.priority > wire.PRIORITY_MAX:
            raise InvalidArgument(f"the priority is {options.priority}, up to {wire.PRIORITY_MAX} are allowed")
        if line.flow == "Draining":
            raise QueueDraining(f"queue '{request.queue}' is draining")
        policy = line.policy or wire.Policy()
        if 0 < policy.messages_max <= len(line.messages):
            raise QueueFull(f"queue '{request.queue}' is full")
        if options.dedup_id:
            first, until = line.known.get(options.dedup_id, (0, 0))
            if now < until:
                return wire.Enqueued(first, True)
        index = self._clock.index()
        expires = now + options.ttl_ms if options.ttl_ms else None
        due = max(now + options.delay_ms, options.at_ms) if options.delay_ms or options.at_ms else now
        line.messages[index] = Message(index, request.body, options, now, due, expires, tuple(headers))
        if options.dedup_id:
            line.known[options.dedup_id] = (index, now + (policy.dedup_window_ms or wire.DEDUP_WINDOW_MS_DEFAULT))
        return wire.Enqueued(index)

    def Dequeue(self, request: wire.Dequeue) -> wire.Dequeued:
        line, now = self._whole(request.queue), self._clock.now()
        taken: list[wire.Delivery] = []
        visibility_ms = request.visibility_ms or (line.policy and line.policy.visibility_ms) or wire.VISIBILITY_MS_DEFAULT
        busy = {message.options.key for message in line.messages.values() if message.hidden_until is not None}
        # A message that waits for its next attempt holds up its key; one that was scheduled and never handed out does not.
        for message in sorted(line.messages.values(), key=lambda message: (-message.options.priority, message.id)):
            if len(taken) == max(1, request.count_max) or line.flow == "Paused":
                break
            key = message.options.key
            if message.dead or message.hidden_until is not None or (key and key in busy):
                continue
            if message.due <= now or message.deliveries:
                busy.add(key)
            if message.due <= now:
                message.token, message.deliveries = self._clock.index(), message.deliveries + 1
                message.hidden_until, message.consumer, message.has_timed_out = now + visibility_ms, request.consumer, False
                attributes = wire.Attributes(message.options.priority, key, message.options.tenant, message.headers)
                taken.append(wire.Delivery(message.id, message.token, message.deliveries, message.body, attributes if any(attributes) else None))
        if not taken and request.wait_ms:
            raise Wait(lambda: wire.Dequeued(()))
        return wire.Dequeued(taken)

    def _held(self, queue: str, identity: int, token: int) -> Message:
        message = self._line(queue).messages.get(identity)
        if message and message.token > token:
            raise StaleReceipt(f"message {identity} of queue '{queue}' has been delivered again")
        if not message or message.hidden_until is None:
            raise NotInFlight(f"message {identity} of queue '{queue}' is not in flight")
        return message

    def acknowledgeable(self, queue: str, identity: int, token: int) -> Message:
        """A delivery counts after its timeout too, until somebody else gets the message."""
        message = self._line(queue).messages.get(identity)
        if message and message.token == token and message.has_timed_out and not message.dead:
            return message
        return self._held(queue, identity, token)

    def Ack(self, request: wire.Ack) -> wire.Acked:
        self._locks.check(request.if_token)
        if not isinstance(request.which, dict) or "Receipt" not in request.which:
            raise InvalidArgument("without a server, a job is acknowledged by its receipt")
        message = self.acknowledgeable(request.queue, *request.which["Receipt"])
        del self._lines[request.queue].messages[message.id]
        return wire.Acked(message.id)

    def AckMany(self, request: wire.AckMany) -> wire.AckedMany:
        self._locks.check(request.if_token)
        refused = []
        for place, receipt in enumerate(request.receipts):
            try:
                self.Ack(wire.Ack(request.queue, {"Receipt": receipt}))
            except (NotInFlight, StaleReceipt) as error:
                refused.append(wire.RefusedReceipt(place, error.code))
        return wire.AckedMany(refused)

    def Extend(self, request: wire.Extend) -> wire.Extended:
        message = self._held(request.queue, *request.receipt)
        message.hidden_until = self._clock.now() + (request.visibility_ms or wire.VISIBILITY_MS_DEFAULT)
        return wire.Extended(message.id)

    def Nack(self, request: wire.Nack) -> wire.Nacked:
        self._locks.check(request.if_token)
        message = self._held(request.queue, *request.receipt)
        self._fail(self._lines[request.queue], message, request.delay_ms, request.reason)
        if request.reject:
            message.dead = "Rejected"
        return wire.Nacked(message.state(self._clock.now()))

    def GiveBack(self, request: wire.GiveBack) -> wire.GivenBack:
        for receipt in request.receipts:
            message = self._held(request.queue, *receipt)
            message.hidden_until, message.deliveries = None, message.deliveries - 1
        return wire.GivenBack(())

    def HandOff(self, request: wire.HandOff, headers: Sequence[wire.Header] = ()) -> wire.HandedOff:
        # Whatever may be refused comes first, so that either all of it happens or nothing.
        if request.ack:
            self.acknowledgeable(request.ack.queue, *request.ack.receipt)
        if isinstance(request.lock, dict):
            step = next(iter(request.lock.values()))
            self._locks.check(wire.IfToken(step.lock, step.token))
        enqueued = self.Enqueue(request.enqueue, headers) if request.enqueue else None
        if request.ack:
            del self._lines[request.ack.queue].messages[request.ack.receipt.id]
        if isinstance(request.lock, dict):
            (self._locks.Release if "Release" in request.lock else self._locks.Renew)(step)
        return wire.HandedOff(request.ack.receipt.id if request.ack else None, enqueued)

    def Declare(self, request: wire.Declare) -> wire.Declared:
        line = self._line(request.queue)
        made, line.policy = line.policy is None, request.policy
        return wire.Declared(made)

    def SetFlow(self, request: wire.SetFlow) -> wire.FlowSet:
        line = self._line(request.queue)
        before, line.flow = line.flow, request.flow
        return wire.FlowSet(before)

    def Purge(self, request: wire.Purge) -> wire.Purged:
        line, now = self._whole(request.queue), self._clock.now()
        gone = [message.id for message in line.messages.values() if request.state in (None, message.state(now))]
        for identity in gone:
            del line.messages[identity]
        return wire.Purged(len(gone), False)

    def Peek(self, request: wire.Peek) -> wire.Peeked:
        line, now = self._whole(request.queue), self._clock.now()
        found = [message for message in line.messages.values() if message.id > request.after and message.state(now) == request.state]
        shown = found[: max(1, request.count_max)]
        return wire.Peeked([self._peeked(message, now) for message in shown], len(shown) < len(found))

    def _peeked(self, message: Message, now: int) -> wire.PeekedMessage:
        options, until = message.options, message.hidden_until if message.hidden_until is not None else message.due
        dead = wire.DeadLetter(message.dead, message.note, now) if message.dead else None
        attributes = wire.Attributes(options.priority, options.key, options.tenant, message.headers)
        times = (now - message.since, message.deliveries, message.token, message.consumer, max(0, until - now))
        return wire.PeekedMessage(message.id, message.body, message.state(now), *times, attributes, dead, ())

    def ShowQueue(self, request: wire.ShowQueue) -> wire.QueueShown:
        line, now = self._line(request.queue), self._clock.now()
        states = [message.state(now) for message in line.messages.values()]
        ready, delayed, in_flight, dead = (states.count(state) for state in ("Ready", "Delayed", "InFlight", "Dead"))
        size = sum(len(message.body) for message in line.messages.values())
        shown = wire.QueueLine(request.queue, line.policy is not None, line.flow, ready, 0, delayed, in_flight, dead, size, 0, 0)
        return wire.QueueShown(shown, line.policy, 0)

    def ExplainQueue(self, request: wire.ExplainQueue) -> wire.ExplainedQueue:
        line = self.ShowQueue(wire.ShowQueue(request.queue)).line
        summary = f"{line.ready} ready, {line.delayed} delayed, {line.in_flight} in flight, {line.dead} dead"
        return wire.ExplainedQueue(summary, ())
