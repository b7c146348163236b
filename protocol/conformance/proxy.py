"""A proxy before each node, for HTTP, the call stream and the native protocol. It has these faults:

- It loses an answer: the node executes the request, and the client sees its connection close.
- It keeps a request alive whose client has left, as some balancers do.
- It shifts fencing tokens beyond 2^53 on their way out, and back on their way in. A client that rounds one to a double is then refused.
- It cuts a connection, which stays open and carries nothing.
- Below the path `HTTP_ONLY`, it passes no upgrade on, so that a client has to do without a stream.

All scenarios share it, so a fault applies only to requests that contain the name of a scenario's queue.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import msgpack  # type: ignore[import-not-found, import-untyped, unused-ignore]
from frames import ANSWER, CALL, read_http, read_native, read_stream, write_http, write_native, write_stream
from nodes import HTTP, NATIVE, PROXIED, Cluster
from trine import wire

# What a scenario calls a request, with its routes and its native commands.
KINDS = {
    "send": "queue/send queue/send-batch Enqueue SendJob EnqueueBatch",
    # A native client need not join its sends.
    "joined": "queue/send-batch Enqueue SendJob EnqueueBatch",
    "ack": "queue/ack queue/ack-batch queue/ack-and-receive Ack AckBatch AckAndDequeue Transact",
    "step": "queue/step TakeStep",
    "acquire": "lock/acquire Acquire",
    "put": "cache/put cache/put-batch Put WriteKeys",
    "read": "cache/get cache/get-copy Get GetCopy",
}
COMMANDS = {command.code: message.__name__ for message, command in wire.COMMANDS.items()}
HTTP_ONLY = "/http-only"
# A node's tokens stay below 2^53. Doubles around this number are 1,024 apart.
SHIFT = 9 * 10**18 + 1
TOKEN = re.compile(rb'("token"\s*:\s*)(\d+)')


class Streams(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


@dataclass(eq=False)
class Link:
    """A client's connection, and the one to the node that carries its requests."""

    client: Streams
    node: Streams
    last_read: bytes = b""
    """The last request for a key, which tells whose link this is."""
    cut: asyncio.Event = field(default_factory=asyncio.Event)


class Faults(NamedTuple):
    """What happens to one request."""

    is_lost: bool
    is_kept: bool
    is_shifted: bool


