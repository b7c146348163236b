"""`Queue`, the public class for one queue, and `Taker`, which receives its messages for it and for the worker.

`Queue` checks arguments and delegates: to `sending` and `batches` for sends, to `state` for single jobs, and to `manage` for the queue as a
whole. All of them hide whether the queue has partitions.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from .. import wire
from .._client.call import WAIT_S_MAX
from .._client.client import Caller
from .._leases.conditions import LEFT_OUT, check_conditions
from .._leases.hold import Duration, ms
from .._runtime.clock import lease_time
from .._runtime.unawaited import must_be_awaited
from ..errors import InvalidArgument, Lost, NotColocated, NotDone, Refused, TrineError, Unknown
from ..locks import Held
from ..values import write
from ..values.bodies import to_bytes
from ..values.hints import ANY
from . import manage
from .acks import acknowledge
from .batches import Outgoing, send_many
from .claim import give_back
from .events import JobEvent
from .job import Job, give_back_all
from .joins import Join, OnCancelled, OnDead, Prepared, send_join
from .manage import Message
from .options import JobOptions, check_unique_key
from .partitions import Partitions, Sent, partition_names
from .sending import send, submission
from .settings import check_case, policy_to_wire, settings_to_wire
from .state import JobStatus, One, Which, ambiguous
from .table import LIMITS, Settings

if TYPE_CHECKING:
    from typing_extensions import Unpack

# How long a consumer waits for messages before it checks for new partitions.
POLL_S = 20.0
# How long the visibility timeout of a queue is taken for granted before it is asked for again.
OWN_VISIBILITY_S = 10.0
# The most queues whose visibility timeout a client remembers.
QUEUES_MAX = 1000
# How long one request waits at all partitions at once, so that a consumer that goes on leaves few requests behind.
ROUND_S = 2.0
# A busy consumer reads the number of partitions again after this time, to find added ones.
REFRESH_S = 10.0


VISIBILITY: WeakKeyDictionary[Caller, dict[str, tuple[float, int, bool]]] = WeakKeyDictionary()
"""By queue: until when it is known, its visibility timeout, and whether it may have a rate."""


class Queue:
    """A queue, or one in partitions."""

    def __init__(self, caller: Caller, name: str, partitions: Partitions | None = None) -> None:
        self._caller, self._name = caller, name
        self._partitions = partitions or Partitions(caller, name)
        self._taker = Taker(self._partitions)
        self._can_block = caller.can_block

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self._name

    @must_be_awaited
    async def send(
        self, body: object, *, if_token: Held = LEFT_OUT, if_delivery: Job = LEFT_OUT, keep: Duration | None = None, **options: Unpack[JobOptions]
    ) -> Sent:
        """Sends a message: bytes and texts as they are, everything else as JSON. When this returns, a majority has it on disk.

        if_token: A lock that has to be held at that time. Otherwise nothing is sent.
        if_delivery: A job that has to be this worker's at that time. Otherwise the error is `StaleReceipt`.
        keep: `state` tells for this time how the job has ended; 0 for as long as the cluster allows.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        check_unique_key(options)
        return await send(self._partitions, submission(self._name, to_bytes(body), keep, options, if_token, if_delivery), options)

    @must_be_awaited
    async def send_many(
        self,
        bodies: Iterable[object],
        *,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        keep: Duration | None = None,
        atomic: bool = False,
        **options: Unpack[JobOptions],
    ) -> list[Sent]:
        """Sends several messages together, which is faster. The arguments are those of `send`, and apply to each message.

        Nothing is sent if a body cannot be converted or is too large. After an error of the cluster, some of the messages may be stored.

        atomic: Stores all messages or none: 256 at most, with 1 MiB in all, and without `unique`.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        check_unique_key(options)
        if isinstance(bodies, (str, bytes, bytearray, memoryview, Mapping)):
            raise TypeError(f"`send_many` takes several bodies, and would take this {type(bodies).__name__} apart: use `send`, or a list")
        job = submission(self._name, b"", keep, options, if_token, if_delivery)
        messages = [Outgoing(job._replace(enqueue=job.enqueue._replace(body=to_bytes(body))), options) for body in bodies]
        return await send_many(self._partitions, messages, atomic=atomic)

    def prepare(self, body: object, *, keep: Duration | None = None, **options: Unpack[JobOptions]) -> Prepared:
        """A message for `join` or for a schedule. The arguments are those of `send`."""
        return Prepared(self._name, to_bytes(body), keep, options)

    async def join(
        self,
        body: object,
        members: Iterable[Prepared],
        *,
        on_dead: OnDead = "fail",
        on_cancelled: OnCancelled = "fail",
        detached: bool = False,
        if_token: Held = LEFT_OUT,
        if_delivery: Job = LEFT_OUT,
        keep: Duration | None = None,
        **options: Unpack[JobOptions],
    ) -> Sent:
        """Sends the members, and a follow-up that is delivered once they have finished. With `unique`, a sender that died can call this again.
        Raises `NoSuchJob` if the follow-up leaves its queue before all members are stored.

        members: What `prepare` returned, of this queue or of one with its `{tag}`.
        on_dead: A dead member makes the follow-up dead (`"fail"`), counts as finished (`"count"`), or is waited for until a redrive (`"wait"`).
        on_cancelled: The same for a member that is cancelled, purged or dropped, without `"wait"`.
        detached: The members go on if the follow-up is cancelled or purged. Otherwise that cancels them.

        A member gets the follow-up's tenant and priority, unless it has its own.
        """
        check_conditions(if_token=if_token, if_delivery=if_delivery)
        check_unique_key(options)
        job = submission(self._name, to_bytes(body), keep, options, if_token, if_delivery)
        return await send_join(self._partitions, job, options, Join.of(self._name, members, on_dead, on_cancelled, detached))

    async def result(self, sent: Which, *, timeout: Duration | None = 30.0) -> Any:
        """Waits for what a worker gives to `ack(result=...)`. Raises `TimeoutError` if the job is unfinished by then, and `Dead` if it is dead.
        For a job that has left without a result, the error is `Cancelled`, `Replaced`, `UnknownJob`, or else their base `NoResult`.

        sent: What `send` returned, its `id`, or a unique key. A key names its unfinished holder, or else the newest job with it that is dead
            or has moved. An id counts within one partition: ask `t.queue(sent.queue)` for it.
        timeout: The longest wait; 0 to poll once, None for no limit.
        """
        return await self._one(sent).result(timeout)

    async def progress(self, sent: Which) -> Any:
        """The bookmark of a message; None before the first `save`, and when the job is done."""
        return await self._one(sent).progress()

    async def events(self, sent: Which, after: int = 0) -> AsyncIterator[JobEvent]:
        """Follows what a job emits, until an event of the kind `"end"` tells how it has ended. It waits for a job that has not begun, and
        goes on through failovers and outages. The stream stays for the job's `keep`, and for at least ten minutes after its end.

        sent: As for `result`.
        after: The offset of the last event that you have; 0 to read from the start.
        """
        async for event in self._one(sent).events(after):
            yield event

    async def state(self, sent: Which) -> JobStatus:
        """Where a job is and why, with its progress. `sent` is as for `result`."""
        return await self._one(sent).status()

    async def cancel(self, sent: Which) -> bool:
        """Removes a job, also one that has moved to another queue. Its worker is told, and its late writes are refused. Returns False if the
        job has ended in another way, or is unknown.

        The jobs that it has called or mapped, and its members, are cancelled with it at any depth, unless they are `detached`.
        """
        return await self._one(sent).change(wire.CancelJob)

    async def run_now(self, sent: Which) -> bool:
        """Makes a delayed or dead job ready, also a follow-up whose members are unfinished. Returns False if the job is not in the queue."""
        return await self._one(sent).change(wire.RunJob)

    async def signal(self, sent: Which, name: str, value: object = None) -> bool:
        """Ends a job's `wait` with this name, also one that the job has not reached yet. Returns False if an earlier signal or the timeout
        has ended it. Raises `NoSuchJob` if the job is neither in the queue nor in one that it has moved to.
        """
        return await self._one(sent).signal(name, write(value, ANY, "the value of a signal").decode())

    def _one(self, sent: Which) -> One:
        if self._partitions.count > 1 and not isinstance(sent, (Sent, str)):
            raise ambiguous(self._name)
        return One(self._caller, self._name, sent)

    async def get(self, *, wait: Duration = 0, visibility: Duration | None = None) -> Job | None:
        """Takes the next message, or None if there is none within `wait`. It is hidden from others for `visibility`, or by default for the
        visibility timeout of the queue.
        """
        jobs = await self.get_many(1, wait=wait, visibility=visibility)
        return jobs[0] if jobs else None

    async def get_many(self, count: int, *, wait: Duration = 0, visibility: Duration | None = None, consumer: str = "") -> list[Job]:
        """Takes up to `count` messages, 256 at most. Waits only for the first."""
        return await self._taker.get_many(count, wait, visibility, consumer)

    async def ack_many(self, jobs: Sequence[Job], *, atomic: bool = False) -> list[Job]:
        """Acknowledges several jobs at once, which is faster. Returns those that were another's by then.

        atomic: Acknowledges all or none, and raises the error of a job that is another's. They are 256 at most, of one partition.
        """
        queues = {job.queue for job in jobs}
        jobs = jobs if atomic else list(dict.fromkeys(jobs))  # the cluster would call the second mention a lost job
        if atomic and len(queues) > 1:
            raise NotColocated(f"the jobs are from {' and '.join(sorted(queues))}: acknowledge those of each by themselves")
        await _flush_events(jobs)
        refused = []
        step = len(jobs) if atomic else wire.BATCH_MAX
        for queue in queues:
            of_queue = [job for job in jobs if job.queue == queue]
            for start in range(0, len(of_queue), step):
                part = of_queue[start : start + step]
                errors, _ = await acknowledge(self._caller, wire.AckBatch(queue, [job.claim.receipt for job in part], atomic))
                refused += _settle(part, errors)
        return refused

    async def ack_and_get(self, jobs: Sequence[Job], count: int, *, wait: Duration = 0, visibility: Duration | None = None) -> list[Job]:
        """Acknowledges jobs like `ack_many`, and takes the next ones like `get_many`: in one step, if the queue has no partitions.

        A job that was another's by then is skipped.
        """
        if count > wire.BATCH_MAX:
            raise InvalidArgument(f"count is {count}, at most {wire.BATCH_MAX} are allowed")
        if not 0 < len(jobs) <= wire.BATCH_MAX or any(job.queue != self._name for job in jobs):
            await self.ack_many(jobs)
            return await self.get_many(count, wait=wait, visibility=visibility)
        await _flush_events(jobs)
        errors, taken = await self._taker.exchange([job.claim.receipt for job in jobs], count, visibility, "")
        _settle(jobs, errors)
        return taken or await self.get_many(count, wait=wait, visibility=visibility)

    async def __aiter__(self) -> AsyncIterator[Job]:
        """Takes one job after the other, and waits while there is none."""
        while True:
            job = await self.get(wait=POLL_S)
            if job:
                yield job

    async def declare(self, **policy: Any) -> bool:
        """Declares the queue, or replaces its policy: the fields of `trine.wire.Policy`. Returns whether it is new.

        rate: As in `Settings`, and so are the other settings that are no part of a policy. These stay as they are unless they are named.
        back_off: As for `send`, or in the form of the wire.
        weights: A dictionary from tenants to their weights.
        partitions: Their number changes only while the queue is empty. Otherwise the error is `QueuePartitioned`, or `InvalidArgument` for a
            queue that has none yet.
        """
        VISIBILITY.get(self._caller, {}).pop(self.name, None)
        limits = settings_to_wire({name: policy.pop(name) for name in LIMITS if name in policy})
        return await manage.declare(self._caller, self.name, policy_to_wire(policy), limits)

    async def amend(self, **settings: Unpack[Settings]) -> wire.Amended:
        """Changes these settings and keeps the others, so no concurrent change is lost. The answer has the `policy` and the `limits` now."""
        VISIBILITY.get(self._caller, {}).pop(self.name, None)
        return await manage.amend(self._caller, self.name, settings_to_wire(settings))

    async def hold(self, duration: Duration, *, key: str | None = None, tenant: str | None = None) -> float:
        """Stops the deliveries of a key, a tenant or the whole queue for a time. A longer hold stays, and 0 ends any. Returns the seconds left."""
        if key is not None and tenant is not None:
            raise ValueError("a hold names a key or a tenant, not both")
        by: wire.LimitBy = "Key" if key is not None else "Tenant" if tenant is not None else "Queue"
        return await manage.hold(self._caller, wire.Hold(self.name, by, key or tenant or "", ms(duration))) / 1000

    async def delete(self) -> int:
        """Removes the queue with its messages, settings, deduplication ids and holds, and returns the number of messages. Schedules stay."""
        VISIBILITY.get(self._caller, {}).pop(self.name, None)
        return await manage.delete(self._caller, self.name)

    async def peek(self, state: wire.MessageState = "Ready", *, count: int = 10, after: Message | None = None) -> list[Message]:
        """Reads messages without taking them: the oldest first, in one partition after another.

        state: `"Ready"`, `"Delayed"`, `"InFlight"` or `"Dead"`.
        count: Reads up to so many.
        after: The last message of the page before.
        """
        check_case("state", state, wire.MessageState)
        if count < 0:
            raise ValueError(f"count is {count}, at least 0 is needed")
        return await manage.peek(self._caller, self.name, state, count, after)

    async def redrive(
        self,
        *,
        ids: Iterable[int] | None = None,
        reason: wire.DeadReason | None = None,
        key: str = "",
        tenant: str = "",
        count: int = 10_000,
        per_second: int = 0,
    ) -> wire.Redriven:
        """Makes dead messages ready again, with new attempts. The answer has their number in `messages`, and in `more` whether some may be left.

        ids: Only these messages, 256 at most. An id counts within one partition: ask `t.queue(message.queue)` for it.
        reason: Only those that are dead for this reason: `"MaxDeliveries"`, `"Rejected"`, `"Expired"` or `"TooOld"`.
        key: Only those with this key.
        tenant: Only those of this tenant.
        count: Up to so many, 10,000 at most.
        per_second: So many become ready in a second, in each partition; 0 for all at once.
        """
        if reason is not None:
            check_case("reason", reason, wire.DeadReason)
        chosen = wire.RedriveFilter(reason, key, tenant, tuple(ids or ()))
        # On the wire, no ids and a count of 0 both mean all messages.
        if count == 0 or (ids is not None and not chosen.ids):
            return wire.Redriven(0, more=False)
        return await manage.redrive(self._caller, wire.Redrive(self.name, chosen, count, per_second))

    async def purge(self, state: wire.MessageState | None = None) -> int:
        """Removes all messages, or those in one state, and returns their number. The policy stays."""
        if state is not None:
            check_case("state", state, wire.MessageState)
        return await manage.purge(self._caller, self.name, state)

    async def pause(self) -> wire.Flow:
        """Stops the deliveries; the queue still accepts messages. Returns its flow before: `"Open"`, `"Paused"` or `"Draining"`."""
        return await manage.set_flow(self._caller, self.name, "Paused")

    async def drain(self) -> wire.Flow:
        """Refuses new messages with `QueueDraining`; the queue still delivers. Returns its flow before."""
        return await manage.set_flow(self._caller, self.name, "Draining")

    async def resume(self) -> wire.Flow:
        """Ends a pause or a drain. Returns the flow before."""
        return await manage.set_flow(self._caller, self.name, "Open")

    async def size(self) -> int:
        """Number of messages that are ready, in all partitions."""
        names = self._partitions.names(await self._partitions.read())
        return sum([(await self._caller.call(wire.ShowQueue(name))).line.ready for name in names])

    async def explain(self) -> str:
        """Why the queue does not move, or that nothing holds it up. Each partition has a line."""
        summary = await self._explain(self.name)
        with suppress(NotDone, Unknown):  # A group without a quorum shows nothing, but the node still explains that.
            names = partition_names(self.name, await self._partitions.read())
            return "\n".join([f"{name}: {await self._explain(name)}" for name in names]) or summary
        return summary

    async def _explain(self, queue: str) -> str:
        explained = await self._caller.call(wire.ExplainQueue(queue))
        return "; ".join(dict.fromkeys([explained.summary, *(cause.sentence for cause in explained.further)]))


class Taker:
    """Takes the messages of a queue, from all its partitions."""

    def __init__(self, partitions: Partitions, holds_back_from: Callable[[], int] = lambda: 0) -> None:
        """holds_back_from: Gives that field of each `wire.Dequeue`."""
        self._holds_back_from = holds_back_from
        self._caller = partitions.caller
        self.name = partitions.queue
        self._partitions = partitions
        self._refreshed = lease_time()

    async def get_many(self, count: int, wait: Duration, visibility: Duration | None, consumer: str) -> list[Job]:
        until = lease_time() + ms(wait) / 1000
        visibility_ms = ms(visibility or 0) or await self.own_visibility_ms()

        def attempt(partitions: int) -> Awaitable[list[Job]]:
            left = until - lease_time()
            if partitions == 1:
                return self.take(self.name, count, max(0.0, min(left, WAIT_S_MAX)), visibility_ms, consumer)
            return self._take_any(self._partitions.in_turn(partitions), count, left, visibility_ms, consumer)

        if lease_time() >= self._refreshed + REFRESH_S:
            await self.refresh()
        while True:
            jobs = await self._partitions.follow(attempt)
            if jobs:
                return jobs
            have_partitions_changed = await self.refresh()
            if not have_partitions_changed and lease_time() >= until:
                return []

    async def refresh(self) -> bool:
        """Returns whether the number of partitions has changed. A queue that had none refuses the next dequeue, which is enough."""
        self._refreshed = lease_time()
        return self._partitions.count > 1 and await self._partitions.refresh()

    async def exchange(
        self, receipts: Sequence[wire.Receipt], count: int, visibility: Duration | None, consumer: str
    ) -> tuple[dict[int, TrineError], list[Job]]:
        """Acknowledges and takes in one step. Returns the errors by the index of their receipt, and the next jobs."""
        visibility_ms = ms(visibility or 0) or await self.own_visibility_ms()
        if not receipts:
            return {}, await self.take(self.name, count, 0, visibility_ms, consumer)
        taken = lease_time()
        dequeue = wire.Dequeue(self.name, visibility_ms, count, 0, consumer, self._holds_back_from())
        errors, deliveries = await acknowledge(self._caller, wire.AckBatch(self.name, receipts), dequeue)
        return errors, self._jobs_of(dequeue, deliveries, taken)

    async def own_visibility_ms(self) -> int:
        """The visibility timeout in the policy of the queue. The renewal of a job depends on it, and a delivery does not tell it."""
        visibility_ms, _ = await self._settings()
        return visibility_ms

    async def may_have_rate(self) -> bool:
        _, may_have_rate = await self._settings()
        return may_have_rate

    async def _settings(self) -> tuple[int, bool]:
        known = VISIBILITY.setdefault(self._caller, {})
        until, visibility_ms, may_have_rate = known.get(self.name, (0.0, 0, True))
        if lease_time() >= until:
            try:
                shown = await self._caller.call(wire.ShowQueue(self.name))
                policy = shown.policy
                may_have_rate = bool(shown.limits and shown.limits.rate)
                known_s = OWN_VISIBILITY_S
            except Refused:
                # This client may take messages, and not look at the queue. The node would note each further attempt.
                policy = None
                may_have_rate = True
                known_s = 100 * OWN_VISIBILITY_S
            visibility_ms = (policy.visibility_ms if policy else 0) or wire.VISIBILITY_MS_DEFAULT
            if len(known) >= QUEUES_MAX:
                known.clear()
            known[self.name] = (lease_time() + known_s, visibility_ms, may_have_rate)
        return visibility_ms, may_have_rate

    async def take(self, queue: str, count: int, wait_s: float, visibility_ms: int, consumer: str) -> list[Job]:
        # A job's time counts from here. Only this is certainly before the node took the message: the answer may have waited anywhere, also
        # in this process. So one request waits for at most a quarter of the visibility timeout.
        taken = lease_time()
        wait_s = min(wait_s, max(visibility_ms / 4000, 0.02))

        def late(dequeued: wire.Dequeued) -> None:
            """The caller was cancelled before this answer came. Its jobs would stay hidden until their visibility timeout."""
            self._caller.spawn(give_back(self._caller, queue, dequeued.deliveries))

        dequeue = wire.Dequeue(queue, visibility_ms, count, ms(wait_s), consumer, self._holds_back_from())
        dequeued = await self._caller.call(dequeue, wait_s, late)
        return self._jobs_of(dequeue, dequeued.deliveries, taken)

    def _jobs_of(self, dequeue: wire.Dequeue, deliveries: Sequence[wire.Delivery], taken: float) -> list[Job]:
        jobs = [Job(self._caller, dequeue.queue, delivery, taken, dequeue.visibility_ms) for delivery in deliveries]
        if dequeue.holds_back_from:
            for job in jobs:
                job.claim.is_asked_beside_suspect = True
        return jobs

    async def _take_any(self, names: list[str], count: int, left: float, visibility_ms: int, consumer: str) -> list[Job]:
        """Takes from the first partition with messages; otherwise waits at all of them."""
        for name in names:
            jobs = await self.take(name, count, 0, visibility_ms, consumer)
            if jobs:
                return jobs
        if left <= 0:
            return []
        wait_s = min(left, ROUND_S)
        taking = {asyncio.ensure_future(self.take(name, count, wait_s, visibility_ms, consumer)) for name in names}
        try:
            while taking:
                done, _ = await asyncio.wait(taking, return_when=asyncio.FIRST_COMPLETED)
                # If one partition refuses, `taking` still has those that delivered at the same moment.
                jobs = [job for task in done for job in task.result()]
                taking -= done
                if jobs:
                    self._caller.spawn(self._return(jobs[count:], taking))
                    return jobs[:count]
            return []
        except BaseException:
            for task in taking:
                task.cancel()
            self._caller.spawn(self._return([], taking))
            raise

    async def _return(self, jobs: list[Job], taking: set[asyncio.Task[list[Job]]]) -> None:
        """Gives back surplus jobs, and those that the remaining waits still win.

        Each returns at once. If it waited for the other partitions, the next abandoned wait would win it again, and so on for ever.
        """

        async def return_won(task: asyncio.Task[list[Job]]) -> None:
            await give_back_all(await task)

        await asyncio.gather(give_back_all(jobs), *map(return_won, taking), return_exceptions=True)


async def _flush_events(jobs: Sequence[Job]) -> None:
    for job in jobs:
        if job.claim.has_emitted:
            try:
                await job.claim.flush_events()
            except Lost as lost:
                # The cluster has refused the receipt, and will refuse the acknowledgement too. After an outage, it might accept that.
                if not isinstance(lost.__cause__, Refused):
                    raise


def _settle(jobs: Sequence[Job], errors: dict[int, TrineError]) -> list[Job]:
    """Ends the jobs that were acknowledged, and returns the others."""
    for index, job in enumerate(jobs):
        if index not in errors:
            job.claim.end()
    return [jobs[index] for index in errors]
