"""A node that says what a test tells it to, over a real socket."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from trine import wire
from trine._client.codec import HEAD, pack, unpack
from trine.errors import CODES, TrineError

OF_CODE = {command.code: message for message, command in wire.COMMANDS.items()}
LIMITS = wire.Limits(wire.FRAME_BYTES_MAX, wire.VALUE_BYTES_MAX, wire.KEY_BYTES_MAX, wire.NAME_BYTES_MAX, 16, wire.DEADLINE_MS_MAX)
OPENS = 555


class Asked(NamedTuple):
    header: wire.RequestHeader
    message: Any
    connection: int
    level: int = 0
    opens: int | None = None
    is_probe: bool = False


class Hang(Exception):
    """No answer, unless the test calls `Node.answer_late`."""


class Cut(Exception):
    """The connection ends instead of an answer."""


Answer = Callable[[Asked], Any]


class Node:
    """Opens sessions and answers `Status` by itself; `answer` answers the rest, or raises a `TrineError`, `Hang` or `Cut`."""

    def __init__(self, answer: Answer, refuse: TrineError | None = None) -> None:
        self._answer, self._refuse = answer, refuse
        self.asked: list[Asked] = []
        self._was_asked = asyncio.Event()
        self.hellos: list[wire.Hello] = []
        self.pongs: list[int] = []
        self.is_silent = False
        self.makes_offers = False
        """Whether its welcome has sessions and the status."""
        self.limits = LIMITS
        self._unanswered: list[tuple[asyncio.StreamWriter, int, int, Asked]] = []
        self.statuses = 0
        self.address = ""
        self.status = wire.NodeStatus("fake", 77, 1, "0.6.0", 1, (), (), level=7, build=wire.Build(1, 7, "0.6.0"))
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None] | None] = []

    async def start(self, *, again: bool = False) -> Node:
        """again: Listens at the address that it had before `stop`."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", int(self.address.rpartition(":")[2]) if again else 0)
        host, port = self._server.sockets[0].getsockname()
        self.address = f"{host}:{port}"
        return self

    async def stop(self) -> None:
        self._server.close()
        for writer in self._writers:
            writer.close()
        await asyncio.gather(*filter(None, self._tasks))

    def send(self, frame: bytes) -> None:
        self._writers[-1].write(frame)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        self._tasks.append(asyncio.current_task())
        number = len(self._writers)
        try:
            while True:
                length, kind, identity, code = HEAD.unpack(await reader.readexactly(HEAD.size))
                body: Any = unpack(await reader.readexactly(length - 11)) if length > 11 else None
                if self.is_silent:
                    continue
                if kind == wire.HELLO:
                    self.hellos.append(wire.READERS[wire.Hello](body))
                    if self._refuse:
                        writer.write(pack(wire.GOODBYE, 0, 0, _error(self._refuse)))
                        writer.close()
                        return
                    writer.write(pack(wire.WELCOME, 0, 0, self._welcome(number)))
                elif kind == wire.PING:
                    writer.write(pack(wire.PONG, identity))
                elif kind == wire.PONG:
                    self.pongs.append(identity)
                else:
                    *level, header, raw = body
                    message = wire.READERS[OF_CODE[code]](raw)
                    asked = Asked(wire.READERS[wire.RequestHeader](header), message, number, level[0] if level else 0, *header[4:])
                    self._reply(writer, identity, code, asked)
        except (asyncio.IncompleteReadError, ConnectionError, Cut):
            writer.close()

    def _welcome(self, connection: int) -> tuple[object, ...]:
        welcome = wire.Welcome(1, self.status.node, self.status.incarnation, 77, 3, self.limits)
        offers = [(group, 10_000 * self.status.incarnation + 10 * connection + group, OPENS) for group in range(3)]
        return (*welcome, offers, self.status) if self.makes_offers else welcome

    def _reply(self, writer: asyncio.StreamWriter, identity: int, code: int, asked: Asked) -> None:
        if isinstance(asked.message, wire.Status):
            self.statuses += 1
            writer.write(pack(wire.RESPONSE, identity, code, self.status))
            return
        self.asked.append(asked)
        self._was_asked.set()
        if isinstance(asked.message, wire.OpenSession):
            writer.write(pack(wire.RESPONSE, identity, code, wire.SessionOpened(1000 + len(self.asked), 60_000)))
            return
        self._write_answer(writer, identity, code, asked)

    def answer_late(self) -> None:
        """Calls `answer` again for each request for which it has raised `Hang`."""
        unanswered, self._unanswered = self._unanswered, []
        for request in unanswered:
            self._write_answer(*request)

    def _write_answer(self, writer: asyncio.StreamWriter, identity: int, code: int, asked: Asked) -> None:
        try:
            writer.write(pack(wire.RESPONSE, identity, code, self._answer(asked)))
        except TrineError as error:
            writer.write(pack(wire.ERROR, identity, code, _error(error)))
        except Hang:
            self._unanswered.append((writer, identity, code, asked))

    def of(self, kind: type) -> list[Asked]:
        return [asked for asked in self.asked if isinstance(asked.message, kind)]

    async def until_asked(self, kind: type) -> None:
        while not self.of(kind):
            self._was_asked.clear()
            await asyncio.wait_for(self._was_asked.wait(), 30)


def _error(error: TrineError) -> wire.Error:
    assert CODES[error.code] is type(error)
    return wire.Error(error.code, error.message, error.retry_after_ms, error.hint)
