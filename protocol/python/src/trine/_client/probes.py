"""Probes: requests that the package can do without, such as a look at a queue before it is changed.

A node refuses a probe like any other request if a permission is missing. But it does not record the refusal, because the program has done
nothing wrong.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

IS_PROBING = ContextVar("trine_is_probing", default=False)


@contextmanager
def probing(is_probing: bool = True) -> Iterator[None]:
    """Marks the requests of a block as probes."""
    token = IS_PROBING.set(is_probing)
    try:
        yield
    finally:
        IS_PROBING.reset(token)


def as_probe(header: tuple[int, ...]) -> tuple[int, ...]:
    """The header with its sixth field set. The fifth is 0 unless the header has it."""
    return (*(*header, 0)[:5], True)
