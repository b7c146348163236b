"""The errors of Trine. Written by generate.py from protocol/schema.json: do not edit.

Each error of the contract is a class below the one for its outcome, so that `except NotDone` means "may be sent again".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any, ClassVar


class TrineError(Exception):
    """An error of a node or of the client.

    message: What is wrong and what would be right, for people to read. The text may change at any time.
    retry_after_ms: When a retry makes sense, in milliseconds; 0 if unknown.
    hint: With `LockHeld` the holder, with `Deadlock` the cycle, with `ConditionFailed` the current version, and so on.
    """

    code: ClassVar[int] = 99

    def __init__(self, message: str, retry_after_ms: int = 0, hint: str = "") -> None:
        super().__init__(message, retry_after_ms, hint)
        self.message, self.retry_after_ms, self.hint = message, retry_after_ms, hint

    @cached_property
    def reason(self) -> str:
        """A stable name for the cause, where the class leaves that open: a key of `REASONS`, or empty."""
        return self.hint if self.code in REASONS.get(self.hint, ()) else ""

    def __str__(self) -> str:
        return f"{self.message} ({type(self).__name__})"


class Refused(TrineError):
    """The request was not executed, and repeating it unchanged is pointless until circumstances change."""


class NotDone(TrineError):
    """The request was not executed and may be sent again."""


class Unknown(TrineError):
    """The request may have been executed, or may still be."""


class Lost(TrineError):
    """A lock, a leadership or a job is another's by now, or may be: its holder has to stop."""


class BadFrame(Refused):
    """The bytes are not a valid frame; the connection is closed."""

    code = 1


class FrameTooLarge(Refused):
    """The frame's length is over the limit; the connection is closed."""

    code = 2


class UnsupportedVersion(Refused):
    """The two sides have no protocol version in common; the connection is closed."""

    code = 3


class UnknownCommand(Refused):
    """This node does not know the command code."""

    code = 4


class MalformedBody(Refused):
    """The body is not the MessagePack form of this command."""

    code = 5


class Unauthenticated(Refused):
    """The credentials are missing or wrong; the connection is closed."""

    code = 6


class WrongCluster(Refused):
    """The other side belongs to another cluster, or is another incarnation of a known node."""

    code = 7


class TooManyConnections(NotDone):
    """The node has reached its maximum number of connections."""

    code = 8


class TooManyInFlight(NotDone):
    """The connection has reached its maximum number of unanswered requests."""

    code = 9


class Unreachable(NotDone):
    """The client has no connection to a node, so it did not send the request. Only clients report this."""

    code = 10


class LostData(Refused):
    """The node had another data directory before. What it had promised is lost with it, so it must be added to the cluster again."""

    code = 11


class Forbidden(Refused):
    """The client's permissions do not allow the request; the message says which it has."""

    code = 12


class InvalidArgument(Refused):
    """A field is outside its range."""

    code = 20


class TooLarge(Refused):
    """A name, key or value is over its limit, or a table is full that does not empty by itself; the hint then names the table."""

    code = 21


class NotColocated(Refused):
    """The names belong to different groups and one command cannot span them."""

    code = 22


class VersionMismatch(Refused):
    """The state that the request relies on has changed; the hint has the current version."""

    code = 23


class NotLeader(NotDone):
    """This node does not lead the group; the hint names the node that does."""

    code = 30


class NoLeader(NotDone):
    """The group has no leader now."""

    code = 31


class DeadlineExceeded(Unknown):
    """No answer within the request's time; it may have been executed."""

    code = 32


class Overloaded(NotDone):
    """A bounded buffer is full; try again later."""

    code = 33


class ShuttingDown(NotDone):
    """The node is shutting down."""

    code = 34


class NotReady(NotDone):
    """The node is starting, is behind its leader, or waits for its disk; another node may serve the request."""

    code = 35


class SessionExpired(Unknown):
    """The session has expired. A request sent for the first time was not executed; a repeated one may have been executed earlier."""

    code = 36


class OutcomeUnknown(Unknown):
    """The request was interrupted; it may still take effect."""

    code = 37


class QueueFull(NotDone):
    """The queue has reached its maximum number of messages."""

    code = 40


class NotInFlight(Refused):
    """No such delivery is being processed."""

    code = 41


class StaleReceipt(Refused):
    """The message has been delivered again since this delivery."""

    code = 42


class QueueDraining(NotDone):
    """The queue is draining and accepts no messages."""

    code = 43


