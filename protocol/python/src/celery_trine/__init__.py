"""Registers the scheme `trine://` when the package is installed, so that an application needs only the URL.

kombu has no entry points for transports, but it loads those for serializers when Celery is imported. So this module is one of those. Unlike
a `.pth` file, that costs other programs nothing, and also works outside `site-packages`. The module is not part of `trine`, so that an
application on another broker does not import the client.
"""

from __future__ import annotations

import importlib
import sys
from typing import Any

from kombu.transport import TRANSPORT_ALIASES

# Whoever guesses `trines://` from `rediss://` gets an error that shows how to ask for TLS.
SCHEMES = ("trine", "trines")
# The value of the entry point. Without an encoder and a decoder, it adds no serializer.
NO_SERIALIZER = (None, None, "application/x-trine-none")


def _import_if_used(sender: Any, instance: Any = None, **_: object) -> None:
    """`trine.celery` has to see beat, a worker or its pool's process start, and Celery would import a backend only afterwards."""
    app = instance.app if instance else sender
    settings = (app.backend_cls, app.conf.result_backend, app.conf.broker_read_url, app.conf.broker_write_url)
    if any(str(setting).startswith("trine") for setting in settings):
        importlib.import_module("trine.celery")


class _WorkerWatch:
    """A finder that finds nothing. It connects the signals when the modules of a worker or of beat are imported.

    This module cannot do that at once, because `celery.signals` may be in the middle of importing it.
    """

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:
        if fullname in ("celery.worker.state", "celery.apps.beat"):
            from celery import signals  # type: ignore[import-untyped]

            signals.import_modules.connect(_import_if_used)
            # The imported modules may have changed the settings.
            signals.celeryd_init.connect(_import_if_used)


TRANSPORT_ALIASES.update(dict.fromkeys(SCHEMES, "trine.celery:Transport"))
sys.meta_path.insert(0, _WorkerWatch())
