"""The jobs of a worker process, in memory that it shares with its supervisor.

The journal outlasts the process, and needs neither its event loop nor a system call. So the supervisor knows which jobs ran when the
process died, and which are overdue while it is blocked.

    FREE --> TAKEN --> RUNNING --> DONE, FAILED, REJECTED or UNFINISHED --> FREE, once the cluster has the outcome
               ^          '------> OVERDUE: past its timeout, and perhaps still running
    SUSPECT ---'     the supervisor has entered it: the job ran beside others when the previous process died

The process writes all fields of a slot but the renewal, which belongs to the supervisor.
"""

from __future__ import annotations

import enum
import mmap
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

from .. import wire
from ..codec import packer, unpack
from ..jobs.reasons import cut

TASK_BYTES_MAX = 256
SLOT_BYTES = 1280
# The offsets of the fields, after the byte of the state.
_BEGUN_AT, _RENEWAL_AT, _REASON_AT, _ENTRY_AT = 8, 16, 40, 304
_BEGUN, _RENEWAL, _LENGTH = struct.Struct("d"), struct.Struct("QQd"), struct.Struct("H")


class State(enum.IntEnum):
    FREE = 0
    SUSPECT = 1
    TAKEN = 2
    RUNNING = 3
    OVERDUE = 4
    DONE = 5
    FAILED = 6
    REJECTED = 7
    UNFINISHED = 8
    """The job goes back to its queue, and the attempt does not count."""


class Entry(NamedTuple):
    """A delivery, with all that the supervisor needs to report on it."""

    queue: str
    id: int
    token: int
    attempt: int
    taken: float
    visibility_ms: int
    task: str
    timeout_s: float | None
    limits: tuple[int, int, int, int] | None


class Record(NamedTuple):
    """A slot, as it was read. The times are those of `lease_time`."""

    slot: int
    state: State
    entry: Entry
    begun: float
    renewed: float
    reason: str


class Journal:
    def __init__(self, concurrency: int, descriptor: int = -1) -> None:
        """Without a file, nobody else sees the journal."""
        # A job keeps its slot while it is reported, and the next one runs meanwhile.
        self.slots = 2 * concurrency
        if descriptor >= 0:
            os.ftruncate(descriptor, self.slots * SLOT_BYTES)
        self._memory, self._pack = mmap.mmap(descriptor, self.slots * SLOT_BYTES), packer()

    def enter(self, slot: int, entry: Entry, state: State = State.TAKEN) -> None:
        self._write(slot * SLOT_BYTES + _ENTRY_AT, self._pack(entry))
        self._memory[slot * SLOT_BYTES] = state

    def begin(self, slot: int, now: float) -> None:
        _BEGUN.pack_into(self._memory, slot * SLOT_BYTES + _BEGUN_AT, now)
        self._memory[slot * SLOT_BYTES] = State.RUNNING

    def mark(self, slot: int, state: State, reason: str = "") -> None:
        self._write(slot * SLOT_BYTES + _REASON_AT, cut(reason, wire.REASON_BYTES_MAX).encode() if reason else b"")
        self._memory[slot * SLOT_BYTES] = state

    def note_renewal(self, slot: int, entry: Entry, sent: float) -> None:
        _RENEWAL.pack_into(self._memory, slot * SLOT_BYTES + _RENEWAL_AT, entry.id, entry.token, sent)

    def renewed(self, slot: int, entry: Entry) -> float:
        """The latest instant from which the supervisor knows the visibility timeout to count."""
        identity, token, sent = _RENEWAL.unpack_from(self._memory, slot * SLOT_BYTES + _RENEWAL_AT)
        return max(entry.taken, float(sent)) if (identity, token) == (entry.id, entry.token) else entry.taken

    def records(self) -> Iterator[Record]:
        for slot in range(self.slots):
            start = slot * SLOT_BYTES
            if not self._memory[start]:
                continue
            copy = self._memory[start : start + SLOT_BYTES]
            # A slot that changes just now is not overdue, and needs no renewal.
            if copy[0] and copy == self._memory[start : start + SLOT_BYTES]:
                entry = Entry._make(unpack(_read(copy, _ENTRY_AT)))  # type: ignore[arg-type]
                (begun,), reason = _BEGUN.unpack_from(copy, _BEGUN_AT), _read(copy, _REASON_AT).decode(errors="replace")
                yield Record(slot, State(copy[0]), entry, begun, self.renewed(slot, entry), reason)

    def close(self) -> None:
        self._memory.close()

    def _write(self, at: int, field: bytes) -> None:
        self._memory[at : at + _LENGTH.size + len(field)] = _LENGTH.pack(len(field)) + field


def _read(slot: bytes, at: int) -> bytes:
    (length,) = _LENGTH.unpack_from(slot, at)
    return slot[at + _LENGTH.size :][:length]
