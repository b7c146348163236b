"""How an outage looks to kombu and to the application.

Only the process's client reconnects. kombu must not: it would discard a transport whose channels beat, producers and consumers still use.
So a failed operation is a recoverable *channel* error, after which kombu repeats it on the same channel.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from kombu import exceptions

from .._deliveries.outages import lacks_room
from ..errors import NotDone, TrineError, Unknown


class NotConnected(exceptions.ConnectionError):  # type: ignore[misc]
    """A new connection has not reached the cluster. It has no channels yet, so kombu may start over."""


class Failed(exceptions.OperationalError, exceptions.ConnectionError):  # type: ignore[misc]
    """Applications catch the first base class, and the loops of kombu's consumers the second."""


class Repeatable(Failed):
    """kombu repeats the operation if its caller has asked for retries."""


class Retries:
    """Keeps the intervals of the retry policy for one connection. After a channel error, kombu would use up all retries at once."""

    def __init__(self, transport_options: Mapping[str, Any]) -> None:
        self._policy = transport_options  # kombu copies the policy of each send there.
        self._operation: object = None
        self._failures = 0
        self._retry_at = 0.0

    @contextmanager
    def attempt(self, operation: object, *, may_retry: bool = True) -> Iterator[None]:
        """`operation` is equal for all attempts at the same thing. A refusal keeps its own class, since a retry would not help."""
        failures = self._failures if operation == self._operation else 0
        self._failures = 0
        if failures:
            time.sleep(max(self._retry_at - time.monotonic(), 0))
        try:
            yield
        except (NotDone, Unknown) as error:
            if not may_retry and lacks_room(error):
                raise
            # kombu nests the retries of a declaration in those of its send, which would multiply them.
            if not may_retry or failures == self._policy.get("max_retries"):
                raise Failed(str(error)) from error
            start_s, step_s, max_s = (self._policy.get(f"interval_{name}", 1) for name in ("start", "step", "max"))
            self._operation, self._failures = operation, failures + 1
            self._retry_at = time.monotonic() + start_s + min(failures * step_s, max_s)
            raise Repeatable(str(error)) from error


def as_operational(error: TrineError) -> TrineError:
    """The same error, which is also an `OperationalError`. Sending a chord, for example, begins with a write to the result backend."""
    return _operational(type(error))(*error.args)  # type: ignore[arg-type]


@functools.cache
def _operational(kind: type[TrineError]) -> type[TrineError]:
    # pickle could not find this class by its name.
    members = {"__reduce__": lambda error: (as_operational, (kind(*error.args),))}
    return type(kind.__name__, (kind, exceptions.OperationalError), members)
