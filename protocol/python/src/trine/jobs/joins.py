"""Joins: a follow-up job that is delivered when its members have finished.

The follow-up is sent first, and then each member for its position. A second job for a position is a duplicate, so a sender whose
follow-up has a unique key can start over. A member has a header by which its worker keeps the result until the follow-up has read it.
It has the follow-up's tenant and priority, unless it names its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Literal, NamedTuple, TypeAlias

from .. import wire
from .._client.client import Caller
from .._client.probes import probing
from .._leases.hold import Duration, ms
from ..errors import Forbidden, NoSuchJob, NotColocated
from ..placement import partition, placement_key
from ..values.hints import ANY, Kind
from .batches import Outgoing, send_many
from .options import JobOptions
from .outcome import Outcome
from .partitions import Partitions, Sent
from .record import Dead, dead
from .sending import send, submission, together
from .settings import check_case
from .state import Cancelled, NoResult, One

OnDead: TypeAlias = Literal["fail", "count", "wait"]
OnCancelled: TypeAlias = Literal["fail", "count"]

# Its value ends with `.keep` if the member has `keep`, by which REST tells other workers to store the result.
MEMBER_HEADER = "trine-member"
# The same for a job that a step has called. Its worker stores a result also if the task keeps none.
CALLER_HEADER = "trine-caller"
# A job of a map has this one too.
ITEM_HEADER = "trine-item"
# A child with this header goes on when its parent is cancelled.
DETACHED_HEADER = "trine:detached"
# The result of a member is kept at least this long. A follow-up that is cancelled or purged deletes no results, so they need an end.
MEMBER_KEEP_S = 30 * 86_400


class Prepared:
    """A message that is not sent yet: a member for a join, the job of `Job.call`, or the message of a schedule. Made by `Task.prepare` and `Queue.prepare`."""

    def __init__(self, queue: str, body: bytes, keep: Duration | None, options: JobOptions, result: Kind = ANY) -> None:
        self.outgoing = Outgoing(submission(queue, body, keep, options), options)
        self.result = result


class Member(Sent):
    """A member of a join. `result` and `state` take it like what `send` returned.

    place: Its position among the members, from 0.
    state: `"Done"`, or else how it has ended or where it is.
    """

    place: int
    state: wire.JobState


class Join(NamedTuple):
    """The members of a join, and how they count."""

    members: Sequence[Prepared]
    rule: wire.Join
    is_detached: bool

    @staticmethod
    def of(queue: str, members: Iterable[Prepared], on_dead: OnDead, on_cancelled: OnCancelled, is_detached: bool) -> Join:
        """Checks what the cluster would refuse only after it has the follow-up."""
        check_case("on_dead", on_dead, OnDead)
        check_case("on_cancelled", on_cancelled, OnCancelled)
        listed = list(members)
        for member in listed:
            if not isinstance(member, Prepared):
                raise TypeError(f"a member is what `task.prepare(...)` or `queue.prepare(...)` returns, not {member!r:.100}")
            if member.outgoing.job.unique or member.outgoing.options.get("dedup_id"):
                raise ValueError("a member of a join has no unique key and no dedup_id: give them to the follow-up, and `unique=''` to the member")
        for name in {member.outgoing.job.enqueue.queue for member in listed}:
            _check_group(queue, name)
        cases: dict[OnDead, wire.OnDead] = {"fail": "Fail", "count": "Count", "wait": "Wait"}
        return Join(listed, wire.Join(len(listed), cases[on_dead], "Fail" if on_cancelled == "fail" else "Count"), is_detached)


def as_detached(options: JobOptions) -> JobOptions:
    """The options of a child that outlives its parent."""
    return {**options, "headers": {**options.get("headers", {}), DETACHED_HEADER: "1"}}


def _inherited(member: Outgoing, follow_up: wire.EnqueueOptions | None) -> wire.EnqueueOptions | None:
    own = member.job.enqueue.options
    if not follow_up or not (follow_up.tenant or follow_up.priority):
        return own
    own = own or wire.EnqueueOptions()
    return own._replace(tenant=own.tenant or follow_up.tenant, priority=member.options.get("priority", follow_up.priority))


def _check_group(queue: str, member: str) -> None:
    # Names without a common tag may share a group by chance, and would fail on the next cluster.
    tag = placement_key("queue", queue)
    if placement_key("queue", member) != tag or partition(queue)[1] != partition(member)[1]:
        bare = member.replace(f"{{{placement_key('queue', member)}}}", "", 1)
        why = f"the members in '{member}' and their follow-up in '{queue}' have to be in one group"
        raise NotColocated(f"{why}: use one queue, or name the members' queue '{{{tag}}}{bare}'", 0, member)


async def send_join(partitions: Partitions, job: wire.Submit, options: JobOptions, join: Join) -> Sent:
    """Sends the follow-up `job`, and then the members, under the same lock or delivery as a condition."""
    sent = await send(partitions, job._replace(join=join.rule), options)
    queues: dict[str, list[Outgoing]] = {}
    for position, member in enumerate(join.members):
        own = member.outgoing.job._replace(member=wire.Member(sent.queue, sent.id, position), if_delivery=job.if_delivery)
        own = own._replace(enqueue=own.enqueue._replace(if_token=job.enqueue.if_token, options=_inherited(member.outgoing, job.enqueue.options)))
        membership = f"{sent.id}.{position}.keep" if own.keep_ms else f"{sent.id}.{position}"
        marked: JobOptions = {"headers": {**member.outgoing.options.get("headers", {}), MEMBER_HEADER: membership}}
        queues.setdefault(own.enqueue.queue, []).append(Outgoing(own, as_detached(marked) if join.is_detached else marked))
    try:
        for name, members in queues.items():
            await send_many(Partitions(partitions.caller, name), members)
    except NoSuchJob as error:
        # Another sender with the same unique key may have sent the remaining members, and the follow-up may have run since. The join is
        # complete then.
        if not (job.unique and error.hint == "done"):
            raise NoSuchJob(f"not all members are stored, because their follow-up has left its queue: {error.message}", 0, error.hint) from error
    return sent


def keep_of_result(headers: Iterable[wire.Header], keep: Duration) -> Duration:
    """How long to keep a result: at least `MEMBER_KEEP_S` if another job will read it. 0 stays, as it means no limit."""
    names = {name for name, _ in headers}
    # A map has a copy of its own.
    is_read = MEMBER_HEADER in names or (CALLER_HEADER in names and ITEM_HEADER not in names)
    return max(ms(keep) / 1000, MEMBER_KEEP_S) if is_read and ms(keep) else keep


async def in_places(caller: Caller, members: Sequence[Member], results: Iterable[Any]) -> list[Outcome[Any]]:
    """The outcome at each position of a join. `results` are those of the members that are done."""
    values = iter(results)
    failures = iter(await together([partial(_failure_of, caller, member) for member in members if member.state != "Done"]))
    outcomes: list[Outcome[Any]] = []
    for member in members:
        # `run_now` may start a follow-up that lacks members.
        outcomes += [Outcome(error=NoResult(f"no member was sent for position {place}")) for place in range(len(outcomes), member.place)]
        outcomes.append(Outcome(next(values)) if member.state == "Done" else next(failures))
    return outcomes


async def _failure_of(caller: Caller, member: Member) -> Outcome[Any]:
    """The outcome of a member that is not done."""
    what = f"member {member.id} in '{member.queue}'"
    if member.state == "Cancelled":
        return Outcome(error=Cancelled(f"{what} was cancelled"))
    if member.state != "Dead":
        return Outcome(error=NoResult(f"{what} has no result: its state is {member.state}"))
    # A worker may lack the permission to read why it is dead.
    with suppress(Forbidden), probing():
        _, shown = await One(caller, member.queue, member).show()
        if shown.message and shown.message.dead:
            return Outcome(error=dead(member.queue, member.id, shown.message.dead))
    return Outcome(error=Dead(f"{what} is dead"))


async def members_of(caller: Caller, queue: str, job_id: int) -> list[Member]:
    found: list[Member] = []
    page = wire.Members((), more=True)
    while page.more:
        page = await caller.call(wire.ListMembers(queue, job_id, found[-1].place + 1 if found else 0))
        for line in page.members:
            member = Member(line.id)
            member.queue, member.place, member.state = line.queue, line.place, line.state
            found.append(member)
    return found
