"""`Transact` in memory: all of its steps, or none."""

from __future__ import annotations

from collections.abc import Mapping

from .. import wire
from ..errors import InvalidArgument, NotInFlight, StaleReceipt, TooLarge
from .cache import Keys
from .locks import Locks
from .queues import Queues


def transact(queues: Queues, locks: Locks, keys: Keys, request: wire.Transact) -> wire.Transacted:
    _validate(request)
    if request.if_delivery:
        try:
            queues.acknowledgeable(request.if_delivery.queue, *request.if_delivery.receipt)
        except NotInFlight as gone:
            raise StaleReceipt(gone.message) from None
    if request.fence:
        locks.check_fence(request.fence)
    name, write = next(iter(request.write.items())) if isinstance(request.write, Mapping) else ("", None)
    with keys.undone_if_refused(write.key if write else ""):
        written = getattr(keys, name)(write) if write else None
        acked, enqueued = queues.HandOff(wire.HandOff(request.ack, request.enqueue, request.lock), request.headers)
    fenced = locks.Fence(request.fence) if request.fence else None
    return wire.Transacted(acked, enqueued, fenced, written.version if written else None, getattr(written, "sum", None))


def _validate(request: wire.Transact) -> None:
    if not (request.ack or request.enqueue or request.lock or request.fence or request.write):
        raise InvalidArgument("a transaction has at least one step")
    if request.headers and not request.enqueue:
        raise InvalidArgument("headers need a message")
    names = {name for name, _ in request.headers}
    if "" in names or len(names) < len(request.headers):
        raise InvalidArgument("the names of headers are unique and not empty")
    if len(names) > wire.HEADERS_MAX:
        raise InvalidArgument(f"there are {len(names)} headers, {wire.HEADERS_MAX} are allowed")
    size = sum(len(name.encode()) + len(value.encode()) for name, value in request.headers)
    if size > wire.HEADERS_BYTES_MAX:
        raise TooLarge(f"the headers have {size} bytes, {wire.HEADERS_BYTES_MAX} are allowed")
