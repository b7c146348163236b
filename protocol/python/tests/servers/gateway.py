"""Forwards a port, and can forget its connections as a NAT gateway does."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

from trine._client.connection import READ_BYTES, host_and_port


class Gateway:
    def __init__(self, target: str) -> None:
        self._target = host_and_port(target)
        self._known: set[asyncio.StreamWriter] = set()

    async def listen(self) -> asyncio.Server:
        return await asyncio.start_server(self._carry, "127.0.0.1", 0)

    def forget(self) -> None:
        """A client notices that only when it next sends something."""
        self._known.clear()

    async def _carry(self, from_client: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self._known.add(client)
        # Python 3.11 would log each handler that the end of the test cancels.
        with closing(client), suppress(OSError, asyncio.CancelledError):
            from_node, node = await asyncio.open_connection(*self._target)
            answering = asyncio.create_task(self._answer(from_node, client))
            with closing(node):
                while (data := await from_client.read(READ_BYTES)) and client in self._known:
                    node.write(data)
            await answering

    async def _answer(self, from_node: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while (data := await from_node.read(READ_BYTES)) and client in self._known:
                client.write(data)
        if client in self._known:
            client.close()
