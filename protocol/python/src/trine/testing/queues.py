"""The queues of the deprecated in-memory cluster. `Memory.answer` calls the method that has the name of a command.

A `Line` is the state of one queue or partition. Nothing runs in the background: `_line` applies the timeouts and expiries that are due
whenever a command looks at a queue. All times are milliseconds of the cluster's `Clock`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from .. import wire
from ..errors import InvalidArgument, NotInFlight, QueueDraining, QueueFull, QueuePartitioned, StaleReceipt, TrineError
from ..jobs.limits import UNCHOSEN
from ..jobs.partitions import partition_names
from ..jobs.reasons import cut
from ..jobs.state import CANCELLED
from ..placement import hashed, partition
from .limits import RateLimiter, scope_of, suited, wait_after
from .locks import Locks
from .state import Clock, Wait

# When a job is due that waits for the members of its join.
FOR_MEMBERS = 2**63


@dataclass
class Message:
    queue: str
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
    forgiven: int = 0
    """The deliveries before the last redrive."""
    history: tuple[wire.Attempt, ...] = ()
    died: int = 0
    is_snoozed: bool = False
    unique: str = ""
    first: int = 0
    """When the first of the jobs was sent that this one has replaced."""
    keep_ms: int = 0
    end: wire.JobState | None = None
    """How it has left its queue."""
    replaced_by: int = 0
    follows: Message | None = None
    """The holder of its unique key, which had begun when this job was sent."""

    def has_default(self, setting: str) -> bool:
        """Whether its body says that nobody has chosen its "attempts" or its "back_off"."""
        return any(self.body.endswith(f'"{UNCHOSEN}":"{value}"}}'.encode()) for value in (setting, "both"))

    def is_following(self) -> bool:
        return self.follows is not None and not (self.follows.end or self.follows.dead)

    def die(self, reason: wire.DeadReason, now: int, note: str | None = None) -> None:
        self.dead = reason
        self.died = now
        self.note = self.note if note is None else note
        self.follows = None

    def revive(self) -> None:
        self.dead = None
        self.expires = None
        self.has_timed_out = False
        self.forgiven = self.deliveries
        self.is_snoozed = False

    def record(self, end: wire.AttemptEnd, now: int) -> None:
        self.history = (*self.history, wire.Attempt(self.token, self.consumer, end, now))[-wire.HISTORY_MAX :]

    def state(self, now: int) -> wire.MessageState:
        if self.dead:
            return "Dead"
        if self.hidden_until is not None:
            return "InFlight"
        return "Delayed" if self.due > now or self.is_following() else "Ready"

    def holds_key(self, now: int) -> bool:
        return self.state(now) == "InFlight" or (self.state(now) == "Delayed" and (self.is_snoozed or self.deliveries > self.forgiven))


@dataclass
class Line:
    messages: dict[int, Message] = field(default_factory=dict)
    policy: wire.Policy | None = None
    flow: wire.Flow = "Open"
    known: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The id and the end of the window for each `dedup_id`."""
    widest: int = 1
    """The highest number of partitions that the queue has had."""
    is_retired: bool = False
    """Whether this is a partition that its queue no longer has."""
    is_plain: bool = False
    """Whether this was a partition and is a queue of its own now, so that only a change which needs the name retires it."""
    one_of: int = 0
    """For a partition, the number of partitions."""
    was_closed: bool = False
    """Whether this partition has seen a change of that number. Only then can a sender choose it by an outdated one."""
    limits: wire.QueueLimits = wire.QueueLimits()  # noqa: RUF009 - a tuple
    limiter: RateLimiter = field(default_factory=RateLimiter)
    tombstones: dict[int, tuple[int, Message]] = field(default_factory=dict)
    """The jobs whose end is remembered, and until when."""

    def with_key(self, unique: str) -> list[Message]:
        """The holder of a unique key, and then its rerun."""
        return [message for message in self.messages.values() if unique and message.unique == unique and not message.dead]

    def holder(self, unique: str) -> Message | None:
        return next(iter(self.with_key(unique)), None)

    @property
    def partitions(self) -> int:
        return max(1, self.policy.partitions) if self.policy else 1

    def options_of(self, message: Message) -> wire.EnqueueOptions:
        """The options of a message, without the defaults that yield to the policy."""
        options, policy = message.options, self.policy or wire.Policy()
        if policy.max_deliveries and message.has_default("attempts"):
            options = options._replace(max_deliveries=0)
        if policy.back_off != "None" and message.has_default("back_off"):
            options = options._replace(back_off=None)
        return options

    def terms_of(self, message: Message) -> wire.DeliveryTerms | None:
        """The terms of a delivery whose limit is that of the policy. A worker reads the message's own limit from its body."""
        options = self.options_of(message)
        if not self.policy or not self.policy.max_deliveries or options.max_deliveries:
            return None
        back_off = options.back_off or self.policy.back_off
        wait_ms = None if back_off == "None" else wait_after(back_off, message.deliveries - message.forgiven)
        return wire.DeliveryTerms(0, self.policy.max_deliveries, wait_ms, message.forgiven)

    def excess(self, body: bytes) -> list[Message]:
        """The messages that the policy drops to free space for this body. Raises `QueueFull` if that is not enough."""
        policy = self.policy or wire.Policy()
        dropped = list[Message]()
        count, size = len(self.messages) + 1, len(body)
        if policy.bytes_max:
            size += sum(len(message.body) for message in self.messages.values())
        droppable = (message for message in self.messages.values() if message.hidden_until is None and not message.is_following())
        while 0 < policy.messages_max < count or 0 < policy.bytes_max < size:
            oldest = next(droppable, None) if policy.overflow == "DropOldest" else None
            if oldest is None:
                raise QueueFull(f"the queue is full: its policy has messages_max={policy.messages_max} and bytes_max={policy.bytes_max}")
            dropped.append(oldest)
            count = count - 1
            size = size - len(oldest.body)
        return dropped


