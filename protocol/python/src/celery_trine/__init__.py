"""Registers the scheme `trine://` when the package is installed, so that an application needs only the URL.

kombu has no entry points for transports, but it loads those for serializers when Celery is imported. So this module is one of those. Unlike
a `.pth` file, that costs other programs nothing, and also works outside `site-packages`. The module is not part of `trine`, so that an
application on another broker does not import the client.
"""

from __future__ import annotations

import functools
import importlib
import sys
from contextlib import nullcontext
from typing import Any

from kombu.transport import TRANSPORT_ALIASES

# Whoever guesses `trines://` from `rediss://` gets an error that shows how to ask for TLS.
SCHEMES = ("trine", "trines")
# The value of the entry point. Without an encoder and a decoder, it adds no serializer.
NO_SERIALIZER = (None, None, "application/x-trine-none")
REPLY_PREFIX = "celery-reply."


def _is_trine(setting: object) -> bool:
    """Celery takes a URL, a list of URLs, or the name of a class."""
    return any(map(_is_trine, setting)) if isinstance(setting, (list, tuple)) else str(setting).startswith("trine")


def name_reply_queues() -> None:
    """Gives the queues of the backend `rpc://` the names by which the nodes know a temporary queue.

    Celery uses a thread's id as that name. The transport cannot translate it, because a chain has it in its body too, for any worker to use.
    A thread that has its id already keeps it, so no result goes to a queue that nobody reads.
    """
    from celery.app import base  # type: ignore[import-untyped]
    from kombu.common import oid_from

    def id_of(app: Any, threads: bool = True) -> str:
        uses_rpc = threads and _is_trine(app.conf.broker_write_url) and str(app.backend_cls or app.conf.result_backend).startswith("rpc")
        prefix = REPLY_PREFIX if uses_rpc else ""
        return f"{prefix}{oid_from(app, threads)}"

    base.oid_from = id_of


@functools.cache
def batch_groups() -> None:
    """Lets the transport know where a group begins and ends, which Celery tells no broker.

    `trine.celery` could not do this in time: a program's first group may be what imports it.
    """
    from celery.canvas import group  # type: ignore[import-untyped]

    apply_tasks = group._apply_tasks  # noqa: SLF001 - every group, chord and `chunks` is sent by this generator

    @functools.wraps(apply_tasks)
    def apply_together(self: Any, tasks: Any, producer: Any = None, app: Any = None, *args: Any, **options: Any) -> Any:
        with (app or self.app).producer_or_acquire(producer) as acquired:
            transport = getattr(acquired.connection, "transport", None)
            is_trine = getattr(transport, "driver_type", None) == "trine"
            with transport.sending_group(acquired) if transport and is_trine else nullcontext(acquired) as used:
                yield from apply_tasks(self, tasks, used, app, *args, **options)

    group._apply_tasks = apply_together  # noqa: SLF001


def _import_if_used(sender: Any, instance: Any = None, **_: object) -> None:
    """`trine.celery` has to see beat, a worker or its pool's process start, and Celery would import a backend only afterwards."""
    app = instance.app if instance else sender
    settings = (app.backend_cls, app.conf.result_backend, app.conf.broker_read_url, app.conf.broker_write_url)
    if _is_trine(settings):
        importlib.import_module("trine.celery")


class _ImportWatch:
    """A finder that finds nothing. It hooks into Celery when the modules of an application, a worker or beat are imported.

    This module cannot do that at once, because `celery.signals` may be in the middle of importing it.
    """

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:
        if fullname == "celery.fixups":  # The first `Celery()` imports this.
            name_reply_queues()
            batch_groups()
        elif fullname in ("celery.worker.state", "celery.apps.beat"):
            from celery import signals  # type: ignore[import-untyped]

            signals.import_modules.connect(_import_if_used)
            # The imported modules may have changed the settings.
            signals.celeryd_init.connect(_import_if_used)


TRANSPORT_ALIASES.update(dict.fromkeys(SCHEMES, "trine.celery:Transport"))
sys.meta_path.insert(0, _ImportWatch())
