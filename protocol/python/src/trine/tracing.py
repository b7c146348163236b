"""Carries a trace from the sender of a message to its job, and on to the messages that the job sends.

If the program has set a tracer provider of OpenTelemetry, sending and processing are spans. The first attempt is a child of the sender's
span. A later one may come hours afterwards, so it begins a trace of its own with a link. Without a provider, the headers `traceparent` and
`tracestate` are passed on as they came.
"""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

HEADERS = ("traceparent", "tracestate")
_INHERITED: ContextVar[Mapping[str, str] | None] = ContextVar("trine_trace", default=None)


class _Telemetry:
    def __init__(self, provider: Any) -> None:
        self.trace = importlib.import_module("opentelemetry.trace")
        self.context = importlib.import_module("opentelemetry.context")
        self.propagate = importlib.import_module("opentelemetry.propagate")
        self.tracer = provider.get_tracer("trine")


@functools.lru_cache(maxsize=1)
def _telemetry_of(provider: Any) -> _Telemetry | None:
    trace = sys.modules["opentelemetry.trace"]
    return None if isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider)) else _Telemetry(provider)


def _telemetry() -> _Telemetry | None:
    # A program that has not imported OpenTelemetry has no provider, and does not pay for the import.
    provider = getattr(sys.modules.get("opentelemetry.trace"), "get_tracer_provider", None)
    return _telemetry_of(provider()) if provider else None


def _attributes(operation: str, queue: str) -> dict[str, str]:
    return {
        "messaging.system": "trine",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
    }


def _type_of(error: BaseException) -> str:
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def is_on() -> bool:
    """Whether `sending` has anything to do."""
    return bool(_INHERITED.get() or _telemetry())


def headers() -> dict[str, str]:
    """The headers that name the current trace."""
    found: dict[str, str] = {}
    if telemetry := _telemetry():
        telemetry.propagate.inject(found)
    return found or dict(_INHERITED.get() or {})


@contextmanager
def sending(queue: str) -> Iterator[dict[str, str]]:
    """Surrounds an enqueue, and gives the headers for its message."""
    telemetry = _telemetry()
    if telemetry is None:
        yield headers()
        return
    with telemetry.tracer.start_as_current_span(f"send {queue}", kind=telemetry.trace.SpanKind.PRODUCER, attributes=_attributes("send", queue)) as span:
        try:
            yield headers()
        except Exception as error:
            span.set_attribute("error.type", _type_of(error))
            raise


class Processing:
    """Makes the trace of a job the current one, until `end`.

    `trine.sync` begins and ends it in different contexts. So `end` sets the earlier values again, because a reset would be refused.
    """

    def __init__(self, queue: str, job_id: int, attempt: int, received: Mapping[str, str]) -> None:
        self._inherited = _INHERITED.get()
        _INHERITED.set({name: received[name] for name in HEADERS if name in received})
        self._telemetry = telemetry = _telemetry()
        if telemetry is None:
            return
        trace = telemetry.trace
        parent = telemetry.propagate.extract(received)
        sender = trace.get_current_span(parent).get_span_context()
        links = [trace.Link(sender)] if attempt > 1 and sender.is_valid else []
        if links:
            parent = trace.set_span_in_context(trace.INVALID_SPAN, parent)
        attributes = {**_attributes("process", queue), "messaging.message.id": str(job_id), "messaging.trine.attempt": attempt}
        self._span = telemetry.tracer.start_span(f"process {queue}", parent, trace.SpanKind.CONSUMER, attributes, links)
        self._before = telemetry.context.get_current()
        telemetry.context.attach(trace.set_span_in_context(self._span, parent))

    def end(self, error: BaseException | None = None, failure: str = "") -> None:
        """failure: The reason, if the job has failed. It begins with a type, and stands for the exception where there is none."""
        _INHERITED.set(self._inherited)
        if self._telemetry is None:
            return
        self._telemetry.context.attach(self._before)
        if failure:
            if error is not None:
                with suppress(Exception):  # Its `__str__` may fail.
                    self._span.record_exception(error)
            self._span.set_attribute("error.type", failure.partition(":")[0] if error is None else _type_of(error))
            self._span.set_status(self._telemetry.trace.StatusCode.ERROR, failure)
        self._span.end()
