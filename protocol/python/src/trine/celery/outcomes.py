"""Reports how each task has ended. An acknowledgement does not tell: Celery sends it before the task starts, or after a failure too.

All of this happens in the worker's main process, which also learns of a killed child or a hard time limit. It has two sources:

- The events of a request, which say what Celery has decided, such as to revoke a task. These calls are made even with events turned off.
- The pool's callbacks, for the ends that have no event then. Each is read after Celery has handled it.

One end may arrive in several ways, as when a revoked task's process is killed. The first one counts.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import Any

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback  # type: ignore[import-untyped]
from celery.exceptions import Ignore, Reject, Retry, TimeLimitExceeded  # type: ignore[import-untyped]
from celery.worker.request import Request  # type: ignore[import-untyped]

from .. import wire
from .._reporting.attempts import LOG, elapsed_ms
from ..jobs.reasons import cut, cut_traceback, describe, traceback_of
from .channel import Message


@functools.cache
def watch_events() -> None:
    """This replaces a method of the class, because a task may be revoked before any hook gets its request."""
    send_event = Request.send_event

    @functools.wraps(send_event)
    def note_and_send(request: Any, type: str, **fields: Any) -> Any:
        _note(_on_event, request, type, fields)
        return send_event(request, type, **fields)

    Request.send_event = note_and_send


def watch_callbacks(request: Any, options: dict[str, Any]) -> None:
    """Wraps the callbacks among the options of a pool's `apply_async`."""

    def call(callback: Callable[..., Any], then: Callable[..., None], *args: Any, **kwargs: Any) -> Any:
        try:
            return callback(*args, **kwargs)
        finally:
            _note(then, request, *args, **kwargs)

    for name, then in (("callback", _on_return), ("error_callback", _on_failure), ("timeout_callback", _on_timeout)):
        options[name] = functools.partial(call, options[name], then)


def watch_target(request: Any, target: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps the function of a thread or a greenlet, for the exceptions that Celery does not catch."""

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            return target(*args, **kwargs)
        except BaseException as error:
            _note(_on_escape, request, error)
            raise

    return call


def running_job(request: Any) -> wire.RunningJob | None:
    if not _awaits_outcome(request):
        return None
    held = request.message.held
    return wire.RunningJob(held.queue, held.id, cut(request.type, wire.NAME_BYTES_MAX), _running_ms(request))


def _awaits_outcome(request: Any) -> bool:
    """A broadcast has no history, and a process may also have a worker on another broker."""
    message = request.message
    return isinstance(message, Message) and message.held is not None and not message.has_outcome


def _note(handler: Callable[..., None], request: Any, *args: Any, **kwargs: Any) -> None:
    try:
        if _awaits_outcome(request):
            handler(request, *args, **kwargs)
    except Exception:  # noqa: BLE001 - a program may have its own requests and pools, and an error here would end its worker.
        LOG.debug("the outcome of a task is not reported", exc_info=True)


def _on_event(request: Any, event: str, fields: dict[str, Any]) -> None:
    if event == "task-revoked":
        why = "terminated" if fields["terminated"] else "revoked"
        _report(request, "cancelled", error="expired" if fields["expired"] else why)
    elif event == "task-cancelled":
        _report(request, "cancelled", error="cancelled by its worker")
    elif event == "task-succeeded":  # Its process may have been lost after it has stored the result.
        _report(request, "done", result=fields["result"], runtime_s=fields["runtime"])
    elif event == "task-retried":  # The callback that follows has the exception.
        request.message.is_retried = True


def _on_return(request: Any, returned: Any) -> None:
    if isinstance(returned, ExceptionInfo):  # The solo pool passes `SystemExit` so.
        _on_failure(request, returned)
        return
    has_failed, value, runtime_s = returned
    if has_failed:
        _on_failure(request, value)
    else:
        _report(request, "done", result=value, runtime_s=runtime_s)


def _on_failure(request: Any, info: Any) -> None:
    error = info.exception.exc if isinstance(info.exception, ExceptionWithTraceback) else info.exception
    if isinstance(error, Ignore):  # The task has set its own state, or was replaced. Only it knows whether that is a success.
        request.message.has_outcome = True
        return
    is_requeued = isinstance(error, Reject) and error.requeue and request.task.acks_late
    outcome = "retried" if is_requeued or request.message.is_retried else "failed"
    if isinstance(error, Retry) and isinstance(error.exc, BaseException):
        error = error.exc
    _report(request, outcome, error=describe(error), traceback=cut_traceback(info.traceback))


def _on_timeout(request: Any, soft: bool, timeout: float) -> None:
    if not soft:
        _report(request, "failed", error=describe(TimeLimitExceeded(timeout)))


def _on_escape(request: Any, error: BaseException) -> None:
    # These classes are of packages that may not be installed.
    kind = f"{type(error).__module__}.{type(error).__name__}"
    if kind == "greenlet.GreenletExit":  # The pool turns this into a success.
        _report(request, "cancelled", error="terminated")
    else:
        cause = TimeLimitExceeded(getattr(error, "seconds", None)) if kind == "gevent.timeout.Timeout" else error
        _report(request, "failed", error=describe(cause), traceback=traceback_of(error))


def _running_ms(request: Any) -> int:
    return elapsed_ms(time.time() - request.time_start) if request.time_start else 0


def _report(request: Any, outcome: str, *, error: str = "", traceback: str = "", result: str | None = None, runtime_s: float | None = None) -> None:
    message = request.message
    message.has_outcome = True
    report = wire.AttemptReport(
        message.held.receipt,
        traceback,
        outcome,
        task=cut(request.type, wire.NAME_BYTES_MAX),
        error=cut(error),
        result=cut(result, wire.RECORDED_BYTES_MAX) if result and not request.ignore_result else "",
        duration_ms=_running_ms(request) if runtime_s is None else elapsed_ms(runtime_s),
    )
    message.channel.connection.report(message.held.queue, report)