class Proxy:
    def __init__(self) -> None:
        self.to_lose: list[tuple[str, str]] = []
        """The kind and the name of each request whose answer is still to be lost."""
        self.kept: list[str] = []
        """The names whose requests over HTTP or a stream run on when their client has left, as behind HAProxy without `abortonclose`."""
        self.shifted: list[str] = []
        self.tokens: set[int] = set()
        """The shifted tokens that clients have got."""
        self.reads: dict[str, int] = {}
        """For each name in it, the number of requests for a key."""
        self._links: set[Link] = set()

    def cut(self, name: str = "") -> int:
        """Cuts the links that have last read a key with this name, or else all, and returns their number. New connections work."""
        links = [link for link in self._links if name.encode() in link.last_read]
        for link in links:
            link.cut.set()
        return len(links)

    def _faults_of(self, link: Link, request: str, body: bytes) -> Faults:
        """Takes note of a request, which is named by its route or its command."""

        def mentions(name: str) -> bool:
            return name.encode() in body

        if request in KINDS["read"].split():
            link.last_read = body
            for name in filter(mentions, self.reads):
                self.reads[name] += 1
        loss = next(((kind, name) for kind, name in self.to_lose if request in KINDS[kind].split() and mentions(name)), None)
        if loss:
            self.to_lose.remove(loss)
        return Faults(is_lost=bool(loss), is_kept=any(map(mentions, self.kept)), is_shifted=any(map(mentions, self.shifted)))

    def _shift(self, token: int) -> int:
        self.tokens.add(token + SHIFT)
        return token + SHIFT

    def _shifted_json(self, text: bytes) -> bytes:
        return TOKEN.sub(lambda found: b"%s%d" % (found[1], self._shift(int(found[2]))), text)

    async def http(self, link: Link) -> None:
        client, node = link.client, link.node
        while True:
            head, body = await read_http(client.reader)
            if head.split()[1].startswith(HTTP_ONLY.encode()):
                head = re.sub(rb"(?i)\r\n(connection|upgrade):[^\r]*", b"", head.replace(HTTP_ONLY.encode(), b"", 1))
            faults = self._faults_of(link, head.split()[1].decode().removeprefix("/v1/"), body)
            write_http(node.writer, head, _unshifted_json(body) if faults.is_shifted else body)
            answer = read_http(node.reader)
            head, body = await (answer if faults.is_kept else _unless_closed(client.reader, answer))
            if faults.is_lost:
                return
            if head.split()[1] == b"101":
                client.writer.write(head + b"\r\n\r\n")
                return await self._call_stream(link)
            write_http(client.writer, head, self._shifted_json(body) if faults.is_shifted else body)

    async def _call_stream(self, link: Link) -> None:
        unanswered: dict[int, Faults] = {}

        async def calls() -> None:
            with suppress(OSError, asyncio.IncompleteReadError):
                while True:
                    frame = await read_stream(link.client.reader)
                    if frame.kind == CALL:
                        faults = unanswered[frame.id] = self._faults_of(link, frame.route, frame.json)
                        if faults.is_shifted:
                            frame.json = _unshifted_json(frame.json)
                    write_stream(link.node.writer, frame)
            # The client has left. The node ends its calls only when this side closes too.
            while any(faults.is_kept for faults in unanswered.values()):
                await asyncio.sleep(0.05)

        async def answers() -> None:
            while True:
                frame = await read_stream(link.node.reader)
                if frame.kind == ANSWER:
                    faults = unanswered.pop(frame.id)
                    if faults.is_lost:
                        return
                    if faults.is_shifted:
                        frame.json = self._shifted_json(frame.json)
                write_stream(link.client.writer, frame)

        await _first(calls(), answers())

    async def native(self, link: Link) -> None:
        unanswered: dict[int, Faults] = {}

        async def requests() -> None:
            while True:
                kind, request_id, code, body = await read_native(link.client.reader)
                if kind == wire.REQUEST:
                    faults = unanswered[request_id] = self._faults_of(link, COMMANDS[code], body)
                    if faults.is_shifted:
                        body = msgpack.packb(_unshifted(msgpack.unpackb(body)))
                write_native(link.node.writer, kind, request_id, code, body)

        async def answers() -> None:
            while True:
                kind, request_id, code, body = await read_native(link.node.reader)
                if kind in (wire.RESPONSE, wire.ERROR) and (faults := unanswered.pop(request_id, None)):
                    if faults.is_lost:
                        return
                    if faults.is_shifted and kind == wire.RESPONSE and COMMANDS[code] in ("Acquire", "Renew"):
                        token, *rest = msgpack.unpackb(body)
                        body = msgpack.packb([self._shift(token), *rest])
                write_native(link.client.writer, kind, request_id, code, body)

        await _first(requests(), answers())

    async def serve(self, relay: Callable[[Link], Awaitable[None]], host: str, port: int, *accepted: Any) -> None:
        """Relays one connection of a client, and closes both sides when the relay returns or either side fails."""
        client = Streams(*accepted)
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            async with AsyncExitStack() as stack:
                stack.callback(client.writer.close)
                link = Link(client, Streams(*await asyncio.open_connection(host, port)))
                stack.callback(link.node.writer.close)
                self._links.add(link)
                stack.callback(self._links.remove, link)
                await _first(relay(link), link.cut.wait())
                while link.cut.is_set() and await client.reader.read(1 << 16):
                    pass


def _unshifted_json(text: bytes) -> bytes:
    return TOKEN.sub(lambda found: b"%s%d" % (found[1], int(found[2]) - SHIFT), text)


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


@asynccontextmanager
async def proxy(nodes: Cluster) -> AsyncIterator[Proxy]:
    made = Proxy()
    async with AsyncExitStack() as stack:
        for host in nodes.hosts:
            for port, relay in [(HTTP, made.http), (NATIVE, made.native)]:
                server = await asyncio.start_server(partial(made.serve, relay, host, port), host, port + PROXIED)
                stack.callback(server.close)
        yield made
