"""Computes which Raft group has a queue, a key or a lock, so that a request can go straight to that group's leader.

A name's *placement key*, such as its `{tag}`, is hashed onto a ring on which each group has 256 points. The next point gives the group, and
partition N of a queue is N groups further. This must match the nodes exactly: see section 6 of the wire contract.
"""

from __future__ import annotations

import itertools
import re
import struct
from bisect import bisect_left
from functools import lru_cache

from .wire import PARTITIONS_MAX

MASK = 2**64 - 1
P1, P2, P3 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9
P4, P5 = 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5

TAG = re.compile(r"\{([^}]+)\}")
PARTITION = re.compile(r"(.+)#(0|[1-9][0-9]?)", re.DOTALL)


def _rotate(value: int, bits: int) -> int:
    value &= MASK
    return (value << bits | value >> (64 - bits)) & MASK


def _stir(total: int, word: int) -> int:
    return _rotate(total + word * P2, 31) * P1 & MASK


def xxh64(data: bytes) -> int:
    """XXH64 with seed 0: four sums over stripes of 32 bytes, then what is left over, then an avalanche."""
    at = 0
    if len(data) >= 32:
        sums = [(P1 + P2) & MASK, P2, 0, -P1 & MASK]
        while at + 32 <= len(data):
            sums = [_stir(total, word) for total, word in zip(sums, struct.unpack_from("<4Q", data, at))]
            at += 32
        total = sum(_rotate(part, bits) for part, bits in zip(sums, (1, 7, 12, 18))) & MASK
        for part in sums:
            total = ((total ^ _stir(0, part)) * P1 + P4) & MASK
    else:
        total = P5
    total = (total + len(data)) & MASK
    while at + 8 <= len(data):
        total = (_rotate(total ^ _stir(0, struct.unpack_from("<Q", data, at)[0]), 27) * P1 + P4) & MASK
        at += 8
    if at + 4 <= len(data):
        total = (_rotate(total ^ struct.unpack_from("<I", data, at)[0] * P1 & MASK, 23) * P2 + P3) & MASK
        at += 4
    for byte in data[at:]:
        total = _rotate(total ^ byte * P5 & MASK, 11) * P1 & MASK
    total = (total ^ total >> 33) * P2 & MASK
    total = (total ^ total >> 29) * P3 & MASK
    return total ^ total >> 32


def hashed(text: str) -> int:
    return xxh64(text.encode())


def partition(queue: str) -> tuple[str, int]:
    """The queue that this name is a partition of, and its number; otherwise the name itself, and 0."""
    found = PARTITION.fullmatch(queue)
    return (found[1], int(found[2])) if found and int(found[2]) < PARTITIONS_MAX else (queue, 0)


def placement_key(kind: str, name: str) -> str:
    """The part of a name that its group follows from. `kind` is "queue", "key" or "lock"."""
    if kind == "queue":
        name, _ = partition(name)
    # Only the first pair of braces counts, and an empty one is none.
    opened = name.find("{")
    tag = TAG.match(name, opened) if opened >= 0 else None
    if tag:
        return tag[1]
    if kind == "lock":
        return name.partition("/")[0] if "/" in name else "default"
    return name


@lru_cache(maxsize=4)
def _points(groups: int) -> list[tuple[int, int]]:
    return sorted((hashed(f"{group}/{point}"), group) for group in range(groups) for point in range(256))


class Ring:
    """The mapping from names to the groups of a cluster."""

    def __init__(self, groups: int) -> None:
        self.groups = groups
        self._points = _points(groups)
        # Programs use few names again and again, and hashing takes long here.
        self.group = lru_cache(maxsize=4096)(self._group)

    def _group(self, kind: str, name: str) -> int:
        number = partition(name)[1] if kind == "queue" else 0
        index = bisect_left(self._points, (hashed(placement_key(kind, name)), 0))
        _, group = self._points[index % len(self._points)]
        return (group + number) % self.groups


@lru_cache(maxsize=1024)
def tag_of(queue: str, groups: int) -> str:
    """A tag, with its braces, of the group of a queue. Programs find each other's results by it, so it must never change."""
    key = placement_key("queue", queue)
    number = partition(queue)[1]
    if number == 0 and "}" not in key:
        return f"{{{key}}}"
    # The queue's own key does not lead to this group, or cannot stand in braces. So this searches for a tag that does.
    ring = Ring(groups)
    stem = key.replace("}", ")")
    tags = (f"{{{stem}#{number}.{attempt}}}" for attempt in itertools.count())
    return next(tag for tag in tags if ring.group("key", tag) == ring.group("queue", queue))
