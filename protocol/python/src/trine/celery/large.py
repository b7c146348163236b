"""Messages that are above the cluster's size limit even after compression.

The body is stored in `trine._cache.parts`, and a *stub* with the reference is sent in its place. Each queue of an exchange gets parts of its own.
They are never evicted, and the worker that has acknowledged the stub deletes them. For a stub that ends in any other way, or is never sent,
the workers sweep: the stub has a unique key, by which the cluster finds it in any state, also after a move.

A stub is a valid message with a content type of its own. Broadcasts have none.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, NamedTuple

from .. import wire
from .._cache.parts import WRITE_S_MAX, IndexedParts
from .._cache.references import keys_of, new_reference
from .._client.client import Caller
from .._client.probes import probing
from .._deliveries.outages import lacks_room
from .._leases.hold import ms
from ..errors import Forbidden, Overloaded, QueueFull, QueuePartitioned, Refused, TooLarge, TrineError
from ..jobs.partitions import Partitions
from ..jobs.state import UNFINISHED, One, show
from ..placement import tag_of
from .envelope import Envelope
from .process import LOG

CONTENT_TYPE = "application/x-trine-parts"
NO_PARTS = "the parts of this large message were deleted, or its worker lacks the permission cache:read on the keys celery-parts:*"
# The label of parts that several receivers read, so that none may delete them.
SHARED = "shared"
SWEEP_S = 30.0
# What a stub needs in order to be routed, delayed, revoked and found. Anything else could make it too large.
STUB_FIELDS = ("task", "id", "eta", "priority", "correlation_id", "reply_to")
# The headers that the history of jobs shows. A stub has their start.
SHOWN_HEADERS = ("argsrepr", "kwargsrepr", "parent_id")


class Owner(NamedTuple):
    """Where a stub is sent, and the unique key by which it is found."""

    queue: str
    key: str


def is_large(body: bytes) -> bool:
    return len(body) > wire.VALUE_BYTES_MAX


def reference_in(body: bytes) -> bytes | None:
    """None unless the body is a stub."""
    if CONTENT_TYPE.encode() in body:
        line, _, payload = body.partition(b"\n")
        with suppress(ValueError, LookupError, TypeError):
            if json.loads(line)["content"][0] == CONTENT_TYPE and {type(key) for key in keys_of(payload)} == {str}:
                return payload
    return None


def _stub(body: bytes, reference: bytes) -> Envelope:
    def needed(fields: dict[str, Any]) -> dict[str, Any]:
        return {name: fields[name] for name in STUB_FIELDS if name in fields}

    message = Envelope.decode(_with_fields(body[: body.index(b"\n")], deflated=False))
    stub = replace(message, payload=reference, content_type=CONTENT_TYPE, content_encoding="binary")
    shown = {name: text[: wire.RECORDED_BYTES_MAX] for name in SHOWN_HEADERS if isinstance(text := message.headers.get(name), str)}
    return replace(stub, headers=needed(message.headers) | shown, properties=needed(message.properties))


def _with_fields(body: bytes, **fields: object) -> bytes:
    """Changes fields in a message's first line, which is JSON. Decoding the message would hold up the event loop with its decompression."""
    line, _, payload = body.partition(b"\n")
    return json.dumps({**json.loads(line), **fields}).encode() + b"\n" + payload


@contextmanager
def _as_errors_of_send() -> Iterator[None]:
    """A sender treats a full cache like a full queue: a worker postpones the message, and others retry."""
    try:
        yield
    except Forbidden as error:
        raise TooLarge(f"a message above {wire.VALUE_BYTES_MAX} bytes needs the permissions to store its parts: {error.message}") from error
    except TrineError as error:
        if lacks_room(error):
            raise QueueFull(f"no room for the parts of a large message: {error.message}") from error
        raise


