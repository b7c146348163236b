"""Writes and deletes many cache keys with one `WriteKeys`.

Such a write leaves its node no copy, so any node may take it. One that uses a fill lease goes the way by which the lease came, because
that node counts the unused fill leases of an identity.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeAlias

from .. import wire
from .._client.client import Caller
from ..errors import ConditionFailed, NotDone, TooLarge, TrineError, error_of
from ..jobs.batches import in_parts

KeyWrite: TypeAlias = wire.Put | wire.Delete
Result: TypeAlias = wire.Version | TrineError


async def write_all(caller: Caller, writes: Sequence[KeyWrite], *, evictable: bool = False) -> None:
    """Does all writes or none."""
    if writes:
        await caller.call(_request(writes, atomic=True, evictable=evictable), anywhere=True)


async def write_each(caller: Caller, writes: Iterable[KeyWrite], *, evictable: bool = False, anywhere: bool = False) -> list[wire.Version]:
    """Writes distinct keys. Raises the first error in the end, so that one refusal stops no other write.

    anywhere: Any node may also take a write that uses a fill lease.
    """
    parts = in_parts(writes, lambda write: len(getattr(write, "value", b"")), wire.MULTI_MAX, wire.MULTI_BYTES_MAX)
    results = [result for part in parts for result in await _write_or_halve(caller, part, evictable, anywhere)]
    versions = []
    for result in results:
        if isinstance(result, TrineError):
            raise result
        versions.append(result)
    return versions


async def delete_present(caller: Caller, keys: Sequence[str]) -> int:
    """Deletes up to `MULTI_MAX` distinct keys, and returns how many of them existed."""
    deletes = [wire.Delete(key, "Present", through=True) for key in keys]
    results = await _write_or_halve(caller, deletes, evictable=False, anywhere=False)
    errors = [result for result in results if isinstance(result, TrineError)]
    for error in errors:
        if not isinstance(error, ConditionFailed):
            raise error
    return len(results) - len(errors)


def _request(writes: Sequence[KeyWrite], atomic: bool, evictable: bool) -> wire.WriteKeys:
    return wire.WriteKeys([{type(write).__name__: write} for write in writes], atomic, evictable)


def _results(answers: Sequence[Mapping[str, Any]]) -> list[Result]:
    return [answer["Ok"].version if "Ok" in answer else error_of(answer["Err"]) for answer in answers]


async def _write_or_halve(caller: Caller, part: Sequence[KeyWrite], evictable: bool, anywhere: bool) -> list[Result]:
    """Repeats in halves what may be too large only together: a part with one oversize write, or evictable values that can evict each other."""
    try:
        results = await _write_part(caller, part, evictable, anywhere)
    except TooLarge as error:
        results = [error] * len(part)
    else:
        if not evictable:
            return results
    refused = [index for index, result in enumerate(results) if isinstance(result, TooLarge)]
    if len(part) > 1:
        middle = len(refused) // 2
        for half in filter(None, (refused[:middle], refused[middle:])):
            retried = await _write_or_halve(caller, [part[index] for index in half], evictable, anywhere)
            for index, result in zip(half, retried):
                results[index] = result
    return results


async def _write_part(caller: Caller, part: Sequence[KeyWrite], evictable: bool, anywhere: bool) -> list[Result]:
    request = _request(part, atomic=False, evictable=evictable)
    uses_fill_lease = isinstance(part[0], wire.Put) and part[0].fill
    written = await caller.call(request, anywhere=anywhere or not uses_fill_lease)
    results = _results(written.results)
    # If no write was done, the request fails as a whole, and the call has repeated it until its deadline.
    again = [index for index, result in enumerate(results) if isinstance(result, NotDone)]
    if 0 < len(again) < len(part):
        retried = await _write_part(caller, [part[index] for index in again], evictable, anywhere)
        for index, result in zip(again, retried):
            results[index] = result
    return results
