"""Tracks the keys of `Cache.ephemeral`, which the cluster deletes when their lock ends.

A plain write would detach such a key from its lock, so the client's own writes name the lock's grant. A background task watches the key,
and reports if somebody else deletes or overwrites it.

The loss of the key cancels nothing and stops no write, because the lock is still held and the holder may put the key back.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Literal, TypeAlias
from weakref import WeakSet

from .. import wire
from .._client.routes import Backoff
from .._leases.hold import Hold
from ..errors import Lost, NotDone, Refused, TrineError

if TYPE_CHECKING:
    from .._client.client import Caller

LOG = logging.getLogger("trine.cache")
# A watch may skip a key that comes and goes, so the key is checked this often without a change.
CHECK_S = 10.0
# The pause after a check that has overlapped with a write of the holder.
BUSY_S = 0.1

Write: TypeAlias = wire.Put | wire.PutEphemeral | wire.Delete | wire.SetTtl
# What the holder has last done to its key. A detached one has been given another lifetime.
Intent: TypeAlias = Literal["kept", "deleted", "detached"]

_ALL: WeakSet[EphemeralKey] = WeakSet()


class EphemeralKey:
    """A key of `Cache.ephemeral`, from its first write until its lock is released or lost."""

    def __init__(self, caller: Caller, key: str, grant: wire.IfToken, hold: Hold) -> None:
        self._caller = caller
        self._key = key
        self._grant = grant
        self._hold = hold
        self._intent: Intent = "kept"
        self._writes_begun = self._writes_ended = 0
        self.is_lost = False
        self.news = asyncio.Event()
        """Set while the key is lost, and after the end of the lock."""
        caller.ephemeral_keys[key] = self
        _ALL.add(self)

    @property
    def grant(self) -> wire.IfToken | None:
        """The grant that a write without a time to live has to end with, if any."""
        return None if self._intent == "detached" else self._grant

    def forget(self) -> None:
        """The client's writes of the key are ordinary ones again."""
        if self._caller.ephemeral_keys.get(self._key) is self:
            self._caller.ephemeral_keys.pop(self._key, None)

    def lock_lost(self) -> None:
        """Until the `with` block has ended, writes still name the lost grant and are refused. Otherwise another task could make the key
        permanent.
        """
        if not self._hold.has_body:
            self.forget()
        self.news.set()

    def end(self) -> None:
        self.forget()
        self.news.set()

    @contextmanager
    def writing(self, write: Write) -> Iterator[None]:
        """Surrounds a write of the holder: notes its intent, and takes that back if the write has certainly failed."""
        before, self._intent = self._intent, self._intent_of(write)
        self._writes_begun += 1
        try:
            yield
        except (Refused, NotDone, Lost):
            self._intent = before
            raise
        else:
            self._note(None)
        finally:
            self._writes_ended += 1

    def _intent_of(self, write: Write) -> Intent:
        if isinstance(write, wire.PutEphemeral):
            return "kept" if write.ends_with == self._grant else "detached"
        if isinstance(write, wire.SetTtl) or self._intent == "detached":
            return "detached"
        if isinstance(write, wire.Delete):
            return "deleted"
        return "detached" if write.ttl_ms else "kept"

    async def watch(self, changed: Callable[[wire.Version | None], Awaitable[object]]) -> None:
        """Checks the key after each change, until it is cancelled. `changed` waits for a version other than this one."""
        backoff = Backoff()
        while True:
            try:
                ended = self._writes_ended
                got = await self._caller.call(wire.GetTtl(self._key), anywhere=True)
                # The holder may have written the key during this read. Say it had deleted the key and now puts it back: the read finds no
                # key, the intent says "kept", and that would look like a loss. So a read that overlaps a write or the release is dropped.
                if self._writes_begun != ended or self._hold.is_ending:
                    await asyncio.sleep(BUSY_S)
                    continue
                self._note(self._loss(got))
                await changed(got.version)
                backoff = Backoff()
            except Refused as error:  # The holder need not have the permission to read.
                LOG.debug("the ephemeral key '%s' is not watched: %s", self._key, error)
                return
            except TrineError:
                await asyncio.sleep(backoff.next())

    def _loss(self, got: wire.TtlGot) -> str | None:
        """How the key differs from what its holder intends, or None if it does not."""
        if got.ephemeral or self._intent == "detached":
            return None
        if got.version is None:
            return None if self._intent == "deleted" else "it was deleted"
        return "it was overwritten or given another lifetime, and no longer ends with its lock"

    def _note(self, loss: str | None) -> None:
        if loss and not self.is_lost:
            LOG.warning("the ephemeral key '%s' is lost: %s", self._key, loss)
            self.news.set()
        elif self.is_lost and not loss:
            self.news.clear()
        self.is_lost = loss is not None


def forget_all() -> None:
    """Forgets all ephemeral keys of the process, when its clients are led to another cluster, which does not know their grants."""
    for key in list(_ALL):
        key.forget()


def own_grant(caller: Caller, put: wire.Put) -> wire.IfToken | None:
    """The grant that this value has to end with, if its key is an ephemeral one of this client."""
    own = caller.ephemeral_keys.get(put.key)
    return own.grant if own and not put.ttl_ms else None


def under_own_grant(caller: Caller, put: wire.Put) -> wire.Put:
    """The put for a batch or a transaction. From feature level 5, the grant as its condition keeps the key ephemeral."""
    grant = own_grant(caller, put)
    return put._replace(if_token=grant) if grant and not put.if_token else put


@contextmanager
def on_purpose(caller: Caller, writes: Iterable[Write | wire.Add]) -> Iterator[None]:
    """Surrounds writes of the program, so that what they do to its own ephemeral keys does not count as a loss."""
    with ExitStack() as stack:
        for write in writes if caller.ephemeral_keys else ():
            if not isinstance(write, wire.Add) and (own := caller.ephemeral_keys.get(write.key)):
                stack.enter_context(own.writing(write))
        yield
