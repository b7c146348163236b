"""Plain HTTP, with about the least that a client can do, and the same calls over the native protocol. Payloads are random bytes."""

import asyncio
import json
import os
import random
import re
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote, urlsplit

from operations import AsyncCall, Spec, async_t, operation

Ask = Callable[[int, str, bytes], Awaitable[Any]]
"""Takes the caller, the path and the body. Without a body, the method is GET."""


async def _connect(spec: Spec) -> Ask:
    """Each caller gets a connection to the first node."""
    url = urlsplit(os.environ["TRINE_URLS"].split(",")[0])
    connections = [await asyncio.open_connection(url.hostname, url.port, limit=1 << 20) for _ in range(spec.callers)]
    for _, writer in connections:
        spec.cleanup.callback(writer.close)

    async def ask(caller: int, path: str, body: bytes) -> Any:
        reader, writer = connections[caller]
        request = f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\nHost: {url.hostname}\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(request.encode() + body)
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"content-length: (\d+)", head)
        assert length, head
        answer = await reader.readexactly(int(length[1]))
        assert head.startswith(b"HTTP/1.1 200"), answer
        return json.loads(answer)

    return ask


@operation
async def rest_send(spec: Spec) -> AsyncCall:
    ask, queue, value = await _connect(spec), spec.name.encode(), random.randbytes(spec.size)
    return lambda caller: ask(caller, "/v1/queue/send", b'{"queue":"%s","body":{"base64":"%s"}}' % (queue, b64encode(value)))


@operation
async def rest_put(spec: Spec) -> AsyncCall:
    ask, key, value = await _connect(spec), spec.name.encode(), random.randbytes(spec.size)
    return lambda caller: ask(caller, "/v1/cache/put", b'{"key":"%s%d","value":{"base64":"%s"}}' % (key, caller, b64encode(value)))


@operation
async def rest_get(spec: Spec) -> AsyncCall:
    ask, request = await _connect(spec), json.dumps({"key": spec.name, "encoding": "base64"}).encode()
    await async_t.cache.set(spec.name, random.randbytes(spec.size))

    async def call(caller: int) -> bytes:
        return b64decode((await ask(caller, "/v1/cache/get", request))["entry"]["value"]["base64"])

    return call


@operation
async def rest_batch(spec: Spec) -> AsyncCall:
    ask, messages = await _connect(spec), [{"body": {"text": "x" * spec.size}}] * spec.units
    return lambda caller: ask(caller, "/v1/queue/send-batch", json.dumps({"queue": spec.name, "messages": messages}).encode())


@operation
async def rest_enqueue(spec: Spec) -> AsyncCall:
    ask, path = await _connect(spec), f"/enqueue?queue={quote(spec.name)}"
    return lambda caller: ask(caller, path, b'{"message":"%s"}' % (b"x" * spec.size))


@operation
async def rest_read(spec: Spec) -> AsyncCall:
    ask, path = await _connect(spec), f"/cache/read?key={quote(spec.name)}"
    await async_t.cache.set(spec.name, {"text": "x" * spec.size})
    return lambda caller: ask(caller, path, b"")


@operation
async def rest_lock(spec: Spec) -> AsyncCall:
    ask = await _connect(spec)

    async def call(caller: int) -> None:
        await ask(caller, "/lock/acquire", b'{"lock_name":"lock-%d","client_id":"a","timeout_sec":10}' % caller)
        await ask(caller, "/lock/release", b'{"lock_name":"lock-%d","client_id":"a"}' % caller)

    return call


@operation
async def native_send(spec: Spec) -> AsyncCall:
    queue, value = async_t.queue(spec.name), random.randbytes(spec.size)
    return lambda _: queue.send(value)


@operation
async def native_batch(spec: Spec) -> AsyncCall:
    queue, bodies = async_t.queue(spec.name), [b"x" * spec.size] * spec.units
    return lambda _: queue.send_many(bodies)


@operation
async def native_put(spec: Spec) -> AsyncCall:
    value = random.randbytes(spec.size)
    return lambda caller: async_t.cache.set(f"{spec.name}{caller}", value)


@operation
async def native_get(spec: Spec) -> AsyncCall:
    await async_t.cache.set(spec.name, random.randbytes(spec.size))
    return lambda _: async_t.cache.get(spec.name)


@operation
async def native_lock(spec: Spec) -> AsyncCall:
    async def call(caller: int) -> None:
        async with async_t.lock(f"lock-{caller}"):
            pass

    return call
