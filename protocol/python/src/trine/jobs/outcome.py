"""`Outcome`: how one of many jobs has ended, for a list in which a failure keeps its place."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar, cast

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Outcome(Generic[R]):
    """The result of an item of `Job.map` or of a member of a join, or why it has none.

    value: What its task has returned; None if it has failed.
    error: A `Dead` or a `NoResult` if it has failed, and otherwise None.
    """

    value: R | None = None
    error: Exception | None = None

    def result(self) -> R:
        """Returns the value, or raises the error."""
        if self.error is not None:
            raise self.error
        return cast("R", self.value)
