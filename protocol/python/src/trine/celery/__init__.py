"""Trine as Celery's broker and result backend.

    app = Celery(broker="trine://node1/node2/node3", backend="trine://node1/node2/node3")

Installing the package registers the scheme: see `celery_trine`. So does importing this module, for a program without the package's metadata.

    transport --> channel --> sender --> broker       sending: routes a message to its queues
                          --> batch --> sender        sending a group: collects its messages
                          --> intake --> turns        receiving: fetches messages, which `trine._deliveries` holds
    gate --> slots                                    starts a task only while the worker owns its message
         --> permissions                              and only if it may store the result
         --> rounds --> handover, timings             lets the slots share their commits
         --> ended_leases                             stops a task whose lease has ended
         --> outcomes                                 tells the history how each task has ended
    backend --> store, chords                         results, in the cache
    postponed                                         a worker's sends and results that have found no room
"""

try:
    from celery.app.backends import BACKEND_ALIASES  # type: ignore[import-untyped]
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(f"trine.celery needs Celery: pip install 'trine[celery]' ({missing})", name=missing.name) from missing

from celery_trine import SCHEMES, batch_groups, name_reply_queues

from .backend import Backend
from .lifecycle import connect_signals
from .transport import Transport

__all__ = ["Backend", "Transport"]

connect_signals()
name_reply_queues()
batch_groups()
BACKEND_ALIASES.update(dict.fromkeys(SCHEMES, "trine.celery:Backend"))
