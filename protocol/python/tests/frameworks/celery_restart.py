"""A control command that makes Celery restart a worker's consumer, which no outage does."""

from __future__ import annotations

from typing import Any

from celery.worker.control import control_command  # type: ignore[import-untyped]
from kombu import exceptions


def restart_consumer(state: Any) -> None:
    def fail() -> None:
        raise exceptions.ConnectionError("a step of the consumer has lost its connection")

    state.consumer.call_soon(fail)


control_command()(restart_consumer)
