"""Asks a node which permissions this client lacks, and keeps a worker's log up to date with them.

A *line* is a permission as the access file has it, such as `queue:take mail`. A node records no refusal for a question, unless the line is
*needed*: jobs or schedules wait for it, so `trine doctor` should name the identity. A node that cannot be asked counts as allowing all.
"""

from __future__ import annotations

import asyncio
import json
import logging
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from .. import wire
from .._client.client import Caller
from .._client.phrases import MISSING_PERMISSION
from .._runtime.within import within
from ..errors import Forbidden, Internal, NotDone, TrineError, Unknown

# The time between two checks, and the same while a needed line is missing.
CHECK_S, RECHECK_S = 60.0, 2.0


class Use(NamedTuple):
    """A line, and what does not work without it."""

    line: str
    purpose: str
    is_needed: bool = False


async def permitted(caller: Caller, actions: str, names: Sequence[str]) -> list[str]:
    """Those of the names on which the client has these actions."""
    request = wire.CheckPermissions((), [f"{actions} {name}" for name in names])
    answer = await caller.call(request)
    return [name for name in names if f"{actions} {name}" not in answer.missing]


def decline_reason(line: str) -> str:
    return f"{MISSING_PERMISSION}it needs {_quoted([line])}"


def _quoted(lines: Iterable[str]) -> str:
    return ", ".join(json.dumps(line, ensure_ascii=False) for line in lines)


class Checker(ABC):
    """The repeated check of one worker. It belongs to one event loop."""

    def __init__(self, caller: Caller, log: logging.Logger) -> None:
        self._caller = caller
        self._log = log
        # Empty unless a node with access control has answered the last check.
        self.identity = ""
        self.is_checked = False
        # All lines that the last check has asked for in vain, and those of them that the worker has a use for.
        self.missing: set[str] = set()
        self._lacking: list[Use] = []
        # Those that are in the log already.
        self.warnings: set[str] = set()
        self._is_due = asyncio.Event()

    @abstractmethod
    async def _survey(self) -> tuple[set[str], list[Use]]:
        """Returns the missing lines, and what the worker uses."""

    async def _ask(self, lines: Iterable[str]) -> set[str]:
        """The missing ones of these lines."""
        wants, missing = sorted(set(lines)), set[str]()
        for start in range(0, len(wants), wire.LIST_MAX):
            answer = await self._caller.call(wire.CheckPermissions((), wants[start : start + wire.LIST_MAX]))
            self.identity = answer.identity
            missing.update(answer.missing)
            for warning in answer.warnings:
                if warning not in self.warnings:
                    self.warnings.add(warning)
                    self._log.warning("%s", warning)
        return missing

    async def check(self) -> None:
        """Raises the error of an outage, which changes nothing."""
        try:
            missing, uses = await self._survey()
        except TrineError as error:
            if isinstance(error, (NotDone, Unknown)) and not isinstance(error, Internal):
                raise
            self._log.debug("cannot check the permissions: %s", error)
            self.identity, missing, uses = "", set(), []
        if self.missing - missing:
            self._caller.refused.clear()
        self.missing, self.is_checked = missing, True
        before, self._lacking = self._lacking, [use for use in uses if use.line in missing]
        if self._lacking != before and self.identity:
            self._log_change()
        if self._needed:
            with suppress(TrineError):
                await self._caller.call(wire.CheckPermissions(self._needed[: wire.LIST_MAX], ()))

    async def check_when_due(self) -> None:
        with suppress(asyncio.TimeoutError):
            await within(self._is_due.wait(), RECHECK_S if self._needed or not self.is_checked else CHECK_S)
        self._is_due.clear()
        with suppress(TrineError):
            await self.check()

    def check_soon(self) -> None:
        """Ends the long pause, because the last check may be out of date."""
        if self.identity and not self._needed:
            self._is_due.set()

    def unfit(self) -> Forbidden:
        return Forbidden(f"the worker can run none of its tasks: {self._advice()}")

    @property
    def _needed(self) -> list[str]:
        return sorted({use.line for use in self._lacking if use.is_needed})

    def _advice(self) -> str:
        table = _quoted([self.identity]) if "." in self.identity else self.identity
        return f"missing permissions: add to 'may' of [identity.{table}]: {_quoted(dict.fromkeys(use.line for use in self._lacking))}"

    def _log_change(self) -> None:
        if self._lacking:
            purposes = "; ".join(dict.fromkeys(use.purpose for use in self._lacking))
            self._log.log(logging.ERROR if self._needed else logging.WARNING, "%s (needed for %s)", self._advice(), purposes)
        else:
            self._log.info("no permission is missing any more")
