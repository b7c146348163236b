"""`Transact` for the deprecated in-memory cluster: all of its steps, or none.

The cache write comes first, and is undone if anything else is refused. `HandOff` checks all other steps before it changes anything.
"""

from __future__ import annotations

from collections.abc import Mapping

from .. import wire
from .cache import Keys
from .locks import Locks
from .queues import Queues


def transact(queues: Queues, locks: Locks, keys: Keys, request: wire.Transact) -> wire.Transacted:
    name, write = next(iter(request.write.items())) if isinstance(request.write, Mapping) else ("", None)
    with keys.undone_if_refused(write.key if write else ""):
        written = getattr(keys, name)(write) if write else None
        queues.check_delivery(request.if_delivery)
        acked, enqueued = queues.HandOff(wire.HandOff(request.ack, request.enqueue, request.lock), request.headers, request.fence)
    fenced = locks.Fence(request.fence) if request.fence else None
    return wire.Transacted(acked, enqueued, fenced, written.version if written else None, getattr(written, "sum", None))
