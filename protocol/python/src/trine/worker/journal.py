"""The jobs of a worker process, in memory that it shares with its supervisor.

The journal outlasts the process, and needs neither its event loop nor a system call. So the supervisor knows which jobs ran when the
process died, and which are overdue while it is blocked.

    FREE --> TAKEN --> RUNNING --> DONE, FAILED, REJECTED, UNFINISHED or DECLINED --> FREE, once the cluster has the outcome
               ^          |------> OVERDUE: past its timeout, and perhaps still running --> ABANDONED
               |          '------> BYSTANDER: if the process ends now, it has to run again through no fault of its own
    SUSPECT ---'     it runs before new jobs: an earlier process has ended with it, or has left it to its successor

Each job has one fixed-size slot of the journal. The process writes all fields of a slot but the renewal, which belongs to the supervisor.
There is no lock: the state is written last, so a reader that sees it also finds the fields that belong to it.

After the slots, each has an area for the last lines that its job has logged. Only jobs that collect their lines touch that memory.
"""

from __future__ import annotations

import enum
import mmap
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

from .. import wire
from .._client.codec import packer, unpack
from ..jobs.reasons import cut
from .attempt_log import KEPT_BYTES_MAX, text_of_log

TASK_BYTES_MAX = 256
SLOT_BYTES = 1280
# The offsets of the fields, after the byte of the state.
_OUTAGE_AT = 1
_EMITTED_AT = 2
_BEGUN_AT = 8
_RENEWAL_AT = 16
_REASON_AT = 40
_ENTRY_AT = 304
_BEGUN = struct.Struct("d")
# The id and token of the delivery, and when its renewal was sent.
_RENEWAL = struct.Struct("QQd")
# The reason and the entry each begin with their length.
_LENGTH = struct.Struct("H")
# An area for lines begins with the id and token of their delivery, and their length.
_LOG_HEAD = struct.Struct("QQH")
_LOG_BYTES = _LOG_HEAD.size + KEPT_BYTES_MAX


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
    DECLINED = 9
    """The same after a delay, because this worker does not know the task or a field of its arguments."""
    BYSTANDER = 10
    """The function has returned, but its result is not stored yet."""
    ABANDONED = 11
    """The cluster has the outcome, but the function goes on until the process ends."""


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
    joins_previous: bool = False
    """Whether this suspect runs together with the one before it in the journal."""
    replays: int = 0
    """How many earlier processes have had this delivery."""
    head_start_s: float = 0
    """How long no other job starts beside its group."""


class Record(NamedTuple):
    """A slot, as it was read. The times are those of `lease_time`."""

    slot: int
    state: State
    entry: Entry
    begun: float
    renewed: float
    reason: str
    has_met_outage: bool
    has_emitted: bool

    @property
    def may_be_stuck(self) -> bool:
        """Whether the function may be running although it was interrupted."""
        return self.state in (State.OVERDUE, State.ABANDONED)


class Journal:
    def __init__(self, concurrency: int, descriptor: int = -1) -> None:
        """Without a file, nobody else sees the journal."""
        # A job stays in the journal while it is reported, and the next one runs meanwhile.
        self.slots = 2 * concurrency
        size = self.slots * (SLOT_BYTES + _LOG_BYTES)
        if descriptor >= 0:
            os.ftruncate(descriptor, size)
        self._memory = mmap.mmap(descriptor, size)
        self._pack = packer()

    def enter(self, slot: int, entry: Entry, state: State = State.TAKEN) -> None:
        start = slot * SLOT_BYTES
        self._write(start + _ENTRY_AT, self._pack(entry))
        self._memory[start + _OUTAGE_AT] = False
        self._memory[start + _EMITTED_AT] = False
        self._memory[start] = state

    def begin(self, slot: int, now: float) -> None:
        start = slot * SLOT_BYTES
        _BEGUN.pack_into(self._memory, start + _BEGUN_AT, now)
        self._memory[start] = State.RUNNING

    def restart(self, slot: int, now: float) -> None:
        """Lets the timeout of a running job count from now."""
        _BEGUN.pack_into(self._memory, slot * SLOT_BYTES + _BEGUN_AT, now)

    def mark(self, slot: int, state: State, reason: str = "") -> None:
        start = slot * SLOT_BYTES
        if reason:
            self._write(start + _REASON_AT, cut(reason, wire.REASON_BYTES_MAX).encode())
        else:
            _LENGTH.pack_into(self._memory, start + _REASON_AT, 0)
        self._memory[start] = state

    def note_outage(self, slot: int) -> None:
        self._memory[slot * SLOT_BYTES + _OUTAGE_AT] = True

    def note_emitted(self, slot: int) -> None:
        self._memory[slot * SLOT_BYTES + _EMITTED_AT] = True

    def note_log(self, slot: int, entry: Entry, kept: bytes) -> None:
        start = self._log_at(slot)
        data = _LOG_HEAD.pack(entry.id, entry.token, len(kept)) + kept
        self._memory[start : start + len(data)] = data

    def log(self, slot: int, entry: Entry) -> str:
        """The last lines of a delivery. Read them only after the end of the process."""
        job_id, token, length = _LOG_HEAD.unpack_from(self._memory, self._log_at(slot))
        if job_id != entry.id or token != entry.token:  # They are those of an earlier job in this slot.
            return ""
        start = self._log_at(slot) + _LOG_HEAD.size
        return text_of_log(self._memory[start : start + length])

    def _log_at(self, slot: int) -> int:
        return self.slots * SLOT_BYTES + slot * _LOG_BYTES

    def note_renewal(self, slot: int, entry: Entry, sent: float) -> None:
        _RENEWAL.pack_into(self._memory, slot * SLOT_BYTES + _RENEWAL_AT, entry.id, entry.token, sent)

    def renewed(self, slot: int, entry: Entry) -> float:
        """The latest instant from which the supervisor knows the visibility timeout to count."""
        job_id, token, sent = _RENEWAL.unpack_from(self._memory, slot * SLOT_BYTES + _RENEWAL_AT)
        if job_id != entry.id or token != entry.token:  # The renewal is that of an earlier job in this slot.
            return entry.taken
        return max(entry.taken, float(sent))

    def records(self) -> Iterator[Record]:
        """The slots that are in use."""
        for slot in range(self.slots):
            start = slot * SLOT_BYTES
            if self._memory[start] == State.FREE:
                continue
            end = start + SLOT_BYTES
            copy = self._memory[start:end]
            # A second read detects a torn copy. A slot that changes just now is not overdue, and needs no renewal.
            if copy[0] == State.FREE or copy != self._memory[start:end]:
                continue
            entry = Entry._make(unpack(_read(copy, _ENTRY_AT)))  # type: ignore[arg-type]
            (begun,) = _BEGUN.unpack_from(copy, _BEGUN_AT)
            reason = _read(copy, _REASON_AT).decode(errors="replace")
            yield Record(slot, State(copy[0]), entry, begun, self.renewed(slot, entry), reason, bool(copy[_OUTAGE_AT]), bool(copy[_EMITTED_AT]))

    @property
    def is_closed(self) -> bool:
        return self._memory.closed

    def close(self) -> None:
        self._memory.close()

    def _write(self, offset: int, field: bytes) -> None:
        data = _LENGTH.pack(len(field)) + field
        self._memory[offset : offset + len(data)] = data


def _read(slot: bytes, offset: int) -> bytes:
    (length,) = _LENGTH.unpack_from(slot, offset)
    start = offset + _LENGTH.size
    return slot[start : start + length]
