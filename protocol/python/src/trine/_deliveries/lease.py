"""The time for which a delivery is hidden from other workers, and its renewal."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from .. import wire
from .._client.client import Caller
from .._runtime.clock import lease_time
from ..errors import TrineError
from ..jobs.batches import errors_of

# How often leases are looked at.
CHECK_S = 0.1


@dataclass(eq=False)
class Lease:
    queue: str
    id: int
    token: int
    visibility_ms: int
    renewed: float
    is_lost: bool

    @property
    def key(self) -> tuple[str, int]:
        return self.queue, self.id

    @property
    def receipt(self) -> wire.Receipt:
        return wire.Receipt(self.id, self.token)

    def is_due(self, now: float, fraction: float) -> bool:
        """Whether this part of its visibility timeout has passed."""
        return not self.is_lost and now > self.renewed + fraction * self.visibility_ms / 1000


L = TypeVar("L", bound=Lease)


def by_queue(leases: Iterable[L]) -> Iterator[list[L]]:
    """As many at a time as one command takes."""
    queues: dict[str, list[L]] = {}
    for lease in leases:
        queues.setdefault(lease.queue, []).append(lease)
    for same in queues.values():
        for start in range(0, len(same), wire.BATCH_MAX):
            yield same[start : start + wire.BATCH_MAX]


async def renew(caller: Caller, leases: Iterable[Lease]) -> None:
    """Tries once. After a failure, the leases are still due."""

    async def renew_part(part: Sequence[Lease]) -> None:
        asked = lease_time()
        timeouts = [wire.NewTimeout(lease.receipt, lease.visibility_ms) for lease in part]
        with suppress(TrineError):
            refused = errors_of((await caller.call(wire.Retime(part[0].queue, timeouts))).refused)
            for index, lease in enumerate(part):
                # The message may have been delivered to this worker again during the request. A refusal of its old receipt must not mark
                # the new one as lost.
                if lease.receipt == timeouts[index].receipt:
                    lease.renewed, lease.is_lost = asked, index in refused

    await asyncio.gather(*map(renew_part, by_queue(leases)))