def refusal(index: int, error: TrineError) -> wire.RefusedMessages:
    return wire.RefusedMessages(index, 1, wire.Error(error.code, error.message, error.retry_after_ms, error.hint))


class Queues:
    def __init__(self, clock: Clock, locks: Locks) -> None:
        self._clock, self._locks = clock, locks
        self._lines: defaultdict[str, Line] = defaultdict(Line)

    def next_due(self) -> int | None:
        """When something happens by itself."""
        now = self._clock.now()
        messages = [message for line in self._lines.values() for message in line.messages.values() if not message.dead]
        due = [message.hidden_until if message.hidden_until is not None else message.due for message in messages]
        due += [at for line in self._lines.values() for at in line.limiter.opens()]
        due += [message.expires for message in messages if message.expires is not None]
        return min((at for at in due if now < at < FOR_MEMBERS), default=None)

    def _remove(self, message: Message, end: wire.JobState) -> None:
        line = self._lines[message.queue]
        message.end = end
        line.messages.pop(message.id, None)
        if keep_ms := max(message.keep_ms, wire.ENDING_MS_DEFAULT if end in ("Cancelled", "Replaced") else 0):
            line.tombstones[message.id] = (self._clock.now() + keep_ms, message)

    def _line(self, queue: str) -> Line:
        """The queue, after what has happened by itself."""
        line = self._lines[queue]
        now = self._clock.now()
        for message in list(line.messages.values()):
            if not message.is_following():
                message.follows = None  # A redrive of the holder does not delay it again.
            if message.hidden_until is not None and message.hidden_until <= now:
                self._fail(line, message, 0, "")  # A back-off follows only a nack.
                message.has_timed_out = True
                message.record("TimedOut", now)
            if message.expires is not None and message.expires <= now and message.state(now) in ("Ready", "Delayed"):
                if line.policy and line.policy.expired == "Bury":
                    message.die("Expired", now)
                else:
                    self._remove(message, "Removed")
            if message.dead and 0 < line.limits.dead_ms_max <= now - message.died:
                self._remove(message, "Removed")
        return line

    def _fail(self, line: Line, message: Message, delay_ms: int | None, note: str) -> None:
        policy = line.policy or wire.Policy()
        options = line.options_of(message)
        message.hidden_until, message.note = None, note
        failures = message.deliveries - message.forgiven
        if 0 < (options.max_deliveries or policy.max_deliveries) <= failures:
            message.die("MaxDeliveries", self._clock.now())
        wait_ms = wait_after(options.back_off or policy.back_off, failures) if delay_ms is None else delay_ms
        message.due = self._clock.now() + wait_ms

    def _whole(self, queue: str) -> Line:
        """The queue, for a command that a queue with partitions refuses."""
        line = self._line(queue)
        if line.partitions > 1:
            raise QueuePartitioned(f"queue '{queue}' has {line.partitions} partitions", 0, str(line.partitions))
        return line

    def _in_use(self, queue: str) -> Line:
        if self._lines[queue].is_retired:
            raise QueuePartitioned(f"partition '{queue}' was removed: use the name of its queue, or declare it with 1 partition")
        return self._whole(queue)

    def _check_partition(self, queue: str, key: str) -> None:
        line = self._lines[queue]
        if line.one_of and line.was_closed and key and hashed(key) % line.one_of != partition(queue)[1]:
            raise QueuePartitioned(f"the queue has {line.one_of} partitions now, and this key belongs to another", 0, str(line.one_of))

    def _admit(self, request: wire.Enqueue) -> wire.Enqueued | None:
        """Raises the error of an enqueue. Returns its answer if the message is a duplicate."""
        line = self._lines[request.queue]
        options = request.options or wire.EnqueueOptions()
        first, until = line.known.get(options.dedup_id, (0, 0))
        if self._clock.now() < until:
            return wire.Enqueued(first, duplicate=True)
        self._check_partition(request.queue, options.key)
        if self._in_use(request.queue).flow == "Draining":
            raise QueueDraining(f"queue '{request.queue}' is draining")
        line.excess(request.body)
        return None

    def Enqueue(self, request: wire.Enqueue, headers: Sequence[wire.Header] = ()) -> wire.Enqueued:
        self._locks.check(request.if_token)
        if duplicate := self._admit(request):
            return duplicate
        line = self._lines[request.queue]
        now = self._clock.now()
        options = request.options or wire.EnqueueOptions()
        policy = line.policy or wire.Policy()
        for message in line.excess(request.body):
            self._remove(message, "Removed")
        index = self._clock.index()
        expires = now + options.ttl_ms if options.ttl_ms else None
        due = max(now + options.delay_ms, options.at_ms) if options.delay_ms or options.at_ms else now
        line.messages[index] = Message(request.queue, index, request.body, options, now, due, expires, tuple(headers))
        if options.dedup_id:
            line.known[options.dedup_id] = (index, now + (policy.dedup_window_ms or wire.DEDUP_WINDOW_MS_DEFAULT))
        return wire.Enqueued(index)

    def Dequeue(self, request: wire.Dequeue) -> wire.Dequeued:
        line = self._in_use(request.queue)
        now = self._clock.now()
        taken: list[wire.Delivery] = []
        visibility_ms = request.visibility_ms or (line.policy and line.policy.visibility_ms) or wire.VISIBILITY_MS_DEFAULT
        # A message that waits for its next attempt holds up its key; one that was scheduled and never handed out does not.
        busy = Counter(message.options.key for message in line.messages.values() if message.holds_key(now))
        key_max = max(1, line.policy.key_in_flight_max if line.policy else 0)
        for message in sorted(line.messages.values(), key=lambda message: (-message.options.priority, message.id)):
            if len(taken) == max(1, request.count_max) or line.flow == "Paused":
                break
            key = message.options.key
            if message.dead or message.hidden_until is not None or (key and busy[key] >= key_max):
                continue
            if message.state(now) == "Ready" and not self._cause(line, message):
                busy[key] += 1
                line.limiter.charge(line.limits, message.options, now)
                message.token = self._clock.index()
                message.deliveries = message.deliveries + 1
                message.is_snoozed = False
                message.hidden_until = now + visibility_ms
                message.consumer = request.consumer
                message.has_timed_out = False
                attributes = wire.Attributes(message.options.priority, key, message.options.tenant, message.headers)
                delivery = wire.Delivery(message.id, message.token, message.deliveries, message.body, attributes if any(attributes) else None)
                taken.append(delivery._replace(terms=line.terms_of(message)))
        if not taken and request.wait_ms:
            raise Wait(lambda: wire.Dequeued(()))
        return wire.Dequeued(taken)

    def _cause(self, line: Line, message: Message) -> wire.FurtherCause | None:
        """The limit or hold that keeps a ready message from consumers."""
        limits, now = line.limits, self._clock.now()
        kinds: list[wire.LimitBy] = ["Queue", "Key", "Tenant"] if line.policy and line.policy.fair else ["Queue", "Key"]
        if limits.in_flight_max and limits.by != "Key" and (scope := scope_of(limits.by, message.options)):
            flights = sum(other.hidden_until is not None and scope_of(limits.by, other.options) == scope for other in line.messages.values())
            if flights >= limits.in_flight_max:
                return wire.FurtherCause("InFlightMax", f"{flights} are in flight, and the maximum is {limits.in_flight_max}", 0)
        return next(filter(None, (line.limiter.cause(scope_of(by, message.options), now) for by in kinds)), None)

    def check_delivery(self, delivery: wire.QueueReceipt | None) -> None:
        try:
            if delivery:
                self.acknowledgeable(delivery.queue, *delivery.receipt)
        except NotInFlight as gone:
            raise StaleReceipt(gone.message, 0, gone.hint) from None

    def acknowledgeable(self, queue: str, message_id: int, token: int) -> Message:
        """A delivery counts after its timeout too, until somebody else gets the message."""
        message = self._whole(queue).messages.get(message_id)
        until, ended = self._lines[queue].tombstones.get(message_id, (0, None))
        if ended and ended.end == "Cancelled" and self._clock.now() < until:
            raise NotInFlight(f"job {message_id} was cancelled", 0, CANCELLED)
        if message and message.token > token:
            raise StaleReceipt(f"message {message_id} of queue '{queue}' has been delivered again")
        if not message or message.token != token or (message.hidden_until is None and not message.has_timed_out):
            raise NotInFlight(f"message {message_id} of queue '{queue}' is not in flight with token {token}")
        return message

    def _held(self, queue: str, message_id: int, token: int) -> Message:
        message = self.acknowledgeable(queue, message_id, token)
        if message.hidden_until is None:
            raise NotInFlight(f"the time of message {message_id}'s delivery with token {token} is over")
        return message

    def Ack(self, request: wire.Ack) -> wire.Acked:
        self._locks.check(request.if_token)
        if not isinstance(request.which, dict) or "Receipt" not in request.which:
            raise InvalidArgument("without a server, a job is acknowledged by its receipt")
        message = self.acknowledgeable(request.queue, *request.which["Receipt"])
        self._remove(message, "Done")
        return wire.Acked(message.id)

    def AckMany(self, request: wire.AckMany) -> wire.AckedMany:
        refused = self.AckBatch(wire.AckBatch(request.queue, request.receipts, atomic=False, if_token=request.if_token)).refused
        codes = {QueuePartitioned.code: NotInFlight.code}
        return wire.AckedMany([wire.RefusedReceipt(index, codes.get(error.code, error.code)) for index, _, error in refused])

    def AckBatch(self, request: wire.AckBatch) -> wire.AckedBatch:
        self._locks.check(request.if_token)
        for index, receipt in enumerate(request.receipts if request.atomic else ()):
            self.acknowledgeable(request.queue, *receipt)
            if receipt in request.receipts[:index]:
                raise NotInFlight(f"message {receipt.id} is twice in the batch: name each delivery once")
        refused = list[wire.RefusedMessages]()
        for index, receipt in enumerate(request.receipts):
            try:
                self.Ack(wire.Ack(request.queue, {"Receipt": receipt}))
            except TrineError as error:
                refused.append(refusal(index, error))
        return wire.AckedBatch(refused)

    def AckAndDequeue(self, request: wire.AckAndDequeue) -> wire.AckedAndDequeued:
        self._locks.check(request.ack.if_token)
        self._in_use(request.dequeue.queue)
        return wire.AckedAndDequeued(self.AckBatch(request.ack), self.Dequeue(request.dequeue).deliveries)

    def Extend(self, request: wire.Extend) -> wire.Extended:
        message = self._held(request.queue, *request.receipt)
        message.hidden_until = self._clock.now() + (request.visibility_ms or wire.VISIBILITY_MS_DEFAULT)
        return wire.Extended(message.id)

    def Nack(self, request: wire.Nack) -> wire.Nacked:
        self._locks.check(request.if_token)
        message = self._held(request.queue, *request.receipt)
        self._fail(self._lines[request.queue], message, request.delay_ms, cut(request.reason))
        message.record({"GivenBack": message.note}, self._clock.now())
        if request.reject:
            message.die("Rejected", self._clock.now())
        return wire.Nacked(message.state(self._clock.now()))

    def GiveBack(self, request: wire.GiveBack) -> wire.GivenBack:
        refused = []
        for index, receipt in enumerate(request.receipts):
            try:
                message = self._held(request.queue, *receipt)
                message.hidden_until, message.deliveries = None, message.deliveries - 1
            except (NotInFlight, StaleReceipt) as error:
                refused.append(wire.RefusedReceipt(index, error.code))
        return wire.GivenBack(refused)

    def HandOff(self, request: wire.HandOff, headers: Sequence[wire.Header] = (), fence: wire.Fence | None = None) -> wire.HandedOff:
        # Whatever may be refused comes first, in the order of a cluster, so that either all of it happens or nothing.
        self._locks.check(request.enqueue.if_token if request.enqueue else None)
        if request.ack:
            self.acknowledgeable(request.ack.queue, *request.ack.receipt)
        if request.enqueue:
            self._admit(request.enqueue)
        if fence:
            self._locks.check_fence(fence)
        if isinstance(request.lock, dict):
            step = next(iter(request.lock.values()))
            self._locks.named(step)
        if request.ack:
            self._remove(self._lines[request.ack.queue].messages[request.ack.receipt.id], "Done")
        enqueued = self.Enqueue(request.enqueue, headers) if request.enqueue else None
        if isinstance(request.lock, dict):
            if "Release" in request.lock:
                self._locks.Release(step)
            else:
                self._locks.Renew(step)
        return wire.HandedOff(request.ack.receipt.id if request.ack else None, enqueued)

    def Declare(self, request: wire.Declare) -> wire.Declared:
        was_declared = self._replace_policy(request.queue, suited(request.policy, self._lines[request.queue].limits))
        line = self._lines[request.queue]
        if request.policy.partitions and line.is_retired:
            line.is_retired, line.is_plain = False, True
        return wire.Declared(not was_declared)

    def Undeclare(self, request: wire.Undeclare) -> wire.Undeclared:
        was_declared = self._replace_policy(request.queue, None)
        line = self._lines[request.queue]
        line.flow = "Open"
        line.limits = wire.QueueLimits()
        line.limiter.follow(line.limits, self._clock.now())
        return wire.Undeclared(was_declared)

    def _replace_policy(self, queue: str, policy: wire.Policy | None) -> bool:
        """Returns whether the queue was declared. The number of its partitions changes only while they are empty."""
        line = self._line(queue)
        before = line.partitions
        target = max(1, policy.partitions) if policy else 1
        try:
            if before != target:
                self._close_partitions(queue, before, target)
            if target > 1 and line.messages:
                raise InvalidArgument(f"queue '{queue}' has {len(line.messages)} messages, which would belong to no partition: consume them first")
            was_declared, line.policy, line.widest = line.policy is not None, policy, max(line.widest, target)
            return was_declared
        finally:
            self._settle_partitions(queue, line)

    def _close_partitions(self, queue: str, count: int, target: int) -> None:
        current = partition_names(queue, count)
        for part in map(self._line, partition_names(queue, min(self._lines[queue].widest, target))[len(current) :]):
            if not part.messages:
                part.was_closed, part.is_plain = True, False
        for name in current:
            if messages := len(self._line(name).messages):
                raise QueuePartitioned(f"the partitions cannot change while '{name}' has {messages} messages", 0, str(count))
        for name in current:
            self._lines[name].was_closed = True

    def _settle_partitions(self, queue: str, line: Line) -> None:
        """Opens each partition, or retires it if it is empty and the queue no longer has it."""
        for number, name in enumerate(partition_names(queue, line.widest)):
            part = self._line(name)
            part.one_of = line.partitions if line.partitions > max(1, number) else 0
            part.is_retired = not (part.one_of or part.messages or part.is_plain)
            part.is_plain = not (part.one_of or part.is_retired)
            if part.is_retired:
                part.policy = None
                part.flow = "Open"
                part.limits = wire.QueueLimits()

    def SetFlow(self, request: wire.SetFlow) -> wire.FlowSet:
        line = self._line(request.queue)
        before = line.flow
        line.flow = request.flow
        line.policy = line.policy or wire.Policy()
        return wire.FlowSet(before)

    def Purge(self, request: wire.Purge) -> wire.Purged:
        line = self._whole(request.queue)
        now = self._clock.now()
        gone = [message for message in line.messages.values() if request.state in (None, message.state(now))]
        for message in gone:
            self._remove(message, "Removed")
        return wire.Purged(len(gone), more=False)

    def Redrive(self, request: wire.Redrive) -> wire.Redriven:
        line = self._whole(request.queue)
        now = self._clock.now()
        only = request.filter or wire.RedriveFilter()
        found = [
            message
            for message in line.messages.values()
            if message.dead and only.reason in (None, message.dead) and (not only.ids or message.id in only.ids)
            if only.key in ("", message.options.key) and only.tenant in ("", message.options.tenant)
        ]
        count = 0
        for message in found:
            if line.holder(message.unique):  # A job stays dead while another one holds its unique key.
                continue
            if count == (request.count_max or wire.REDRIVE_MAX):
                return wire.Redriven(count, more=True)
            message.revive()
            if message.due != FOR_MEMBERS:
                message.due = now + (count * 1000 // request.per_second if request.per_second else 0)
            count += 1
        return wire.Redriven(count, more=False)

    def Peek(self, request: wire.Peek) -> wire.Peeked:
        line = self._whole(request.queue)
        now = self._clock.now()
        found = [message for message in line.messages.values() if message.id > request.after and message.state(now) == request.state]
        shown = found[: max(1, request.count_max)]
        return wire.Peeked([self._peeked(message, now) for message in shown], len(shown) < len(found))

    def _peeked(self, message: Message, now: int) -> wire.PeekedMessage:
        options = message.options
        until = message.hidden_until if message.hidden_until is not None else message.due
        dead = wire.DeadLetter(message.dead, message.note, message.died) if message.dead else None
        attributes = wire.Attributes(options.priority, options.key, options.tenant, message.headers)
        times = (now - message.since, message.deliveries, message.token, message.consumer, max(0, until - now))
        return wire.PeekedMessage(message.id, message.body, message.state(now), *times, attributes, dead, message.history)

    def ShowQueue(self, request: wire.ShowQueue) -> wire.QueueShown:
        line = self._line(request.queue)
        now = self._clock.now()
        states = [message.state(now) for message in line.messages.values()]
        ready, delayed, in_flight, dead = (states.count(state) for state in ("Ready", "Delayed", "InFlight", "Dead"))
        size = sum(len(message.body) for message in line.messages.values())
        shown = wire.QueueLine(request.queue, line.policy is not None, line.flow, ready, 0, delayed, in_flight, dead, size, 0, 0)
        return wire.QueueShown(shown, line.policy, 0, None if line.limits == wire.QueueLimits() else line.limits)

    def ExplainQueue(self, request: wire.ExplainQueue) -> wire.ExplainedQueue:
        line = self.ShowQueue(wire.ShowQueue(request.queue)).line
        summary = f"{line.ready} ready, {line.delayed} delayed, {line.in_flight} in flight, {line.dead} dead"
        queue = self._lines[request.queue]
        now = self._clock.now()
        causes = (self._cause(queue, message) for message in queue.messages.values() if message.state(now) == "Ready")
        return wire.ExplainedQueue(summary, (), [cause] if (cause := next(filter(None, causes), None)) else ())
