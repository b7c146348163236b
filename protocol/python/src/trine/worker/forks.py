"""A child that a task forks gets none of the worker's signal handlers and connections. `trine._leases.guards` drops its guards.

With the handlers, a SIGTERM for the child would stop the worker through their shared wake-up socket. With the connections, a child that
outlives the worker would keep its requests for jobs open.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Sequence

from .._client.connection import OPEN

SIGNALS = (signal.SIGTERM, signal.SIGINT)


def keep_from_children(descriptors: Sequence[int]) -> None:
    """descriptors: Further ones that a child must not have."""
    worker_pid = os.getpid()
    # Several threads may fork at the same time.
    forking = threading.local()

    def before() -> None:
        # The task may fork and at once terminate its child, before `in_child` has run there. The inherited handler would then stop the
        # worker. So the signals are blocked until the handlers are reset.
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        forking.is_worker = os.getpid() == worker_pid

    def restore_signals() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def in_child() -> None:
        if forking.is_worker:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
            # The descriptors are redirected and not closed, because the objects that own them close them later.
            null = os.open(os.devnull, os.O_RDWR)
            of_connections = [connection.descriptor for connection in list(OPEN)]
            for descriptor in (*descriptors, *of_connections):
                if descriptor >= 0:
                    os.dup2(null, descriptor, inheritable=False)
            os.close(null)
        restore_signals()

    os.register_at_fork(before=before, after_in_parent=restore_signals, after_in_child=in_child)
