"""The spans of OpenTelemetry."""

from __future__ import annotations

import importlib
from unittest.mock import patch

import trine.sync
from trine import errors

from ..cluster import taken, until
from ..test_verbs import WithWorker


class OpenTelemetry(WithWorker):
    def setUp(self) -> None:
        modules = ("trace", "trace.export", "trace.export.in_memory_span_exporter")
        sdk, export, memory = (importlib.import_module(f"opentelemetry.sdk.{name}") for name in modules)
        provider, self.exporter = sdk.TracerProvider(), memory.InMemorySpanExporter()
        provider.add_span_processor(export.SimpleSpanProcessor(self.exporter))
        self.tracer = provider.get_tracer("test")
        # A provider that is set cannot be taken back.
        provided = patch("opentelemetry.trace.get_tracer_provider", lambda: provider)
        provided.start()
        self.addCleanup(provided.stop)

    async def test_the_first_attempt_is_a_child_and_the_second_has_a_link(self) -> None:
        queue = self.t.queue(self.tag)
        with self.tracer.start_as_current_span("request"):
            await queue.send("x")
        with self.assertRaises(ZeroDivisionError):
            async with await taken(queue):
                _ = 1 / 0
        async with await taken(queue):
            self.tracer.start_span("query").end()
        send, request, first, query, second = self.exporter.get_finished_spans()
        self.assertEqual((send.name, send.kind.name, first.name, first.kind.name), (f"send {self.tag}", "PRODUCER", f"process {self.tag}", "CONSUMER"))
        self.assertEqual([span.parent.span_id for span in (send, first, query)], [span.context.span_id for span in (request, send, second)])
        self.assertEqual((first.status.is_ok, second.status.is_ok, second.parent), (False, True, None))
        self.assertEqual([link.context.span_id for link in second.links], [send.context.span_id])

    async def test_spans_name_their_task_and_a_replayed_step_has_none(self) -> None:
        def charge(attempt: int) -> float:
            return 1 / (attempt - 1)

        @self.t.task(queue=self.queue.name, name='in "loop"', back_off=0.001)
        async def in_loop(job: trine.Job) -> None:
            await job.step("reserve", lambda: self.tracer.start_span("query").end())
            await job.step("charge", charge, job.attempt)

        @self.t.task(queue=self.queue.name, name="in thread", back_off=0.001)
        def in_thread(job: trine.sync.Job) -> None:
            job.step("reserve", lambda: self.tracer.start_span("query").end())
            job.step("charge", charge, job.attempt)

        self.work()
        for task in (in_loop, in_thread):
            self.exporter.clear()
            await task.send()
            await until(lambda: len(self.exporter.get_finished_spans()) >= 7)
            spans = sorted(self.exporter.get_finished_spans(), key=lambda span: span.start_time)
            process = f"process {task.name}"
            self.assertEqual([span.name for span in spans], [f"send {task.name}", process, "step reserve", "query", "step charge", process, "step charge"])
            _, first, reserve, query, failed, second, charged = spans
            self.assertEqual([span.parent for span in (reserve, query, failed, charged)], [span.context for span in (first, reserve, first, second)])
            self.assertEqual((failed.attributes["error.type"], charged.status.is_ok), ("ZeroDivisionError", True))
            self.assertEqual((first.attributes["messaging.trine.task"], first.attributes["messaging.destination.name"]), (task.name, self.queue.name))

    async def test_failed_spans_name_the_type_of_their_error(self) -> None:
        queue = self.t.queue(self.tag)
        await queue.send("x")
        with self.assertRaises(errors.InvalidArgument):
            async with await taken(queue):
                await queue.send("x", priority=99)
        self.assertEqual([span.attributes["error.type"] for span in self.exporter.get_finished_spans()[1:]], ["trine.errors.InvalidArgument"] * 2)

    async def test_large_baggage_leaves_the_trace_its_room(self) -> None:
        baggage, context = (importlib.import_module(f"opentelemetry.{name}") for name in ("baggage", "context"))
        token = context.attach(baggage.set_baggage("b", "x" * 3000, baggage.set_baggage("a", "x" * 3000)))
        await self.t.queue(self.tag).send("x")
        context.detach(token)
        self.assertEqual(list((await taken(self.t.queue(self.tag))).headers), ["traceparent"])

    def test_a_thread_has_the_span_of_its_job(self) -> None:
        blocking = trine.sync.Trine(self.t)
        self.addCleanup(blocking.close)
        queue = blocking.queue(self.tag)
        with self.tracer.start_as_current_span("request"):
            queue.send("x")
        with queue.get() or self.fail("no job"):
            self.tracer.start_span("inside").end()
        self.tracer.start_span("outside").end()
        send, request, inside, process, outside = self.exporter.get_finished_spans()
        self.assertEqual((send.parent, inside.parent, outside.parent), (request.context, process.context, None))