class QueuePartitioned(Refused):
    """The queue is partitioned: the command must name a partition."""

    code = 44


class NoSuchJob(Refused):
    """The queue has no such job; the hint has its last state, such as done or gone."""

    code = 45


class NoSuchSchedule(Refused):
    """The queue has no schedule of this name."""

    code = 46


class UniqueHeld(Refused):
    """Another job holds the unique key of this dead one, or a job of another task holds that of this new one; the hint has its id."""

    code = 47


class NoSuchQueue(Refused):
    """The command requires a declared queue, and this one is not declared."""

    code = 48


class LockHeld(Refused):
    """Another grant of the lock is active."""

    code = 50


class LockNotHeld(Refused):
    """Nobody holds the lock."""

    code = 51


class LockHeldByOther(Refused):
    """Another client holds the lock."""

    code = 52


class StaleToken(Refused):
    """A later grant of the lock exists."""

    code = 53


class LockTimeout(Refused):
    """The lock did not become free within the requested wait; the request no longer waits."""

    code = 54


class StillWaiting(Unknown):
    """The request reached its deadline and still waits. Sending the same (session, sequence) again keeps its place in line."""

    code = 55


class Deadlock(Refused):
    """The client would wait for itself; the hint names the cycle of clients and locks."""

    code = 56


class WaitCancelled(Refused):
    """The wait was cancelled, or ended because its sender was silent for too long."""

    code = 57


class BusLeaseLapsed(NotDone):
    """This node has no valid lease on the snoop bus of the key's group, so it serves no copies."""

    code = 60


class OwnerAway(NotDone):
    """The node with the newest value of this key is unavailable."""

    code = 61


class NotWrittenHere(Refused):
    """This node was not the last to write the line."""

    code = 62


class ConditionFailed(Refused):
    """The key does not meet the condition of the write; the hint has its current version."""

    code = 63


class NotANumber(Refused):
    """The key's value is not a 64-bit decimal number, or the sum would overflow."""

    code = 64


class StaleFill(Refused):
    """The fill lease of this key has expired, or somebody has written the key."""

    code = 65


class MainMemoryAway(NotDone):
    """Redis, which stores the values, is unreachable or does not return the key. Cached values are still served, and written ones are kept."""

    code = 66


class Internal(Unknown):
    """The node failed to handle the request; see its log."""

    code = 99


# Each reason, with the codes of the errors that may have it.
REASONS: dict[str, tuple[int, ...]] = {
    # The request needs a higher feature level than the cluster or the node has.
    "needs_level": (20,),
    # A later id of the same stream has declared the send with this deduplication id as ended.
    "send_ended": (20,),
    # A node is short of disk space or memory. The queue was not asked, so the message may be a duplicate.
    "short_of_space": (40, 33),
    # The group, or the sender's quota in it, has no room for messages, whatever their queue.
    "group_full": (40,),
    # The client port requires TLS, or the node accepts tokens only with it.
    "needs_tls": (6,),
    # No subscription matches the routing key, and the topic refuses such messages.
    "unrouted": (20,),
}

CODES: dict[int, type[TrineError]] = {
    kind.code: kind
    for kind in (
        BadFrame, FrameTooLarge, UnsupportedVersion, UnknownCommand, MalformedBody, Unauthenticated, WrongCluster,
        TooManyConnections, TooManyInFlight, Unreachable, LostData, Forbidden, InvalidArgument, TooLarge, NotColocated,
        VersionMismatch, NotLeader, NoLeader, DeadlineExceeded, Overloaded, ShuttingDown, NotReady, SessionExpired,
        OutcomeUnknown, QueueFull, NotInFlight, StaleReceipt, QueueDraining, QueuePartitioned, NoSuchJob,
        NoSuchSchedule, UniqueHeld, NoSuchQueue, LockHeld, LockNotHeld, LockHeldByOther, StaleToken, LockTimeout,
        StillWaiting, Deadlock, WaitCancelled, BusLeaseLapsed, OwnerAway, NotWrittenHere, ConditionFailed, NotANumber,
        StaleFill, MainMemoryAway, Internal,
    )
}


def error_of(error: Sequence[Any]) -> TrineError:
    """The exception for an error of the wire. An unknown code counts as `Internal`."""
    code, message, retry_after_ms, hint = error
    return CODES.get(code, Internal)(message, retry_after_ms, hint)
