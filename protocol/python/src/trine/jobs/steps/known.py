"""Reads the stored steps of a job page by page, and lets a worker keep them, so that its next run of the job reads only what is new.

A worker keeps exactly what the pages have said. What the run then adds comes with the next pages, so a lost answer cannot make the copy wrong.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ... import wire

# A worker keeps this many bytes of names and values. Each step counts for some more.
KNOWN_BYTES_MAX = 64 * 1024 * 1024
STEP_BYTES = 256


class Key(NamedTuple):
    """Names a step within its job. Steps of different kinds may have the same name."""

    kind: wire.StepKind
    name: str


class Pages(NamedTuple):
    """All steps of a job, as a delivery has found them. Nobody changes the dictionaries."""

    version: str
    entries: dict[Key, wire.StepEntry]
    """In the order of their first use."""
    ages_ms: dict[Key, int]
    """The age in an entry is that of the page which has brought it, so these count instead."""
    size: int


NO_PAGES = Pages("", {}, {}, 0)


def _size_of(step: wire.StepLine) -> int:
    value_bytes = len(step.value) if step.value.isascii() else len(step.value.encode())
    return STEP_BYTES + len(step.name) + value_bytes


async def read_pages(resume: Callable[[str, int], Awaitable[wire.StepsResumed]], known: Pages) -> tuple[wire.StepHistory, Pages]:
    """Returns the history of the last page, and all steps. If that history has a `wait_ms`, there are none.

    resume: Asks for a page, with the known version and the start.
    """
    page = first = await resume(known.version, 0)
    if first.aged_ms is None:
        known = NO_PAGES
    aged_ms = first.aged_ms or 0
    entries = dict(known.entries)
    ages_ms = {key: age_ms + aged_ms for key, age_ms in known.ages_ms.items()}
    size = known.size
    while not page.history.wait_ms:
        if known.version and page.aged_ms is None:  # The earlier pages have left out steps that no longer count as known.
            return await read_pages(resume, NO_PAGES)
        for entry in page.history.steps:
            key = Key(entry.step.kind, entry.step.name)
            if replaced := entries.get(key):
                size -= _size_of(replaced.step)
            size += _size_of(entry.step)
            entries[key] = entry
            ages_ms[key] = entry.step.age_ms
        if not page.next:
            return page.history, Pages(first.version, entries, ages_ms, size)
        page = await resume(known.version, page.next)
    return page.history, NO_PAGES


class KnownSteps:
    """The steps of the jobs that a worker has run last, by queue and id."""

    def __init__(self, bytes_max: int = KNOWN_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._jobs: OrderedDict[tuple[str, int], Pages] = OrderedDict()
        self._bytes = 0

    def get(self, queue: str, job_id: int) -> Pages:
        return self._jobs.get((queue, job_id), NO_PAGES)

    def keep(self, queue: str, job_id: int, pages: Pages) -> None:
        self.forget(queue, job_id)
        if not pages.entries or pages.size > self._bytes_max:
            return
        self._jobs[queue, job_id] = pages
        self._bytes += pages.size
        while self._bytes > self._bytes_max:
            _, oldest = self._jobs.popitem(last=False)
            self._bytes -= oldest.size

    def forget(self, queue: str, job_id: int) -> None:
        self._bytes -= self._jobs.pop((queue, job_id), NO_PAGES).size
