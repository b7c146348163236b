"""Reads what `orders` has noted, and judges it. The cluster has no part in this record."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import IO, Any, NamedTuple

from .orders import STEPS

Run = tuple[int, str, int, int]


class Event(NamedTuple):
    what: str
    order: int
    step: str
    token: int
    process: int
    supervisor: int
    text: str

    @property
    def run(self) -> Run:
        return self.order, self.step, self.token, self.process


class Record:
    def __init__(self, file: IO[str]) -> None:
        self._file, self._unread = file, ""
        self._of_step: defaultdict[tuple[int, str], list[Event]] = defaultdict(list)
        self._newest: Counter[int] = Counter()
        self._late: set[Run] = set()
        """The runs that have ended after a later delivery of their order had begun."""
        self.running: dict[Run, Event] = {}
        self.waiting: set[int] = set()
        self.counts: Counter[str] = Counter()

    def read(self) -> Record:
        *lines, self._unread = (self._unread + self._file.read()).split("\n")
        for line in lines:
            self._add(Event(*json.loads(line)))
        return self

    def is_overtaken(self, event: Event) -> bool:
        return self._newest[event.order] > event.token

    def _add(self, event: Event) -> None:
        run = event.run
        self._newest[event.order] = max(self._newest[event.order], event.token)
        self._of_step[event.order, event.step].append(event)
        if event.what == "waits":
            self.waiting.add(event.order)
        elif event.what == "runs":
            self.running[run] = event
            self.counts["runs"] += 1
        elif event.what == "ran":
            self.running.pop(run, None)
            if self.is_overtaken(event):
                self._late.add(run)
                self.counts["late"] += 1
        elif event.what == "insisted" and run in self._late and event.text in ("StaleReceipt", "NotInFlight"):
            self.counts["refused"] += 1

    def shortfalls(self, results: dict[int, list[Any]]) -> Iterator[str]:
        """results: What each order has returned."""
        keys: dict[str, tuple[int, str]] = {}
        for order, (reserve, invoice, pack, signal, ship, mail) in results.items():
            if signal != order:
                yield f"order {order} has got the signal {signal!r}"
            for step, stored in zip(STEPS, (reserve, invoice, pack, ship, mail), strict=True):
                events = self._of_step[order, step]
                if wrong := list(self._judge(events, stored)):
                    yield f"order {order}, {step}, stored as {stored}: {'; '.join(wrong)}: {[tuple(event) for event in events]}"
                for key in {event.text for event in events if event.what == "runs"}:
                    if keys.setdefault(key, (order, step)) != (order, step):
                        yield f"order {order}, {step} has the idempotency key of {keys[key]}"

    def _judge(self, events: list[Event], stored: str) -> Iterator[str]:
        winner = next((event for event in events if event.what == "ran" and event.text == stored), None)
        if winner is None:
            yield "no run has returned that"
            return
        if any(event.what == "got" and event.text != stored for event in events):
            yield "an attempt has got another value"
        # A delivery begins after the one before it has ended. A process that dies leaves its delivery to the next one.
        known_at = next((at for at, event in enumerate(events) if event.what == "got"), len(events))
        if any(event.what == "runs" and event.token >= winner.token + (at < known_at) for at, event in enumerate(events)):
            yield "the stored step has run again"
        if winner.run in self._late:
            yield "a late worker's result is stored"
        if any(event.text == "accepted" and event.run in self._late for event in events):
            yield "the cluster has accepted a late worker's step"
        if len({event.text for event in events if event.what == "runs"}) != 1:
            yield "the idempotency key has changed"
