"""A trace goes from the sender to the job and on, also without OpenTelemetry."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock, patch

from trine._reporting import tracing

from .cluster import OnNodes, taken

TRACE = {"traceparent": f"00-{'1a' * 16}-{'2b' * 8}-01", "tracestate": "a=b"}


class Headers(OnNodes):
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

    async def sent_with(self, inject: Callable[[dict[str, Any]], object], own: dict[str, str], tracer: Any = None) -> list[dict[str, str]]:
        """The headers that arrive, for each way to send. The stand-in for OpenTelemetry injects what the test says."""
        queue = self.t.queue(self.tag)
        telemetry = MagicMock(propagate=MagicMock(inject=inject), tracer=tracer or MagicMock())
        with patch("trine._reporting.tracing._telemetry", return_value=telemetry):
            await queue.send("x", headers=own)
            await queue.send_many(["x"], headers=own)
            await queue.send_many(["x"], headers=own, atomic=True)
        jobs = await queue.get_many(9)
        for job in jobs:
            await job.ack()
        return [dict(job.headers) for job in jobs]

    async def test_a_trace_loses_its_baggage_first(self) -> None:
        trace = {"baggage": "x" * 3000, "sentry-trace": "1", **TRACE}
        large, many = {"own": "x" * 2000}, {f"h{index}": "1" for index in range(63)}
        for own, added in [({}, trace), (large, {"sentry-trace": "1", **TRACE}), (many, {"traceparent": TRACE["traceparent"]})]:
            single, _, _ = await self.sent_with(lambda headers: headers.update(trace), own)
            self.assertEqual(single, {**added, **own})

    async def test_odd_headers_of_a_trace_are_left_out(self) -> None:
        odd = {"": "1", "number": 1, "none": None, "zero": "\0", "half": "\ud83d", "trine:again": "1", "trine-caller": "1@q"}
        self.assertEqual(await self.sent_with(lambda headers: headers.update(odd, **TRACE), {}), [TRACE] * 3)

    async def test_a_tracer_that_raises_fails_no_send(self) -> None:
        own, broken = {"a": "b"}, MagicMock(side_effect=RuntimeError("down"))
        at_start, at_end = MagicMock(start_as_current_span=broken), MagicMock()
        at_end.start_as_current_span.return_value.__exit__ = broken
        with self.assertLogs("trine.tracing"):
            for tracer in (at_start, at_end):
                tracing._warn_once.cache_clear()
                self.assertEqual(await self.sent_with(broken, own, tracer), [own] * 3)
