"""The maps of a job in `vectors.py`: sends and finishes their items as earlier workers would, and shows what a worker has sent.

The argument of each item is its position.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any

from nodes import Cluster, body_of

BATCH_MAX = 256
VISIBILITY_MS = 3_600_000


class Maps:
    """queue: That of the items, which nothing else uses. as_worker: Asks a route with the job's delivery."""

    def __init__(self, nodes: Cluster, queue: str, as_worker: Callable[..., Awaitable[Any]]) -> None:
        self.queue = queue
        self._nodes = nodes
        self._as_worker = as_worker

    async def send(self, name: str, items: int, sent: int) -> None:
        """Begins a map of `items`, and sends the first `sent` of them."""
        for start in range(0, sent, BATCH_MAX):
            messages = [{"body": body_of("echo", place)} for place in range(start, min(start + BATCH_MAX, sent))]
            await self._as_worker("map", name=name, to=self.queue, items=items, messages=messages, **{"from": start})

    async def finish(self, name: str, outcomes: list[dict[str, Any]]) -> None:
        """Sends a map, and ends its jobs with these outcomes, the last one first."""
        await self.send(name, len(outcomes), len(outcomes))
        for delivery, outcome in reversed(list(zip(await self._receive(), outcomes, strict=True))):
            if "error" in outcome:
                await self._nodes.do("queue/nack", queue=self.queue, receipt=delivery["receipt"], reject=True, reason=outcome["error"])
            else:
                value = outcome["value"] * outcome["length"] if "length" in outcome else outcome["value"]
                item = {"receipt": delivery["receipt"], "result": {"text": json.dumps(value)}}
                await self._nodes.do("queue/finish-items", queue=self.queue, items=[item])

    async def ready_items(self) -> dict[str, Any]:
        """Takes the jobs that may run now. Returns their number, or else their arguments if those are not their positions."""
        deliveries = await self._receive()
        args = [json.loads(delivery["body"]["text"])["args"] for delivery in deliveries]
        is_in_order = args == [[place] for place in range(len(args))]
        return {"items": len(args) if is_in_order else args, "detached": any("trine:detached" in it["headers"] for it in deliveries)}

    async def _receive(self) -> list[dict[str, Any]]:
        deliveries: list[dict[str, Any]] = []
        request = {"queue": self.queue, "count_max": BATCH_MAX, "visibility_ms": VISIBILITY_MS, "wait_ms": 0}
        while messages := (await self._nodes.do("queue/receive", **request))["messages"]:
            deliveries += messages
        return sorted(deliveries, key=lambda delivery: int(delivery["headers"]["trine-item"]))
