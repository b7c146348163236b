"""Writes and deletes keys with `WriteKeys`. On an older cluster, the older commands do what they can, and mark no value.

Such a write leaves its node no copy, so any node may take it. One that uses a right to fill goes the way by which the right came, because
that node counts the unused rights of an identity.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeAlias

from . import wire
from .client import Caller
from .errors import InvalidArgument, NotDone, TooLarge, TrineError, UnknownCommand, error_of
from .jobs.offers import if_offered, is_too_old

KeyWrite: TypeAlias = wire.Put | wire.Delete
Result: TypeAlias = wire.Version | TrineError

OFFER = ("", "batches of keys")


async def write_all(caller: Caller, writes: Sequence[KeyWrite], *, evictable: bool = False) -> None:
    """Does all writes or none."""
    if writes:
        await caller.call(_request(writes, True, evictable), anywhere=True)


async def write_each(caller: Caller, writes: Iterable[KeyWrite], *, evictable: bool = False, anywhere: bool = False) -> list[wire.Version]:
    """Writes distinct keys. Raises the first error in the end, so that one refusal stops no other write.

    anywhere: Applies to the older commands, and to a right to fill.
    """
    results = [result for part in _parts(writes) for result in await _write_or_halve(caller, part, evictable, anywhere)]
    versions = []
    for result in results:
        if isinstance(result, TrineError):
            raise result
        versions.append(result)
    return versions


def _request(writes: Sequence[KeyWrite], atomic: bool, evictable: bool) -> wire.WriteKeys:
    return wire.WriteKeys([{type(write).__name__: write} for write in writes], atomic, evictable)


def _parts(writes: Iterable[KeyWrite]) -> Iterator[list[KeyWrite]]:
    """As many writes at a time as one command takes."""
    part: list[KeyWrite] = []
    total = 0
    for write in writes:
        size = len(write.value) if isinstance(write, wire.Put) else 0
        if part and (len(part) == wire.MULTI_MAX or total + size > wire.MULTI_BYTES_MAX):
            yield part
            part, total = [], 0
        part.append(write)
        total += size
    if part:
        yield part


def _results(answers: Sequence[Mapping[str, Any]]) -> list[Result]:
    return [answer["Ok"].version if "Ok" in answer else error_of(answer["Err"]) for answer in answers]


async def _write_or_halve(caller: Caller, part: Sequence[KeyWrite], evictable: bool, anywhere: bool) -> list[Result]:
    """Repeats in halves what may be too large only together: a part with one oversize write, or marked values that can evict each other."""
    try:
        results = await _write_part(caller, part, evictable, anywhere)
    except TooLarge as error:
        results = [error] * len(part)
    else:
        if not evictable:
            return results
    refused = [place for place, result in enumerate(results) if isinstance(result, TooLarge)]
    if len(part) > 1:
        for half in filter(None, (refused[: len(refused) // 2], refused[len(refused) // 2 :])):
            for place, result in zip(half, await _write_or_halve(caller, [part[place] for place in half], evictable, anywhere)):
                results[place] = result
    return results


async def _write_part(caller: Caller, part: Sequence[KeyWrite], evictable: bool, anywhere: bool) -> list[Result]:
    request, fills = _request(part, False, evictable), isinstance(part[0], wire.Put) and part[0].fill
    try:
        written = await if_offered(caller, OFFER, lambda: caller.call(request, anywhere=anywhere or not fills), is_level_only=True)
    except (UnknownCommand, InvalidArgument) as error:
        if not is_too_old(error):
            raise
    else:
        results = _results(written.results)
        # If no write was done, the request fails as a whole, and the call has repeated it until its deadline.
        again = [place for place, result in enumerate(results) if isinstance(result, NotDone)]
        if 0 < len(again) < len(part):
            for place, result in zip(again, await _write_part(caller, [part[place] for place in again], evictable, anywhere)):
                results[place] = result
        return results
    return await _write_on_older_cluster(caller, part, anywhere)


async def _write_on_older_cluster(caller: Caller, part: Sequence[KeyWrite], anywhere: bool) -> list[Result]:
    async def alone(write: KeyWrite) -> Result:
        try:
            return (await caller.call(write, anywhere=anywhere)).version
        except TrineError as error:
            return error

    puts = [write for write in part if isinstance(write, wire.Put)]
    if len(puts) < max(len(part), 2):
        return await asyncio.gather(*map(alone, part))
    results = _results((await caller.call(wire.MultiPut(puts), anywhere=anywhere)).results)
    # Alone, a write has more time.
    return [await alone(put) if isinstance(result, NotDone) else result for put, result in zip(puts, results)]
