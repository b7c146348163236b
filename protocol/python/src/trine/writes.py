"""Cache writes that happen in one step with an acknowledgement: `job.ack(write=trine.Set(key, value))`."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from . import wire
from ._leases.hold import Duration, ms
from .values.bodies import to_bytes


class Set(NamedTuple):
    """Writes a key in one step with an acknowledgement. The fields are the arguments of `Cache.set`."""

    key: str
    value: object
    ttl: Duration = 0
    only_if: wire.Version | wire.OnlyIf = "Anything"
    content_type: str = ""


class Add(NamedTuple):
    """Adds to the number in a key in one step with an acknowledgement."""

    key: str
    by: int = 1


class Delete(NamedTuple):
    """Deletes a key in one step with an acknowledgement."""

    key: str
    only_if: wire.Version | wire.OnlyIf = "Anything"


Write: TypeAlias = Set | Add | Delete


def condition(only_if: wire.Version | wire.OnlyIf) -> wire.OnlyIf:
    return {"Version": only_if} if isinstance(only_if, wire.Version) else only_if


def write_to_wire(write: Write, if_token: wire.IfToken | None = None) -> wire.CacheWrite:
    match write:
        case Set(key, value, ttl, only_if, content_type):
            put = wire.Put(key, to_bytes(value), condition(only_if), ms(ttl), through=True, content_type=content_type, if_token=if_token)
            return {"Put": put}
        case Add(key, by):
            return {"Add": wire.Add(key, by, through=True, if_token=if_token)}
        case Delete(key, only_if):
            return {"Delete": wire.Delete(key, condition(only_if), through=True, if_token=if_token)}
    raise TypeError(f"a write is a trine.Set, trine.Add or trine.Delete, not {write!r:.100}")
