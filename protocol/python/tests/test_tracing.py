"""A trace goes from the sender to the job and on, also without OpenTelemetry."""

from __future__ import annotations

from unittest.mock import patch

import trine.testing
from trine import errors

from .cluster import OnMemory, OnNodes, needs_nodes, taken

TRACE = {"traceparent": f"00-{'1a' * 16}-{'2b' * 8}-01", "tracestate": "a=b"}


class Headers(OnMemory):
    async def test_a_job_passes_its_trace_on(self) -> None:
        queue, full = self.t.queue(self.tag), {"a": "x" * 4095}
        await queue.send("x", headers={**TRACE, "private": "1"})
        async with await taken(queue) as job:
            await queue.send("more", headers={"a": "b"})
            await queue.send("its own", headers={"traceparent": "other"})
            await queue.send("no room", headers=full)
            await job.hand_off(queue.name, "next")
        await queue.send("outside")
        self.assertEqual([job.headers for job in await queue.get_many(9)], [{**TRACE, "a": "b"}, {"traceparent": "other"}, full, TRACE, {}])


@needs_nodes
class HeadersOnNodes(OnNodes, Headers):
    pass


class OldCluster(OnMemory):
    async def test_it_gets_messages_without_their_trace_but_not_without_their_headers(self) -> None:
        with patch("trine.testing.transact", side_effect=errors.UnknownCommand("too old")):
            async with trine.testing.job(headers=TRACE):
                await self.t.queue("a").send("x")
                with self.assertRaises(errors.UnknownCommand):
                    await self.t.queue("a").send("x", headers={"a": "b"})
        self.assertEqual(await self.t.queue("a").size(), 1)
