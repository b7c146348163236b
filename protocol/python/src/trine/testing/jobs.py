"""The job commands of the deprecated in-memory cluster, on top of `Queues`: unique keys, joins, single jobs and limits.

`Memory.answer` calls the method that has the name of a command. The unfinished job with a unique key is its *holder*, and a *rerun* is a
job that waits to follow the holder.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass, field

from .. import wire
from ..errors import InvalidArgument, NoSuchJob, QueueFull, QueuePartitioned, TooLarge, TrineError, UniqueHeld
from ..jobs.sending import partition_key
from ..jobs.state import UNFINISHED
from ..requests import runs_again
from .checks import accepted
from .limits import RateLimiter, amended, scope_of, suited
from .locks import Locks
from .queues import FOR_MEMBERS, Message, Queues, refusal
from .state import Clock, Wait

# The default of `Unique.latest_ms`: so many delays, and at least so many milliseconds.
LATEST_DELAYS, LATEST_MS_MIN = 10, 60_000
STATES: dict[wire.MessageState, wire.JobState] = {"Ready": "Waiting", "Delayed": "Delayed", "InFlight": "Running", "Dead": "Dead"}


@dataclass
class Join:
    job: Message
    rule: wire.Join
    heard: int
    """When it has last got a member."""
    members: dict[int, Message] = field(default_factory=dict)
    forgiven: set[int] = field(default_factory=set)
    """The positions whose end has failed the join once. A redrive makes up for that."""

    def line(self) -> wire.JoinLine:
        left = [member for member in self.members.values() if not member.end]
        dead = sum(bool(member.dead) for member in left)
        done = sum(member.end == "Done" for member in self.members.values())
        return wire.JoinLine(self.rule.members, len(self.members), len(left) - dead, dead, done)

    @property
    def closes(self) -> int | None:
        """When it gives up its missing members."""
        return self.heard + (self.rule.open_ms or wire.JOIN_OPEN_MS_DEFAULT) if len(self.members) < self.rule.members else None

    def failure(self, now: int) -> str:
        """Why the join fails now; empty if it does not. Each member fails it only once."""
        why = ""
        for position, member in self.members.items():
            has_counted = member.dead and self.rule.on_dead == "Count"
            if member.end:
                fails = member.end != "Done" and self.rule.on_cancelled == "Fail" and not has_counted
            else:
                fails = bool(member.dead) and self.rule.on_dead == "Fail"
            if not fails:
                self.forgiven.discard(position)
            elif position not in self.forgiven:
                self.forgiven.add(position)
                fate = f"was {member.end.lower()}" if member.end else "is dead"
                why = why or f"its member {member.id} in queue '{member.queue}' {fate}"
        is_late = self.closes is not None and self.closes <= now
        return why or (f"only {len(self.members)} of its {self.rule.members} members were sent" if is_late else "")


class Jobs(Queues):
    def __init__(self, clock: Clock, locks: Locks) -> None:
        super().__init__(clock, locks)
        self._joins: dict[int, Join] = {}

    def next_due(self) -> int | None:
        now = self._clock.now()
        closing = [join.closes for join in self._joins.values()]
        return min((at for at in (super().next_due(), *closing) if at is not None and at > now), default=None)

    def move_joins(self) -> None:
        """Releases or fails the joins that wait. The earlier ones come last, because they may wait for later ones."""
        now = self._clock.now()
        for job_id, join in reversed(list(self._joins.items())):
            job = join.job
            for queue in {job.queue, *(member.queue for member in join.members.values())}:
                self._line(queue)
            if job.end:
                del self._joins[job_id]
            elif job.due == FOR_MEMBERS:
                # A redriven join waits for its members again.
                join.heard = now if job.dead else join.heard
                why, line = join.failure(now), join.line()
                if why and not job.dead:
                    job.die("Rejected", now, f"the join has failed: {why}")
                elif not job.dead and line.sent == line.members and not line.unfinished and (not line.dead or join.rule.on_dead == "Count"):
                    job.due = now

    def EnqueueBatch(self, request: wire.EnqueueBatch) -> wire.EnqueuedBatch:
        self._locks.check(request.if_token)
        self.check_delivery(request.if_delivery)
        jobs = [
            wire.Submit(wire.Enqueue(request.queue, body, None, options), headers, None, *(job_fields or ()))
            for body, headers, options, job_fields in request.messages
        ]
        if request.atomic:
            self._rehearse(request.queue, jobs)
        first_id = self._clock.last_index + 1
        matched = []
        refused = []
        for position, job in enumerate(jobs):
            self._clock.last_index = first_id + position - 1
            try:
                submitted = self.Submit(job)
                if submitted.duplicate or submitted.replaced:
                    matched.append(wire.MatchedMessage(position, submitted))
            except TrineError as error:
                refused.append(refusal(position, error))
        return wire.EnqueuedBatch(first_id, matched, refused)

    def _rehearse(self, queue: str, jobs: list[wire.Submit]) -> None:
        """Raises the error of an atomic batch, by trying it on a copy of its queue."""
        line = self._line(queue)
        trial = self._lines[queue] = deepcopy(line)
        policy = trial.policy or wire.Policy()
        if policy.overflow == "Reject":
            trial.policy = policy._replace(messages_max=0, bytes_max=0)
        try:
            for job in jobs:
                if not self._admit(job.enqueue) and policy.overflow == "Reject":
                    line.excess(job.enqueue.body)
                self.Submit(job)
        finally:
            self._lines[queue] = line
        sizes = [len(message.body) for job_id, message in trial.messages.items() if job_id not in line.messages]
        if sizes and policy.overflow == "Reject":
            stored = sum(len(message.body) for message in line.messages.values())
            by_count = ("messages", len(line.messages), len(sizes), policy.messages_max)
            by_size = ("bytes", stored, sum(sizes), policy.bytes_max)
            for what, used, more, most in (by_count, by_size):
                if 0 < most < more:
                    raise TooLarge(f"the batch has {more} {what}, and queue '{queue}' holds {most}: send smaller batches")
                if 0 < most < used + more:
                    raise QueueFull(f"queue '{queue}' has {used} {what}, the batch has {more}, and its policy allows {most}")

    def Submit(self, request: wire.Submit) -> wire.Submitted:
        enqueue = request.enqueue
        unique = request.unique
        now = self._clock.now()
        self._locks.check(enqueue.if_token)
        self.check_delivery(request.if_delivery)
        join = self._join_of(request.member.queue, request.member.id) if request.member else None
        if join and request.member:
            if request.member.place >= join.rule.members:
                raise InvalidArgument(f"place is {request.member.place}, and join {join.job.id} has {join.rule.members} places, counted from 0")
            if first := join.members.get(request.member.place):
                return wire.Submitted(first.id, duplicate=True, running=self._state(first) == "Running", replaced=0)
        with_key = self._line(enqueue.queue).with_key(unique.key) if unique else []
        options = enqueue.options or wire.EnqueueOptions()
        # A rerun stands for its key.
        holder = with_key[-1] if with_key else None
        follows = with_key[0] if len(with_key) > 1 else None
        replaces = bool(unique and unique.replace)
        latest_ms = (unique.latest_ms if unique else 0) or max(LATEST_DELAYS * options.delay_ms, LATEST_MS_MIN)
        if holder and not (replaces and self._may_replace(holder, holder.first + latest_ms - now)):
            if not (replaces or (holder.token and runs_again(unique, request.headers))):
                return wire.Submitted(holder.id, duplicate=True, running=self._state(holder) == "Running", replaced=0)
            holder, follows = None, holder
        first_ms = holder.first if holder else now
        if replaces:
            enqueue = enqueue._replace(options=options._replace(delay_ms=min(options.delay_ms, max(0, first_ms + latest_ms - now))))
        self._check_partition(enqueue.queue, partition_key(request) or "")
        line = self._lines[enqueue.queue]
        if holder and line.policy and line.policy.overflow == "DropOldest" and not self._admit(enqueue):
            self._remove(holder, "Replaced")  # Otherwise the new job would free space by dropping a third one.
        sent = self.Enqueue(enqueue, request.headers)
        if sent.duplicate:
            return wire.Submitted(sent.id, duplicate=True, running=False, replaced=0)
        job = line.messages[sent.id]
        job.unique = unique.key if unique else ""
        job.first = first_ms
        job.keep_ms = request.keep_ms
        job.follows = follows
        has_failed = replaces and follows and self._state(follows) == "Delayed" and self._may_replace(follows, 0)
        for old in filter(None, (holder, follows if has_failed else None)):
            self._remove(old, "Replaced")
            old.replaced_by = job.id
        if request.join:
            job.due = FOR_MEMBERS
            self._joins[job.id] = Join(job, request.join, now)
        if join and request.member:
            join.members[request.member.place], join.heard = job, now
        return wire.Submitted(job.id, duplicate=False, running=False, replaced=holder.id if holder else 0)

    def _may_replace(self, holder: Message, left_ms: int) -> bool:
        """`left_ms` is the time until its `latest`. After that, a ready job is replaced only if that puts it behind no other."""
        state = self._state(holder)
        later = (other for other in self._lines[holder.queue].messages.values() if other.id > holder.id)
        if holder.id in self._joins or state == "Running":
            return False
        return state == "Delayed" or left_ms > 0 or not any(self._state(other) == "Waiting" for other in later)

    def _state(self, job: Message) -> wire.JobState:
        return job.end or STATES[job.state(self._clock.now())]

    def _find(self, queue: str, which: wire.WhichJob) -> Message | None:
        """A job that is in its queue, or whose end is remembered."""
        assert not isinstance(which, str)
        line = self._whole(queue)
        if "Unique" in which:
            with_key = [message for message in line.messages.values() if message.unique == which["Unique"]]
            return line.holder(which["Unique"]) or max(with_key, key=lambda dead: dead.id, default=None)
        until, ended = line.tombstones.get(which["Id"], (0, None))
        return line.messages.get(which["Id"]) or (ended if self._clock.now() < until else None)

    def _live(self, queue: str, which: wire.WhichJob) -> Message:
        job = self._find(queue, which)
        if job is None or job.end:
            state = job.end.lower() if job and job.end else "gone"
            raise NoSuchJob(f"queue '{queue}' has no such job: it is {state}", 0, state)
        return job

    def _join_of(self, queue: str, job_id: int) -> Join:
        if self._live(queue, {"Id": job_id}).id not in self._joins:
            raise InvalidArgument(f"job {job_id} of queue '{queue}' was not sent as a join")
        return self._joins[job_id]

    def ShowJob(self, request: wire.ShowJob) -> wire.JobShown:
        assert not isinstance(request.job, str)
        job = self._find(request.queue, request.job)
        if job is None:
            return wire.JobShown(request.job.get("Id", 0), "Gone", "it is not in the queue: it never was, or it was not kept", None, "", 0, None)

        def once_ended() -> wire.JobShown:
            """A request that waits learns the end, also of a job that leaves no tombstone."""
            if (shown := self._shown(job)).state in UNFINISHED and request.wait_ms:
                raise Wait(lambda: self._shown(job), once_ended)
            return shown

        return once_ended()

    def _shown(self, job: Message) -> wire.JobShown:
        self._line(job.queue)
        state = self._state(job)
        join = self._joins.get(job.id)
        if job.end:
            return wire.JobShown(job.id, state, f"it is {state.lower()}", None, "", job.replaced_by, None)
        message = self._peeked(job, self._clock.now())._replace(body=b"")
        cause = self._cause(self._lines[job.queue], job) if state == "Waiting" else None
        shown = wire.JobShown(job.id, state, cause.sentence if cause else f"it is {state.lower()}", message, job.unique, 0, join.line() if join else None)
        terms = self._lines[job.queue].terms_of(job)
        return shown._replace(max_deliveries=0, run=wire.JobRun(terms, ())) if terms and job.has_default("attempts") else shown

    def CancelJob(self, request: wire.CancelJob) -> wire.JobCancelled:
        job = self._find(request.queue, request.job)
        if job and job.end == "Cancelled":
            return wire.JobCancelled(job.id, job.end)
        job = self._live(request.queue, request.job)
        was = self._state(job)
        self._remove(job, "Cancelled")
        return wire.JobCancelled(job.id, was)

    def RunJob(self, request: wire.RunJob) -> wire.JobReadied:
        job = self._live(request.queue, request.job)
        was = self._state(job)
        if (holder := self._lines[job.queue].holder(job.unique)) and holder is not job:
            raise UniqueHeld(f"job {holder.id} holds the unique key '{job.unique}': wait for its end, or cancel it", 0, str(holder.id))
        if was == "Dead":
            job.revive()
        if was != "Running":
            job.due = self._clock.now()
        return wire.JobReadied(job.id, was)

    def ListMembers(self, request: wire.ListMembers) -> wire.Members:
        members = sorted((position, job) for position, job in self._join_of(request.queue, request.id).members.items() if position >= request.from_)
        lines = [
            wire.MemberLine(position, job.queue, job.id, "Dead" if job.dead and job.end == "Removed" else self._state(job))
            for position, job in members[: wire.MEMBERS_LISTED_MAX]
        ]
        return wire.Members(lines, len(lines) < len(members))

    def Amend(self, request: wire.Amend) -> wire.Amended:
        line = self._line(request.queue)
        if line.is_retired:
            raise QueuePartitioned(f"partition '{request.queue}' was removed")
        policy, limits = amended(line.policy or wire.Policy(), line.limits, request.settings)
        accepted(wire.Declare(request.queue, policy))
        made = line.policy is None
        line.policy = suited(policy, limits)
        line.limits = limits
        line.limiter.follow(limits, self._clock.now())
        return wire.Amended(made, line.policy, limits)

    def Snooze(self, request: wire.Snooze) -> wire.Snoozed:
        job = self._held(request.queue, *request.receipt)
        line = self._lines[request.queue]
        now = self._clock.now()
        job.hidden_until = None
        job.deliveries = job.deliveries - 1
        job.due = now + request.delay_ms
        job.is_snoozed = True
        if not (request.hold and request.delay_ms):
            return wire.Snoozed(None)
        limits = line.limits
        kinds: list[wire.LimitBy] = [limits.by] if limits.rate or limits.in_flight_max or limits.by != "Queue" else []
        kinds += ["Key", "Tenant", "Queue"] if line.policy and line.policy.fair else ["Key", "Queue"]
        scope = next(filter(None, (scope_of(by, job.options) for by in kinds)))
        line.limiter.hold(scope, request.delay_ms, now)
        return wire.Snoozed(scope[0])

    def Hold(self, request: wire.Hold) -> wire.Held:
        line = self._whole(request.queue)
        if request.by == "Tenant" and request.for_ms and not (line.policy and line.policy.fair):
            raise InvalidArgument(f"queue '{request.queue}' does not tell tenants apart: declare it fair, or limit it by tenant")
        return wire.Held(line.limiter.hold((request.by, request.subject), request.for_ms, self._clock.now()))

    def DeleteQueue(self, request: wire.DeleteQueue) -> wire.QueueDeleted:
        line = self._whole(request.queue)
        messages = self.Purge(wire.Purge(request.queue)).messages
        existed = line.policy is not None or messages > 0
        line.policy = None
        line.flow = "Open"
        line.limits = wire.QueueLimits()
        line.limiter = RateLimiter()
        line.known = {}
        return wire.QueueDeleted(existed, messages)
