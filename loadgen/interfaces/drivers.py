"""Runs the operations that a driver has: a program in Python, TypeScript or Go that obeys lines on its standard input.

| line | the driver | and answers |
| --- | --- | --- |
| `open JSON` | sets up the operation that a `Side` and a `name` describe | `ready`, or `missing: WHAT` |
| `prepare N` | does what N operations need and what is not timed, such as filling a queue | `ready` |
| `run N` | lets the callers share N operations | the seconds that they took |
| `close` | ends what it has set up | `ready` |
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import asdict

from builds import Build
from processes import Failed, Missing, cpu_seconds, stop
from rows import Side


class Driver:
    """The process serves one row after another, so that each finds its code warm."""

    def __init__(self, build: Build, language: str, role: str) -> None:
        self._place = build.place
        self._name = f"{language}-{role}"
        self._process = build.place.start(self._name, *build.command_of(language), has_pipes=True)

    @property
    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def _ask(self, line: str) -> str:
        assert self._process.stdin and self._process.stdout
        with suppress(BrokenPipeError):
            print(line, file=self._process.stdin, flush=True)
            if answer := self._process.stdout.readline():
                return answer.strip()
        self.stop()
        raise Failed(f"the driver has ended: {self._place.log_tail(self._name)}")

    def open(self, side: Side, name: str) -> None:
        answer = self._ask(f"open {json.dumps(asdict(side) | {'name': name})}")
        if answer != "ready":
            raise Missing(answer.removeprefix("missing: "))

    def prepare(self, count: int) -> None:
        self._ask(f"prepare {count}")

    def run(self, count: int) -> float:
        return float(self._ask(f"run {count}"))

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._process)

    def close(self) -> None:
        if not self.has_ended:
            self._ask("close")

    def stop(self) -> None:
        stop(self._process)
