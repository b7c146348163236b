"""A proxy before each node, for HTTP and the native protocol. It loses answers, keeps abandoned requests, and shifts tokens.

All scenarios share it, so a fault applies only to requests that contain the name of a scenario's queue.
"""

from __future__ import annotations

import asyncio
import re
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

import msgpack  # type: ignore[import-not-found, import-untyped, unused-ignore]
from nodes import HTTP, NATIVE, PROXIED, Cluster
from trine import wire

# What a scenario calls a request, with its routes and its native commands.
KINDS = {
    "send": "queue/send queue/send-batch Enqueue Submit EnqueueBatch",
    "ack": "queue/ack queue/ack-batch queue/ack-and-receive Ack AckBatch AckAndDequeue Transact",
    "step": "queue/step TakeStep",
    "acquire": "lock/acquire Acquire",
    "put": "cache/put Put",
}
COMMANDS = {command.code: message.__name__ for message, command in wire.COMMANDS.items()}
HEAD = struct.Struct(">IBQH")  # length, kind, id, command
# A node's tokens stay below 2^53. Doubles around this number are 1,024 apart.
SHIFT = 9 * 10**18 + 1
TOKEN = re.compile(rb'("token"\s*:\s*)(\d+)')

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Proxy:
    def __init__(self) -> None:
        self.to_lose: list[tuple[str, str]] = []
        """The kind and the name of each request whose answer is still to be lost."""
        self.kept: list[str] = []
        """The names whose HTTP requests run on when their client has left, as behind HAProxy without `abortonclose`."""
        self.shifted: list[str] = []
        self.tokens: set[int] = set()
        """The shifted tokens that clients have got."""

    def _loses(self, request: str, body: bytes) -> bool:
        for kind, name in self.to_lose:
            if request in KINDS[kind].split() and name.encode() in body:
                self.to_lose.remove((kind, name))
                return True
        return False

    def _shifts(self, body: bytes) -> bool:
        return any(name.encode() in body for name in self.shifted)

    def _shift(self, token: int) -> int:
        self.tokens.add(token + SHIFT)
        return token + SHIFT

    async def http(self, client: Streams, node: Streams) -> None:
        while True:
            head, body = await _read_http(client[0])
            loses, shifts = self._loses(head.split()[1].decode().removeprefix("/v1/"), body), self._shifts(body)
            if shifts:
                body = TOKEN.sub(lambda found: b"%s%d" % (found[1], int(found[2]) - SHIFT), body)
            _write_http(node[1], head, body)
            is_kept = any(name.encode() in body for name in self.kept)
            answer = _read_http(node[0])
            head, body = await (answer if is_kept else _unless_closed(client[0], answer))
            if loses:
                return
            if shifts:
                body = TOKEN.sub(lambda found: b"%s%d" % (found[1], self._shift(int(found[2]))), body)
            _write_http(client[1], head, body)

    async def native(self, client: Streams, node: Streams) -> None:
        lost, shifted = set[int](), set[int]()

        async def requests() -> None:
            while True:
                kind, identity, code, body = await _read_frame(client[0])
                if kind == wire.REQUEST and self._loses(COMMANDS[code], body):
                    lost.add(identity)
                if kind == wire.REQUEST and self._shifts(body):
                    body = msgpack.packb(_unshifted(msgpack.unpackb(body)))
                    shifted.add(identity)
                _write_frame(node[1], kind, identity, code, body)

        async def answers() -> None:
            while True:
                kind, identity, code, body = await _read_frame(node[0])
                if kind in (wire.RESPONSE, wire.ERROR) and identity in lost:
                    return
                if kind == wire.RESPONSE and identity in shifted and COMMANDS[code] in ("Acquire", "Renew"):
                    token, *rest = msgpack.unpackb(body)
                    body = msgpack.packb([self._shift(token), *rest])
                _write_frame(client[1], kind, identity, code, body)

        await _first(requests(), answers())


def _unshifted(value: Any) -> Any:
    if isinstance(value, list):
        return [_unshifted(part) for part in value]
    return value - SHIFT if isinstance(value, int) and 0 <= value - SHIFT < 2**53 else value


async def _first(*calls: Awaitable[Any]) -> Any:
    tasks = [asyncio.ensure_future(call) for call in calls]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _unless_closed(client: asyncio.StreamReader, answer: Awaitable[tuple[bytes, bytes]]) -> tuple[bytes, bytes]:
    """A wait ends with its connection, so the node has to learn that a client has gone. No client pipelines its requests."""
    head, body = await _first(answer, client.readexactly(1))
    return head, body


async def _read_http(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """The head without the lines about the body's length, and the body."""
    head, body = await reader.readuntil(b"\r\n\r\n"), b""
    if length := re.search(rb"(?i)\ncontent-length: *(\d+)", head):
        body = await reader.readexactly(int(length[1]))
    elif re.search(rb"(?i)\ntransfer-encoding: *chunked", head):
        while chunk := (await reader.readexactly(int(await reader.readline(), 16) + 2))[:-2]:
            body += chunk
    return re.sub(rb"(?i)\r\n(content-length|transfer-encoding):[^\r]*", b"", head[:-4]), body


def _write_http(writer: asyncio.StreamWriter, head: bytes, body: bytes) -> None:
    writer.write(b"%s\r\ncontent-length: %d\r\n\r\n%s" % (head, len(body), body))


async def _read_frame(reader: asyncio.StreamReader) -> tuple[int, int, int, bytes]:
    length, kind, identity, code = HEAD.unpack(await reader.readexactly(HEAD.size))
    return kind, identity, code, await reader.readexactly(length + 4 - HEAD.size)


def _write_frame(writer: asyncio.StreamWriter, kind: int, identity: int, code: int, body: bytes) -> None:
    writer.write(HEAD.pack(HEAD.size - 4 + len(body), kind, identity, code) + body)


async def _serve(relay: Callable[[Streams, Streams], Awaitable[None]], host: str, port: int, *client: Any) -> None:
    with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
        async with AsyncExitStack() as stack:
            stack.callback(client[1].close)
            node = await asyncio.open_connection(host, port)
            stack.callback(node[1].close)
            await relay(client, node)


@asynccontextmanager
async def proxy(nodes: Cluster) -> AsyncIterator[Proxy]:
    made = Proxy()
    async with AsyncExitStack() as stack:
        for host in nodes.hosts:
            for port, relay in [(HTTP, made.http), (NATIVE, made.native)]:
                stack.callback((await asyncio.start_server(partial(_serve, relay, host, port), host, port + PROXIED)).close)
        yield made