class LargeMessages:
    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller = caller
        self._parts = IndexedParts(caller, f"{prefix}celery-parts:", lambda owner, _: self._is_in_use(Owner(*owner)))

    async def send(self, owner: Owner, body: bytes, send_stub: Callable[[Envelope], Awaitable[None]]) -> None:
        """Stores the parts of a body, and sends its stub. Each attempt has parts of its own. Those of a duplicate are swept when the first
        message has gone.
        """
        began = time.time()
        with _as_errors_of_send():
            # With Redis as main memory, only a key with a time to live stays in the log, where it is as durable as a message.
            reference = await self._parts.begin(await self._label(owner), owner, body, wire.TTL_MS_MAX)
        try:
            # The other half of the time is for the stub's way to its queue.
            if time.time() > began + WRITE_S_MAX / 2:
                raise Overloaded("storing the parts of a large message has taken so long that they may be swept")
            await send_stub(_stub(body, reference))
        except TrineError as error:
            await self._parts.undo(reference, error)
            raise
        await self._parts.finish(reference, owner)

    async def _label(self, owner: Owner) -> str:
        """The tag that puts the parts into the stub's Raft group, because a backup copies each group at another moment."""
        partitions = Partitions(self._caller, owner.queue)
        return tag_of(partitions.address(owner.key, await partitions.read()), await self._caller.groups())

    async def expiring(self, body: bytes, ttl_s: float) -> bytes:
        """The body to send for a reply or an event of any size."""
        if not is_large(body):
            return body
        reference = new_reference(self._parts.prefix + SHARED, body)
        with _as_errors_of_send():
            await self._parts.write(reference, body, ms(2 * ttl_s))
        return _stub(body, reference).encode()

    async def whole(self, body: bytes) -> bytes:
        """The message for a stub. A stub whose parts cannot be read stays as it is, and so does any other message."""
        whole = None
        with suppress(Refused):
            whole = await self._parts.whole(reference_in(body))
        if whole is None:
            return body
        stub = Envelope.decode(body)
        return _with_fields(whole, revoked=stub.is_revoked, second=stub.may_be_second, route=(stub.exchange, stub.routing_key))

    async def release(self, reference: bytes) -> None:
        """Deletes the parts of a stub whose acknowledgement is committed. Shared parts have no `{tag}`, and are left to expire."""
        if all(key.startswith(self._parts.prefix + "{") for key in keys_of(reference)):
            with suppress(TrineError):  # A sweep will do it.
                await self._parts.delete(reference)

    async def sweep(self) -> None:
        try:
            await self._parts.sweep(await self._parts.entries())
        except TrineError as error:
            LOG.info("the parts of finished messages stay for now: %s", error)

    async def keep_sweeping(self) -> None:
        while True:
            await self.sweep()
            await asyncio.sleep(SWEEP_S)

    async def _is_in_use(self, owner: Owner) -> bool:
        try:
            # A queue that is deleted or repartitioned forgets where its jobs have moved, so all queues are searched. A job that moves back
            # during that search could be missed in both queues, so its own is asked once more.
            with probing():
                return await self._has_job(owner) or await self._is_elsewhere(owner) or await self._has_job(owner)
        except Forbidden:  # The workers of that queue can tell.
            return True

    async def _has_job(self, owner: Owner) -> bool:
        """Whether the stub is in its queue, or where that has moved it."""
        queue, job = await One(self._caller, owner.queue, owner.key).show()
        if job.moves and job.moves.to:
            job = await show(self._caller, job.moves.to.queue, {"Id": job.moves.to.id})
        elif job.message and job.message.dead and CONTENT_TYPE in job.message.dead.note:
            # A queue may still store the stubs that workers of Trine 0.4.0 have rejected for their content type.
            await self._caller.call(wire.Redrive(queue, wire.RedriveFilter(ids=[job.id]), 1))
        return job.state in (*UNFINISHED, "Dead") or bool(job.moves and job.moves.to)

    async def _is_elsewhere(self, owner: Owner) -> bool:
        for line in await self._queues_with_messages():
            with suppress(Forbidden, QueuePartitioned):
                if await self._finds(line.queue, wire.MessageFilter(unique=owner.key)):
                    return True
        return False

    async def _queues_with_messages(self) -> list[wire.QueueLine]:
        lines: list[wire.QueueLine] = []
        for group in range(await self._caller.groups()):
            after, more = "", True
            while more:
                page, more = await self._caller.call(wire.ListQueues(group, after))
                lines += [line for line in page if line.bytes]
                after = page[-1].queue if page else after
        return lines

    async def _finds(self, queue: str, wanted: wire.MessageFilter) -> bool:
        after = None
        while True:
            found = await self._caller.call(wire.SearchMessages(queue, wanted, "Count", after))
            if found.matched or not (after := found.next):
                return bool(found.matched)
