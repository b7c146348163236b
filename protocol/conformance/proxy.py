"""A proxy before each node, for HTTP and the native protocol. It has three faults:

- It loses an answer: the node executes the request, and the client sees its connection close.
- It keeps a request alive whose client has left, as some balancers do.
- It shifts fencing tokens beyond 2^53 on their way out, and back on their way in. A client that rounds one to a double is then refused.

All scenarios share it, so a fault applies only to requests that contain the name of a scenario's queue.
"""

from __future__ import annotations

import asyncio
import re
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import msgpack  # type: ignore[import-not-found, import-untyped, unused-ignore]
from nodes import HTTP, NATIVE, PROXIED, Cluster
from trine import wire

# What a scenario calls a request, with its routes and its native commands.
KINDS = {
    "send": "queue/send queue/send-batch Enqueue SendJob EnqueueBatch",
    "ack": "queue/ack queue/ack-batch queue/ack-and-receive Ack AckBatch AckAndDequeue Transact",
    "step": "queue/step TakeStep",
    "acquire": "lock/acquire Acquire",
    "put": "cache/put Put",
}
COMMANDS = {command.code: message.__name__ for message, command in wire.COMMANDS.items()}
HEAD = struct.Struct(">IBQH")  # length, kind, id, command
# The length of a frame counts the rest of its head, but not its own four bytes.
COUNTED_HEAD_BYTES = HEAD.size - 4
# A node's tokens stay below 2^53. Doubles around this number are 1,024 apart.
SHIFT = 9 * 10**18 + 1
TOKEN = re.compile(rb'("token"\s*:\s*)(\d+)')


class Streams(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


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
            head, body = await _read_http(client.reader)
            path = head.split()[1].decode()
            loses = self._loses(path.removeprefix("/v1/"), body)
            shifts = self._shifts(body)
            if shifts:
                body = TOKEN.sub(lambda found: b"%s%d" % (found[1], int(found[2]) - SHIFT), body)
            _write_http(node.writer, head, body)
            is_kept = any(name.encode() in body for name in self.kept)
            answer = _read_http(node.reader)
            head, body = await (answer if is_kept else _unless_closed(client.reader, answer))
            if loses:
                return
            if shifts:
                body = TOKEN.sub(lambda found: b"%s%d" % (found[1], self._shift(int(found[2]))), body)
            _write_http(client.writer, head, body)

    async def native(self, client: Streams, node: Streams) -> None:
        # Answers come in any order, so these have the ids of the requests whose answers are to be lost or shifted.
        lost = set[int]()
        shifted = set[int]()

        async def requests() -> None:
            while True:
                kind, request_id, code, body = await _read_frame(client.reader)
                if kind == wire.REQUEST and self._loses(COMMANDS[code], body):
                    lost.add(request_id)
                if kind == wire.REQUEST and self._shifts(body):
                    body = msgpack.packb(_unshifted(msgpack.unpackb(body)))
                    shifted.add(request_id)
                _write_frame(node.writer, kind, request_id, code, body)

        async def answers() -> None:
            while True:
                kind, request_id, code, body = await _read_frame(node.reader)
                if kind in (wire.RESPONSE, wire.ERROR) and request_id in lost:
                    return
                if kind == wire.RESPONSE and request_id in shifted and COMMANDS[code] in ("Acquire", "Renew"):
                    token, *rest = msgpack.unpackb(body)
                    body = msgpack.packb([self._shift(token), *rest])
                _write_frame(client.writer, kind, request_id, code, body)

        await _first(requests(), answers())


def _unshifted(value: Any) -> Any:
    if isinstance(value, list):
        return [_unshifted(part) for part in value]
    return value - SHIFT if isinstance(value, int) and 0 <= value - SHIFT < 2**53 else value


async def _first(*calls: Awaitable[Any]) -> Any:
    """The result of the call that ends first. The others are cancelled."""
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
    head = await reader.readuntil(b"\r\n\r\n")
    body = b""
    if length := re.search(rb"(?i)\ncontent-length: *(\d+)", head):
        body = await reader.readexactly(int(length[1]))
    elif re.search(rb"(?i)\ntransfer-encoding: *chunked", head):
        while True:
            size = int(await reader.readline(), 16)
            body += await reader.readexactly(size)
            await reader.readexactly(len(b"\r\n"))
            if size == 0:
                break
    return re.sub(rb"(?i)\r\n(content-length|transfer-encoding):[^\r]*", b"", head.removesuffix(b"\r\n\r\n")), body


def _write_http(writer: asyncio.StreamWriter, head: bytes, body: bytes) -> None:
    writer.write(b"%s\r\ncontent-length: %d\r\n\r\n%s" % (head, len(body), body))


async def _read_frame(reader: asyncio.StreamReader) -> tuple[int, int, int, bytes]:
    length, kind, request_id, code = HEAD.unpack(await reader.readexactly(HEAD.size))
    return kind, request_id, code, await reader.readexactly(length - COUNTED_HEAD_BYTES)


def _write_frame(writer: asyncio.StreamWriter, kind: int, request_id: int, code: int, body: bytes) -> None:
    writer.write(HEAD.pack(COUNTED_HEAD_BYTES + len(body), kind, request_id, code) + body)


async def _serve(relay: Callable[[Streams, Streams], Awaitable[None]], host: str, port: int, *accepted: Any) -> None:
    """Relays one connection of a client, and closes both sides when the relay returns or either side fails."""
    client = Streams(*accepted)
    with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
        async with AsyncExitStack() as stack:
            stack.callback(client.writer.close)
            node = Streams(*await asyncio.open_connection(host, port))
            stack.callback(node.writer.close)
            await relay(client, node)


@asynccontextmanager
async def proxy(nodes: Cluster) -> AsyncIterator[Proxy]:
    made = Proxy()
    async with AsyncExitStack() as stack:
        for host in nodes.hosts:
            for port, relay in [(HTTP, made.http), (NATIVE, made.native)]:
                server = await asyncio.start_server(partial(_serve, relay, host, port), host, port + PROXIED)
                stack.callback(server.close)
        yield made
