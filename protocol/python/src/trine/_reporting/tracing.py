"""Carries a trace from the sender of a message to its job, and on to the messages that the job sends.

If the program has set a tracer provider of OpenTelemetry, sending and processing are spans. The first attempt is a child of the sender's
span. A later one may come hours afterwards, so it begins a trace of its own with a link. Without a provider, the headers `traceparent` and
`tracestate` are passed on as they came.

A span is named after its task, or after its queue if the message is no task. The function of a step is a span inside that of its job.

A trace comes from the request that the program serves, so whoever made that request chooses its size and its text. Neither that nor a
fault of the tracer may decide whether a message is sent.
"""

from __future__ import annotations

import functools
import importlib
import json
import logging
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import Any

HEADERS = ("traceparent", "tracestate")
# How the body of a task begins. Parsing all of a large body would take too long, and a plain message may have a field `task` too.
_TASK = re.compile(rb'\{"task": ?("(?:[^"\\]|\\.){1,512}"), ?"(?:args|kwargs)":')
_PRINTABLE = re.compile(r"[\t -~]+")
# Headers such as `trine:again` change what becomes of a job.
_RESERVED = ("trine:", "trine-")
_INHERITED: ContextVar[Mapping[str, str] | None] = ContextVar("trine_trace", default=None)


class _Telemetry:
    def __init__(self, provider: Any) -> None:
        self.trace = importlib.import_module("opentelemetry.trace")
        self.context = importlib.import_module("opentelemetry.context")
        self.propagate = importlib.import_module("opentelemetry.propagate")
        self.tracer = provider.get_tracer("trine")

    def fail(self, span: Any, error: BaseException | None, failure: str) -> None:
        if error is not None:
            with suppress(Exception):  # Its `__str__` may fail.
                span.record_exception(error)
        span.set_attribute("error.type", failure.partition(":")[0] if error is None else _type_of(error))
        span.set_status(self.trace.StatusCode.ERROR, failure)


@functools.lru_cache(maxsize=1)
def _telemetry_of(provider: Any) -> _Telemetry | None:
    trace = sys.modules["opentelemetry.trace"]
    return None if isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider)) else _Telemetry(provider)


def _telemetry() -> _Telemetry | None:
    # A program that has not imported OpenTelemetry has no provider, and does not pay for the import.
    provider = getattr(sys.modules.get("opentelemetry.trace"), "get_tracer_provider", None)
    return _telemetry_of(provider()) if provider else None


def task_of(bodies: Iterable[bytes]) -> str:
    """The task of these messages, for their span. It is empty unless there are spans, and all messages have the same task."""
    if _telemetry() is None:
        return ""
    names = {found[1] if (found := _TASK.match(body)) else b'""' for body in bodies}
    with suppress(ValueError):
        return str(json.loads(names.pop())) if len(names) == 1 else ""
    return ""


def _attributes(operation: str, queue: str, task: str) -> dict[str, str]:
    return {
        "messaging.system": "trine",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
        **({"messaging.trine.task": task} if task else {}),
    }


def _type_of(error: BaseException) -> str:
    kind = type(error)
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def is_on() -> bool:
    """Whether `sending` has anything to do."""
    return bool(_INHERITED.get() or _telemetry())


def headers() -> dict[str, str]:
    """The well-formed headers that name the current trace."""
    found: dict[str, str] = {}
    if telemetry := _telemetry():
        with _tolerating_tracer():
            telemetry.propagate.inject(found)
    trace = found or _INHERITED.get() or {}
    return {name: value for name, value in trace.items() if _is_printable(name) and _is_printable(value) and not name.startswith(_RESERVED)}


def _is_printable(text: object) -> bool:
    return isinstance(text, str) and _PRINTABLE.fullmatch(text) is not None


def choices(trace: Mapping[str, str], own: Mapping[str, str]) -> Iterator[Mapping[str, str]]:
    """The headers to add to a message's own: the whole trace, and then less and less of it, for as long as they do not fit."""
    if not trace or "traceparent" in own:
        return
    yield trace
    for kept in (trace.keys() - {"baggage"}, HEADERS, ("traceparent",)):
        smaller = {name: value for name, value in trace.items() if name in kept}
        if smaller and smaller != trace:
            trace = smaller
            yield trace


@contextmanager
def _tolerating_tracer() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # noqa: BLE001 - a propagator or a span processor may raise anything
        _warn_once(_type_of(error))


@functools.lru_cache(maxsize=100)
def _warn_once(error_type: str) -> None:
    logging.getLogger("trine.tracing").warning("the tracer has raised %s, so a message may lack its trace", error_type, exc_info=True)  # noqa: LOG014


@contextmanager
def sending(queue: str, task: str = "") -> Iterator[dict[str, str]]:
    """Surrounds an enqueue, and gives the headers for its message."""
    telemetry = _telemetry()
    if telemetry is None:
        yield headers()
        return
    attributes = _attributes("send", queue, task)
    in_span, span = ExitStack(), None
    with _tolerating_tracer():
        starting = telemetry.tracer.start_as_current_span(f"send {task or queue}", kind=telemetry.trace.SpanKind.PRODUCER, attributes=attributes)
        span = in_span.enter_context(starting)
    try:
        yield headers()
    except Exception as error:
        if span is not None:
            with _tolerating_tracer():
                telemetry.fail(span, error, f"{type(error).__name__}: {error}")
        raise
    finally:
        with _tolerating_tracer():
            in_span.close()


@contextmanager
def step(name: str, harmless: type[Exception]) -> Iterator[None]:
    """Surrounds the function of a step. An exception of the class `harmless` is no failure."""
    telemetry = _telemetry()
    if telemetry is None:
        yield
        return
    attributes = {"messaging.trine.step": name}
    with telemetry.tracer.start_as_current_span(f"step {name}", attributes=attributes, record_exception=False, set_status_on_exception=False) as span:
        try:
            yield
        except Exception as error:
            if not isinstance(error, harmless):
                telemetry.fail(span, error, type(error).__name__)
            raise


class Processing:
    """Makes the trace of a job the current one, until `end`.

    `trine.sync` begins and ends it in different contexts. So `end` sets the earlier values again, because a reset would be refused.
    """

    def __init__(self, queue: str, job_id: int, attempt: int, received: Mapping[str, str], task: str = "") -> None:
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
        attributes = {**_attributes("process", queue, task), "messaging.message.id": str(job_id), "messaging.trine.attempt": attempt}
        self._span = telemetry.tracer.start_span(f"process {task or queue}", parent, trace.SpanKind.CONSUMER, attributes, links)
        self._before = telemetry.context.get_current()
        telemetry.context.attach(trace.set_span_in_context(self._span, parent))

    def end(self, error: BaseException | None = None, failure: str = "") -> None:
        """failure: The reason, if the job has failed. It begins with a type, and stands for the exception where there is none."""
        _INHERITED.set(self._inherited)
        if self._telemetry is None:
            return
        self._telemetry.context.attach(self._before)
        if failure:
            self._telemetry.fail(self._span, error, failure)
        self._span.end()
