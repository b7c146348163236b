"""Runs the relay of `--outbox` in the background while the worker runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from .._client.client import Caller
from ..app import Trine

if TYPE_CHECKING:
    from typing_extensions import Self


class Relaying:
    """Relays while the body of `async with` runs, unless `dsn` is empty."""

    def __init__(self, dsn: str, cluster: Trine | Awaitable[Caller]) -> None:
        self._cluster = cluster
        self._relay = None
        self._running: asyncio.Task[None] | None = None
        if dsn:
            try:
                from ..outbox.relay import Relay
            except ImportError as error:
                raise ValueError(f"the relay of an outbox needs psycopg 3, which the extra `trine[outbox]` installs: {error}") from error
            self._relay = Relay(dsn)
        # The values of the relay's metrics, which it updates in place.
        self.samples = self._relay.samples if self._relay else {}

    async def _run(self) -> None:
        if not self._relay:
            return
        if isinstance(self._cluster, Trine):
            client = self._cluster
        else:
            # A supervisor learns the settings only once a process has loaded the program.
            caller = await self._cluster
            client = Trine(caller)
        async with client as t:
            # It logs its errors and retries, so it ends only when it is cancelled.
            await self._relay.run(t)

    async def __aenter__(self) -> Self:
        self._running = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._running
        self._running.cancel()
        await asyncio.wait([self._running])
