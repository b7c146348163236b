"""Reads and writes the messages of HTTP, of the native protocol and of the call stream, for `proxy.py`."""

from __future__ import annotations

import asyncio
import re
import struct
from dataclasses import dataclass

NATIVE_HEAD = struct.Struct(">IBQH")  # length, kind, id, command
STREAM_HEAD = struct.Struct(">IBIHI")  # length, kind, id, the length of the head or the status, the length of the JSON
# The length of a frame counts the rest of its head, but not its own bytes.
LENGTH_BYTES = 4
CALL, ANSWER = 1, 2


@dataclass
class StreamFrame:
    """As in protocol/docs/http-stream.md."""

    kind: int
    id: int
    status: int
    head: bytes
    json: bytes
    data: bytes

    @property
    def route(self) -> str:
        return self.head.partition(b"\n")[0].decode()


def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    """The other side of a proxy may go on sending when this one has closed, and asyncio would log each write."""
    if not writer.is_closing():
        writer.write(data)


async def read_http(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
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


def write_http(writer: asyncio.StreamWriter, head: bytes, body: bytes) -> None:
    _write(writer, b"%s\r\ncontent-length: %d\r\n\r\n%s" % (head, len(body), body))


async def read_native(reader: asyncio.StreamReader) -> tuple[int, int, int, bytes]:
    length, kind, request_id, code = NATIVE_HEAD.unpack(await reader.readexactly(NATIVE_HEAD.size))
    return kind, request_id, code, await reader.readexactly(length - NATIVE_HEAD.size + LENGTH_BYTES)


def write_native(writer: asyncio.StreamWriter, kind: int, request_id: int, code: int, body: bytes) -> None:
    _write(writer, NATIVE_HEAD.pack(NATIVE_HEAD.size - LENGTH_BYTES + len(body), kind, request_id, code) + body)


async def read_stream(reader: asyncio.StreamReader) -> StreamFrame:
    length, kind, call_id, head_or_status, json_bytes = STREAM_HEAD.unpack(await reader.readexactly(STREAM_HEAD.size))
    rest = await reader.readexactly(length - STREAM_HEAD.size + LENGTH_BYTES)
    head_bytes, status = (head_or_status, 0) if kind == CALL else (0, head_or_status)
    json_end = head_bytes + json_bytes
    return StreamFrame(kind, call_id, status, rest[:head_bytes], rest[head_bytes:json_end], rest[json_end:])


def write_stream(writer: asyncio.StreamWriter, frame: StreamFrame) -> None:
    rest = frame.head + frame.json + frame.data
    length = STREAM_HEAD.size - LENGTH_BYTES + len(rest)
    _write(writer, STREAM_HEAD.pack(length, frame.kind, frame.id, frame.status or len(frame.head), len(frame.json)) + rest)
