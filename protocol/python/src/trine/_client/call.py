"""One call: chooses the node for a command, and repeats the command while that is safe.

             +------------------- wait a little, choose an endpoint -----------------+
             v                                                                       |
    --> [attempt] -- answer ------------------------------------------> done         |
             |                                                                       |
             +-- not sent, or an error with the outcome NotDone ---------------------+
             |      the session has stored it ------------------------ new number ---+
             +-- an error with the outcome Refused -------------------> that error   |
             +-- connection lost, or OutcomeUnknown                                  |
             |      idempotent, or in a session --------------------- same number ---+
             |      otherwise ------------------------------------> OutcomeUnknown   |
             +-- SessionExpired                                                      |
                    first attempt --------------- new session, new number -----------+
                    an earlier attempt has an unknown outcome -----> SessionExpired

No command begins in an overdue session, and no attempt on a stale connection. A read or a wait that a freeze of the process has cut off starts over.

A *session* lets the cluster execute each sequence number once, so that a write can be repeated (see `trine._client.session`). `Call.run` is the
loop above. `Call.run_waiting` is its variant for a lock, whose wait is a series of short requests under one sequence number.

Each of those requests is a *slice*. A session is *overdue* if it has missed a sign of life, and its *window* limits the sequence numbers in
use. A *successor* is a group's new leader, to which the client has yet to change. A *ticket* is a send's place in the *line* of sends to
its queue, which keeps their order through retries.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from .. import wire
from .._runtime.clock import lease_time
from ..errors import (
    BusLeaseLapsed,
    DeadlineExceeded,
    Deadlock,
    Forbidden,
    InvalidArgument,
    LockTimeout,
    NoLeader,
    NotDone,
    NotLeader,
    NotReady,
    OutcomeUnknown,
    Refused,
    SessionExpired,
    ShuttingDown,
    StillWaiting,
    TooLarge,
    TooManyConnections,
    TooManyInFlight,
    TrineError,
    Unknown,
    UnknownCommand,
    Unreachable,
    WaitCancelled,
)
from .connection import GRACE_S, Connection, Failure, Request
from .levels import needs_upgrade, with_advice
from .order import Ticket, take_ticket
from .probes import IS_PROBING, as_probe
from .requests import NEW_WORK, WITH_STEPS, group_of, only_begins_work, ordered_queue, wait_ms_of, writes_of
from .routes import FAILOVER_WAIT_S_MAX, Backoff, Endpoint
from .session import Session
from .specs import SPECS

if TYPE_CHECKING:
    from ..placement import Ring
    from .client import Client

# Another node's answer to these would mean something else. They concern one node's cache or connection, or a backup on its disk.
ABOUT_ONE_NODE = {kind for kind, spec in SPECS.items() if spec.answered_by == "Connection"}
# These wait, but take nothing that a cancelled call would have to give back.
WAITING_READS = (wire.ShowJob, wire.ReadEvents, wire.ReadJobValue, wire.WatchKey, wire.WatchPrefix)
ABOUT_ONE_NODE |= {wire.WriteBack, wire.WriteBackAll, wire.Explain, wire.Backup, wire.BackupReplica, wire.BackupRead}
ABOUT_ONE_NODE |= {wire.GetCopy, wire.KeepCopies, wire.DropCopies, wire.ReportCopies}
# These go to the first endpoint, and not to a leader.
FOR_CHOSEN_NODE = {kind for kind, spec in SPECS.items() if spec.answered_by == "Cache"} | {wire.WriteKeys} | ABOUT_ONE_NODE
# These take or renew a lock or a delivery.
LEASING = {wire.Acquire, wire.AcquireInLine, wire.Renew, wire.Dequeue, wire.Receive, wire.Extend}
# How long to try to cancel a wait. After that, the cluster has given up the waiter by itself.
CANCEL_S = 20.0
# One request waits no longer than this. That bounds how long a node keeps a request whose caller is cancelled.
WAIT_S_MAX = 5.0
# The hint of a `NotDone` that a session keeps as the answer to its sequence.
STORED = "stored"
# A write that was refused for now is not repeated in this last part of its time. A late answer would turn a sure error into an unknown outcome.
RESERVE_SHARE, RESERVE_S_MAX = 0.25, 2.0
# Every wait has a timer. So a call that fails this long after its deadline was not running.
FROZEN_S = GRACE_S + 1.0
# How often an acquire asks whether its own earlier wait or grant has ended.
OWN_WAIT_PAUSE_S = 0.25
# A cluster that has not served a call within this time counts as away, and not merely as slow.
AWAY_S = 2.0
LOG = logging.getLogger("trine")

FOUND_AWAY: weakref.WeakKeyDictionary[BaseException, list[str]] = weakref.WeakKeyDictionary()
"""The errors of calls that have found a node or a leader away, each with the endpoints of its client.

