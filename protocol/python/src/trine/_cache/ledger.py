"""What one client remembers about large values, so that it can delete parts that nothing refers to. `trine._cache.large` uses it."""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeAlias

if TYPE_CHECKING:
    from .._client.client import Caller

# The pause between two sweeps in the background.
SWEEP_S = 30.0
# The most references that a client remembers. A sweep finds the parts of the others.
REFERENCES_MAX = 1024

Sweep: TypeAlias = Callable[["Caller"], Coroutine[Any, Any, None]]


class Ledger:
    def __init__(self) -> None:
        self.references: dict[str, bytes] = {}
        """By key, the reference that this client has last read or written."""
        self.scopes: frozenset[str] = frozenset()
        """The prefixes under which it is known to have the permissions for an index."""
        self.last_written = ""
        self.sweep: Sweep | None = None
        """Set by each write, because that may have replaced a large value."""
        self._next_sweep = 0.0

    def note(self, key: str, reference: bytes) -> None:
        if len(self.references) >= REFERENCES_MAX:
            self.references = {}
        self.references[key] = reference

    def take_due_sweep(self) -> Sweep | None:
        """The client calls this every few seconds, and runs the result."""
        sweep = self.sweep
        if not sweep or time.monotonic() < self._next_sweep:
            return None
        self._next_sweep = time.monotonic() + SWEEP_S
        # A large value also ends with its lock, by eviction, or by the write of a client that never sweeps. Whoever knows of one goes on.
        if not self.references:
            self.sweep = None
        return sweep
