"""Trine as Celery's broker and result backend. Importing this module registers the scheme `trine://` for both.

    import trine.celery

    app = Celery(broker="trine://node1/node2/node3", backend="trine://node1/node2/node3")

kombu has no entry points for transports, and from version 5.7 it refuses the path of a class as a scheme. So the import is needed.
"""

try:
    from celery.app.backends import BACKEND_ALIASES  # type: ignore[import-untyped]
    from kombu.transport import TRANSPORT_ALIASES
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(f"trine.celery needs Celery: pip install 'trine[celery]' ({missing})", name=missing.name) from missing

from .backend import Backend
from .lifecycle import connect_signals
from .transport import Transport

__all__ = ["Backend", "Transport"]

connect_signals()

# Whoever guesses `trines://` from `rediss://` gets an error that shows how to ask for TLS.
for _scheme in ("trine", "trines"):
    TRANSPORT_ALIASES[_scheme] = "trine.celery:Transport"
    BACKEND_ALIASES[_scheme] = "trine.celery:Backend"