The `Lost` of a lock that was not renewed in time is here too. It has no endpoints unless a renewal has found them away.
"""

Verdict = Literal["give up", "again", "in a new session"]


class Waited(NamedTuple):
    """The answer to a command that waited, an instant before it took effect, and the session it belongs to."""

    answer: Any
    after: float
    session: Session | None


def judge(repeat: str, in_session: bool, maybe_done: bool, failure: Failure) -> Verdict:
    """The next step after a failure. `maybe_done`: an earlier attempt may have been executed."""
    is_repeatable = repeat == "Freely" or (repeat == "InSession" and in_session)
    if_repeatable: Verdict = "again" if is_repeatable else "give up"
    error = failure.error
    if failure.how == "cut off":
        return "give up" if isinstance(error, DeadlineExceeded) else if_repeatable
    if isinstance(error, NotDone):
        return "again"
    if isinstance(error, OutcomeUnknown):
        return if_repeatable
    if isinstance(error, SessionExpired) and in_session and not maybe_done:
        return "in a new session"
    return "give up"


def may_be_done(failure: Failure) -> bool:
    """Whether the request may have been executed despite the failure."""
    return failure.how == "cut off" or (failure.how == "answered" and isinstance(failure.error, (OutcomeUnknown, DeadlineExceeded)))


def is_of_endpoint(failure: Failure) -> bool:
    """Whether the failure concerns the endpoint and not the request."""
    if failure.how == "answered":
        return isinstance(failure.error, (NotLeader, NoLeader, NotReady, BusLeaseLapsed, ShuttingDown, OutcomeUnknown, DeadlineExceeded))
    return not isinstance(failure.error, (TooManyInFlight, TooLarge))


def may_be_of_another_node(failure: Failure) -> bool:
    """Whether the node would answer so if its leader had failed."""
    return failure.how == "answered" and isinstance(failure.error, (NotLeader, NoLeader, NotReady, BusLeaseLapsed, OutcomeUnknown))


def shows_outage(failure: Failure) -> bool:
    """Whether a node or a leader was away, which a short deadline alone does not explain."""
    return failure.how != "not sent" and isinstance(failure.error, (NoLeader, NotReady, BusLeaseLapsed, ShuttingDown, OutcomeUnknown))


class Call:
    """A request and the state of its attempts."""

    def __init__(self, client: Client, request: Request[Any], late: Callable[[Any], None] | None = None, at: Endpoint | None = None) -> None:
        self.client = client
        self.request = request
        # Gets an answer that arrives after the call has given up.
        self.late = late
        # A client is not dropped in the middle of a call.
        self.owner = client.owner and client.owner()
        # The node whose cache the program has chosen.
        self.chosen = at or client.cache
        self.repeat = wire.COMMANDS[type(request)].repeat
        # The node for the next attempt of a cache request; None for a request that goes to its group's leader.
        self.cache = self.chosen if type(request) in FOR_CHOSEN_NODE else None
        if type(request) is wire.Transact and request.write:
            self.repeat, self.cache = "Never", self.chosen
        if type(request) in LEASING:
            client.holds_leases = True
        self.waits = type(request) is wire.Acquire and request.wait_ms > 0
        # A dequeue that waits has no session. It may be repeated: messages in a lost answer return by themselves.
        self.is_poll = (wait_ms_of(request) > 0 and type(request) not in WAITING_READS) or type(request) is wire.GetOrFill
        if self.is_poll:
            self.repeat = "Freely"
        # Whether it is a send or a cache write, which waits while the connection has many of those in flight.
        self.is_new_work = type(request) in NEW_WORK or (type(request) in WITH_STEPS and only_begins_work(request))
        # The group whose leader gets the request. `run` finds it, unless the caller has chosen one.
        self.group: int | None = None
        self.until = self.within_s = 0.0
        # Whether a healthy node has turned the request down for now, as for a full queue.
        self.was_refused = False
        self.has_started_over = False
        # Whether an attempt has found a node or a leader away.
        self.has_met_outage = False
        self.session: Session | None = None
        self.sequence = 0
        # The changes of endpoint since the last pause.
        self.hops = 0
        # Whether an earlier attempt may have been executed.
        self.maybe_done = False
        self.backoff: Backoff | None = None
        # The position of a send among the client's other sends to its queue.
        self.ticket: Ticket | None = None
        self.failed: tuple[Endpoint, Failure] | None = None
        """An attempt that `trine._client.direct` has made with `session` and `sequence`, after which `run` goes on."""

    @property
    def roams(self) -> bool:
        """Whether this cache request may fail over to another node."""
        return self.client.roams and type(self.request) not in ABOUT_ONE_NODE

    async def run(self, within_s: float, anywhere: bool) -> Any:
        """Makes attempts until one is answered, or raises the final error. With `anywhere`, a cache request goes to its group's leader."""
        self.until, self.within_s = time.monotonic() + within_s, within_s
        ring = self.client.ring or await self.client.start()
        if anywhere:
            self.cache = None
        # A request that stays at its node needs no group, and hashing a new key takes longer than the rest of the call.
        if self.cache is None:
            if self.group is None:
                self.group = group_of(ring, self.request)
            if self.repeat == "InSession" and self.group is not None and not self.waits:
                self.client.route_first_command(self.group)
            if self.group in self.client.routes.successors:
                self.client.follow_successor(self.group)
        elif self.cache.is_avoided:
            routes = self.client.routes
            self.cache = routes.serving(self.cache) if self.roams else routes.for_cache(self.cache)
        request = self.request
        if (queue := ordered_queue(request)) is not None:
            handover = self.client.handovers.get(self.group)
            if handover and not self.failed and not await handover.turn(self.remaining_s()):
                raise NotLeader("the time ended during the change to a new leader")
            self.ticket = take_ticket(self.client.lines, queue, is_sent=bool(self.failed))
        ticket = self.ticket
        try:
            if self.failed:
                await self.recover(*self.failed)
            while True:
                if ticket and ticket.must_wait:
                    await ticket.turn(self.until - self.reserve_s())
                target = self.target()
                try:
                    return await self.attempt(target)
                except Failure as failure:
                    if not self.may_start_over(failure):
                        await self.recover(target, failure)
                    elif type(request) is wire.Dequeue:
                        # The caller asks again. It would count a delivery's time from before the freeze.
                        return wire.Dequeued(())
                    else:
                        self.until, self.has_started_over = time.monotonic() + within_s, True
        except TrineError as error:
            if ticket:
                ticket.may_be_stored = isinstance(error, Unknown)
            self.note_outage(error)
            raise
        finally:
            self.free_sequence()
            if ticket:
                ticket.leave()
            else:
                for write in writes_of(request) if type(request) is wire.WriteKeys else (request,):
                    if type(write) is wire.Put and write.fill:
                        self.client.routes.end_fill(write.key, write.fill)

    def note_outage(self, error: TrineError) -> None:
        has_tried_long = time.monotonic() + self.client.deadline_s >= self.until + AWAY_S
        if self.has_met_outage or has_tried_long:
            FOUND_AWAY[error] = self.client.settings.endpoints

    def may_start_over(self, failure: Failure) -> bool:
        """Whether a freeze has used up the time of a read or a poll. A write gets no more time: its caller may rely on the deadline."""
        is_harmless = self.is_poll or (self.repeat == "Freely" and not SPECS[type(self.request)].writes)
        return is_harmless and failure.how != "answered" and not self.has_started_over and time.monotonic() > self.until + FROZEN_S

    async def recover(self, target: Endpoint, failure: Failure) -> None:
        verdict = judge(self.repeat, self.session is not None, self.maybe_done, failure)
        self.maybe_done = self.maybe_done or may_be_done(failure)
        await self.prepare_retry(verdict, target, failure)

    def remaining_s(self) -> float:
        return max(self.until - time.monotonic(), 0.001)

    def reserve_s(self) -> float:
        return min(RESERVE_SHARE * self.within_s, RESERVE_S_MAX)

    def time_to_retry_s(self) -> float:
        """For how long another attempt may still begin."""
        has_sure_error = self.was_refused and not self.maybe_done and self.repeat != "Freely"
        return self.until - time.monotonic() - (self.reserve_s() if has_sure_error else 0)

    async def prepare_retry(self, verdict: Verdict, target: Endpoint, failure: Failure) -> None:
        """Waits until the next attempt, or raises the error for the caller."""
        error = failure.error
        self.has_met_outage = self.has_met_outage or shows_outage(failure)
        if failure.how == "answered" and isinstance(error, NotDone) and error.hint == STORED:
            # No attempt was executed, and each further one under this sequence would get the same error.
            self.free_sequence()
            self.maybe_done, failure = False, Failure("answered", type(error)(error.message, error.retry_after_ms, error.reason))
            if self.ticket:
                self.ticket.refused(failure.error)
        if type(self.request) is wire.GetOrFill:
            # Its extra time is for waiting while another caller fills the key, and not for waiting through an outage.
            self.until = min(self.until, time.monotonic() + self.client.deadline_s)
        if self.cache and self.roams and may_be_of_another_node(failure):
            await self.client.routes.check_others(target, self.remaining_s())
        # Also if this call ends here, the next one should go elsewhere.
        wait_s = self.reroute(target, failure)
        if verdict == "give up":
            raise self.final_error(failure) from None
        if verdict == "in a new session" and self.session and self.group is not None:
            self.client.leave(self.group, self.waits, self.session, ended=True)
            self.free_sequence()
        if failure.how == "answered" and isinstance(error, NotDone) and not is_of_endpoint(failure):
            self.was_refused = True
        if wait_s >= self.time_to_retry_s():
            raise self.final_error(failure) from None
        if wait_s:
            await asyncio.sleep(wait_s)
            if self.was_refused and self.time_to_retry_s() <= 0:  # A busy event loop oversleeps.
                raise self.final_error(failure) from None

    def target(self) -> Endpoint:
        known = self.cache or self.client.routes.leader(self.group)
        if known:
            return known
        self.client.refresh(self.group)
        return self.client.routes.preferred

    async def attempt(self, target: Endpoint, slice_s: float = math.inf, grace_s: float = GRACE_S) -> Any:
        """Sends the request once: gets a connection, takes a sequence if the command needs one, and awaits the answer. Raises `Failure`."""
        endpoint = self.client.routes.for_waits(target) if self.is_poll else target
        if isinstance(self.request, (wire.ShowJob, wire.ReadEvents, wire.ReadJobValue)) and self.request.wait_ms:
            endpoint = self.client.routes.for_waits(target, "jobs")
        elif type(self.request) in (wire.WatchKey, wire.WatchPrefix):
            endpoint = self.client.routes.for_waits(target, "keys")
        connection = endpoint.latest
        # The node may have dropped a silent connection. A write that cannot be repeated would then end as unknown, so it checks first.
        if connection is None or connection.lost or connection.is_quiet or (connection.is_in_doubt and self.repeat == "Never"):
            if connection and self.repeat == "Never":
                await connection.confirm(self.remaining_s() / 2)
            try:
                connection = await endpoint.connection(min(slice_s, self.client.routes.share(target, self.remaining_s())))
            except TrineError as error:
                if endpoint is not target and isinstance(error, Unreachable):
                    self.client.routes.fell_silent(target, error)
                raise Failure("not sent", error) from error
        sent = lease_time() if self.repeat == "InSession" else 0.0
        if self.repeat == "InSession" and self.group is not None and self.session is None:
            session = self.client.sessions.get((self.group, self.waits))
            if session and session.has_room() and not session.is_overdue(sent):
                self.sequence, self.session = session.take(), session
            else:
                await self.take_sequence(connection)
            if type(self.request) is wire.Acquire and self.request.through_session and self.session:
                self.session.lock_owner = self.owner or self.client
        left_s = min(slice_s, self.until - time.monotonic(), wire.DEADLINE_MS_MAX / 1000)
        remaining_ms = int(left_s * 1000) if left_s > 0.001 else 1
        session = self.session
        # The zeros stand for no session, no sequence and no acknowledged answers.
        header = session.header(self.sequence, remaining_ms) if session else (remaining_ms, 0, 0, 0)
        if IS_PROBING.get():
            header = as_probe(header)
        send_by = self.until if self.is_new_work else None
        if self.is_new_work and self.client.holds_leases:
            connection.expect_renewals()
        try:
            answer = await connection.request(header, self.request, remaining_ms / 1000 + grace_s, self.late, send_by)
        except Failure as failure:
            if may_be_done(failure):
                self.note_write(target)
            raise
        except asyncio.CancelledError:
            if self.is_poll:
                self.client.spawn(endpoint.leave(WAIT_S_MAX + 1))
            raise
        self.note_write(target)
        if type(self.request) is wire.GetOrFill and answer.token:
            connection.note_fill(self.request.key, answer.token, self.request.lease_ms / 1000)
        if session and not self.waits:
            session.renew(sent)
        return answer

    def note_write(self, target: Endpoint) -> None:
        """If this is a cache write that has failed over, later write-backs have to reach its node."""
        if self.cache and target is not self.chosen and self.roams and SPECS[type(self.request)].writes:
            self.client.substitutes.writes[target] += 1

    async def take_sequence(self, connection: Connection) -> None:
        """Takes a sequence for the command, which every attempt has until one gets a stored error."""
        assert self.group is not None
        while self.session is None:
            session = self.client.sessions.get((self.group, self.waits))
            # Many sends may still be in the line of those that have waited for the session to open. Only a send has to follow them.
            if self.is_new_work or session is None or session.is_overdue(lease_time()):
                session = await self.client.session(self.group, self.waits, connection, min(self.remaining_s(), self.client.deadline_s))
            if self.waits and not session.has_room():
                # An acquire that waits for long fills the window, so the others go on in another session.
                self.client.leave(self.group, self.waits, session, ended=False)
                continue
            within_s = max(self.time_to_retry_s(), 0.001)
            if not (session.has_room() or await session.room(self.request, within_s, is_send=self.is_new_work)):
                raise Failure("not sent", TooManyInFlight("the session's window is full"))
            self.sequence, self.session = session.take(), session

    def free_sequence(self) -> None:
        if self.session:
            self.session.free(self.sequence)
            self.session = None

    def reroute(self, target: Endpoint, failure: Failure) -> float:
        """Chooses the endpoint of the next attempt. Returns how long to wait before it, which is zero for one not yet tried in this round."""
        routes, error = self.client.routes, failure.error
        if isinstance(error, (NoLeader, NotReady, BusLeaseLapsed)):
            routes.retire(target)
        if is_of_endpoint(failure):
            self.leave(target, failure)
            if self.target() is not target and self.hops < len(routes.configured):
                self.hops += 1
                return 0.0
        self.hops = 0
        self.backoff = self.backoff or Backoff()
        if is_of_endpoint(failure) and not isinstance(error, TooManyConnections):
            # A node can only guess when a failover ends, and speaks for no other node.
            return self.backoff.next_in_outage()
        return max(self.backoff.next(), error.retry_after_ms / 1000)

    def leave(self, target: Endpoint, failure: Failure) -> None:
        """Counts a failure against its endpoint."""
        routes, error = self.client.routes, failure.error
        # A node that refuses a cache request may still be the best one for queues and locks.
        if not self.cache or failure.how != "answered":
            routes.forget(self.group, target)
        if type(self.request) is wire.WatchKey:
            # A watch has no deadline that would end its stay at a node that is cut off.
            self.cache = routes.next_node(target)
        elif self.cache and self.roams:
            target.avoid()
            self.cache = routes.serving(self.chosen)
        elif self.cache:
            moved = routes.moved(target) if target is self.chosen else None
            self.cache = moved or (self.chosen if failure.how == "not sent" else target)
        elif isinstance(error, NotLeader) and error.hint and self.group is not None:
            routes.learn(self.group, error.hint)
        self.client.refresh_members()

    def final_error(self, failure: Failure) -> TrineError:
        """The error for the caller. If an earlier attempt may have been executed, the failure of the last one does not settle the outcome."""
        error = failure.error
        if needs_upgrade(error):
            error = with_advice(error)
        # A node may give these before it looks into the session. A wait that ends so is cancelled.
        is_early = isinstance(error, (UnknownCommand, Forbidden, InvalidArgument)) and not self.waits
        answered = failure.how == "answered" and isinstance(error, Refused) and not is_early
        if not self.maybe_done or answered or self.repeat == "Freely" or isinstance(error, Unknown):
            return error
        return OutcomeUnknown(f"an attempt was cut off, and the last one ended so: {error}")

    # Waiting for a lock.

    async def run_waiting(self, slice_s: float, total_s: float) -> Waited:
        """Repeats a request that waits `slice_s` at a time. The same sequence keeps its position in the lock's line."""
        self.until = time.monotonic() + total_s
        ring = await self.start_through_outage()
        self.group = group_of(ring, self.request)
        if self.group in self.client.routes.successors:
            self.client.follow_successor(self.group)
        if isinstance(self.request, wire.Acquire) and (cancel := self.client.cancels.get((self.group, self.request.client))):
            # This holder's last acquire has timed out, and its cancellation is still on its way. If the new acquire arrived first, the
            # holder would wait behind itself, which the cluster refuses as a deadlock.
            await asyncio.wait([cancel], timeout=total_s / 2)
        after = lease_time()
        # For how long a `Deadlock` may be due to the wait of an expired session. Only pauses count, since leases stand still in an outage.
        own_wait_s = 0.0
        try:
            while True:
                target, sent = self.target(), lease_time()
                try:
                    answer = await self.attempt(target, slice_s, grace_s=1.0)
                    session = self.session
                    if session:
                        session.renew(after)
                    self.free_sequence()
                    return Waited(answer, after, session)
                except Failure as failure:
                    if isinstance(failure.error, StillWaiting):
                        # The grant happens after this, so the lease counts from here.
                        after, self.maybe_done, self.backoff = sent, True, Backoff()
                        if self.session:
                            self.session.renew(sent)
                        if time.monotonic() >= self.until:
                            raise LockTimeout("the lock did not become free in time") from None
                        continue
                    if isinstance(failure.error, WaitCancelled):
                        # Nobody else can cancel this wait, so the cluster gave it up because it did not hear from us for a moment.
                        self.free_sequence()
                        after, self.maybe_done = lease_time(), False
                        verdict: Verdict = "again"
                    elif isinstance(failure.error, SessionExpired) and self.waits and self.maybe_done:
                        # The wait has ended with its session. If it was granted before, nobody has the token, and the lease runs out.
                        assert isinstance(self.request, wire.Acquire)
                        own_wait_s = CANCEL_S + self.request.lease_ms / 1000
                        after, verdict = lease_time(), "in a new session"
                    elif isinstance(failure.error, Deadlock) and own_wait_s > 0:
                        self.free_sequence()
                        if time.monotonic() >= self.until:
                            raise LockTimeout("the lock did not become free in time") from None
                        await asyncio.sleep(OWN_WAIT_PAUSE_S)
                        own_wait_s -= OWN_WAIT_PAUSE_S
                        after, self.maybe_done = lease_time(), False
                        continue
                    else:
                        verdict = self.judge_slice(failure)
                    if isinstance(failure.error, Refused) and verdict == "give up":
                        self.free_sequence()  # there is nothing to cancel
                    await self.prepare_retry(verdict, target, failure)
        except TrineError as error:
            self.note_outage(error)
            raise
        finally:
            self.cancel_wait()

    async def start_through_outage(self) -> Ring:
        """A client's first connection has the time of an ordinary call, so a longer wait tries again."""
        while True:
            try:
                return await self.client.start()
            except (NotDone, Unknown) as error:
                if self.remaining_s() < self.client.deadline_s:
                    raise
                # The address may be wrong, which nothing else would show.
                LOG.warning("a wait for a lock or a leader goes on, although no node answers: %s", error)
            await asyncio.sleep(FAILOVER_WAIT_S_MAX)

    def judge_slice(self, failure: Failure) -> Verdict:
        in_session = self.session is not None
        if isinstance(failure.error, DeadlineExceeded):
            # The slice ended without an answer.
            self.maybe_done = True
            return "again" if in_session or self.repeat == "Freely" else "give up"
        verdict = judge(self.repeat, in_session, self.maybe_done, failure)
        self.maybe_done = self.maybe_done or may_be_done(failure)
        return verdict

    def cancel_wait(self) -> None:
        """Cancels a wait without a result, and releases what was granted meanwhile."""
        session, self.session = self.session, None
        if session is None:
            return
        if isinstance(self.request, wire.Acquire):
            ended = self.client.cancels[self.group, self.request.client] = asyncio.get_running_loop().create_future()
            self.client.spawn(self._cancel(self.request, session, ended))
        else:
            session.free(self.sequence)

    async def _cancel(self, acquire: wire.Acquire, session: Session, ended: asyncio.Future[None]) -> None:
        cancel = wire.Cancel(acquire.lock, self.sequence, acquire.client, give_back=True, also=acquire.also)
        sequence = session.take()
        until = time.monotonic() + CANCEL_S
        try:
            while time.monotonic() < until:
                endpoint = self.client.routes.leader_or_preferred(self.group)
                try:
                    connection = await endpoint.connection(2.0)
                    await connection.request(session.header(sequence, 2000), cancel, 2.0)
                    return
                except TrineError:
                    self.client.routes.forget(self.group, endpoint)
                except Failure as failure:
                    if isinstance(failure.error, (SessionExpired, InvalidArgument)):
                        return
                    if is_of_endpoint(failure):
                        self.client.routes.forget(self.group, endpoint)
                await asyncio.sleep(0.1)
        finally:
            # Its sequence stays in use until here, so that the cluster still remembers the wait.
            session.free(sequence)
            session.free(self.sequence)
            ended.set_result(None)
            if self.client.cancels.get((self.group, acquire.client)) is ended:
                del self.client.cancels[self.group, acquire.client]
