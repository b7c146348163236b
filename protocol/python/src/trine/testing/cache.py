"""The cache of the deprecated in-memory cluster. `Memory.answer` calls the method that has the name of a command."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from .. import wire
from ..errors import ConditionFailed, DeadlineExceeded, NotANumber, StaleFill, TooLarge, TrineError
from ..requests import writes_of
from .decode import RANGES
from .locks import Locks
from .state import Clock, Wait


@dataclass
class Value:
    value: bytes
    version: wire.Version
    expires: int | None
    content_type: str


NEVER = wire.Version(0, 0)


class Keys:
    def __init__(self, clock: Clock, locks: Locks) -> None:
        self._clock, self._locks = clock, locks
        self._values: dict[str, Value] = {}
        self._fills: dict[str, tuple[int, int]] = {}
        """The token of the fill lease of a key, and its end."""

    def next_due(self) -> int | None:
        """When something happens by itself."""
        now = self._clock.now()
        return min((until for _, until in self._fills.values() if until > now), default=None)

    def _value(self, key: str) -> Value | None:
        value = self._values.get(key)
        if value and value.expires is not None and value.expires <= self._clock.now():
            del self._values[key]
            return None
        return value

    def _check(self, key: str, only_if: wire.OnlyIf, if_token: wire.IfToken | None) -> None:
        value = self._value(key)
        if isinstance(only_if, dict):
            holds = value is not None and value.version == tuple(only_if["Version"])
        else:
            holds = {"Absent": value is None, "Present": value is not None}.get(str(only_if), True)
        if not holds:
            now = f"{value.version.epoch}.{value.version[1]}" if value else ""
            raise ConditionFailed(f"key '{key}' does not meet the condition", 0, now)
        self._locks.check(if_token)

    def _write(self, key: str, value: bytes, expires: int | None, content_type: str) -> wire.Version:
        version = wire.Version(self._clock.index(), 0)
        self._values[key] = Value(value, version, expires, content_type)
        self._fills.pop(key, None)
        return version

    @contextmanager
    def undone_if_refused(self, key: str) -> Iterator[None]:
        """Restores a key if the block raises an error, which makes several writes atomic."""
        value = self._values.get(key)
        fill = self._fills.get(key)
        try:
            yield
        except TrineError:
            self._values.pop(key, None)
            if value:
                self._values[key] = value
            if fill:
                self._fills[key] = fill
            raise

    def Get(self, request: wire.Get) -> wire.Got:
        value = self._value(request.key)
        if value is None:
            return wire.Got(None, NEVER, "I", "MainMemory")
        return wire.Got(value.value, value.version, "E", "LocalCache", value.content_type)

    def Put(self, request: wire.Put) -> wire.Written:
        token, until = self._fills.get(request.key, (0, 0))
        if request.fill and (token != request.fill or until <= self._clock.now()):
            raise StaleFill(f"the fill lease of '{request.key}' has expired")
        self._check(request.key, request.only_if, request.if_token)
        expires = self._clock.now() + request.ttl_ms if request.ttl_ms else None
        return wire.Written(self._write(request.key, request.value, expires, request.content_type))

    def Delete(self, request: wire.Delete) -> wire.Written:
        self._check(request.key, request.only_if, request.if_token)
        self._values.pop(request.key, None)
        self._fills.pop(request.key, None)
        return wire.Written(wire.Version(self._clock.index(), 0))

    def Add(self, request: wire.Add) -> wire.Added:
        value = self._value(request.key)
        text = value.value.strip() if value else b"0"
        if not re.fullmatch(rb"[+-]?0*[0-9]{1,19}", text) or int(text) not in RANGES["i64"]:
            raise NotANumber(f"the value of key '{request.key}' is not a decimal number of 64 bits")
        total = int(text) + request.by
        if total not in RANGES["i64"]:
            raise NotANumber(f"key '{request.key}' has {int(text)}: with {request.by} more it exceeds 64 bits")
        self._locks.check(request.if_token)
        version = self._write(request.key, str(total).encode(), value.expires if value else None, value.content_type if value else "")
        return wire.Added(total, version)

    def AddExpiring(self, request: wire.AddExpiring) -> wire.Added:
        added = self.Add(wire.Add(request.key, request.by, through=True, if_token=request.if_token))
        value = self._values[request.key]
        value.expires = value.expires or self._clock.now() + request.ttl_ms
        return added

    def WriteKey(self, request: wire.WriteKey) -> wire.KeyWritten:
        """There is only one copy of a value, so `write_back` changes nothing. The caller checks the delivery."""
        assert isinstance(request.write, Mapping)
        ((name, write),) = request.write.items()
        old = self._value(write.key)
        written = getattr(self, name)(write)
        if request.keep_ttl and old and name == "Put":
            self._values[write.key].expires = old.expires
        return wire.KeyWritten(written.version, getattr(written, "sum", None))

    def GetOrFill(self, request: wire.GetOrFill) -> wire.Filling:
        if self._value(request.key):
            return wire.Filling(self.Get(wire.Get(request.key)), 0)
        now = self._clock.now()
        if now < self._fills.get(request.key, (0, 0))[1]:
            raise Wait(lambda: self._late(request.key))
        token = self._clock.index()
        self._fills[request.key] = (token, now + request.lease_ms)
        return wire.Filling(None, token)

    def _late(self, key: str) -> None:
        raise DeadlineExceeded(f"nobody filled '{key}' in time")

    def MultiGet(self, request: wire.MultiGet) -> wire.MultiGot:
        results: list[dict[str, object]] = []
        free_bytes = wire.MULTI_BYTES_MAX
        for got in (self.Get(wire.Get(key)) for key in request.keys):
            if len(got.value or b"") > free_bytes:
                results.append({"Err": wire.Error(TooLarge.code, f"the values exceed {wire.MULTI_BYTES_MAX} bytes: get this key by itself")})
            else:
                free_bytes -= len(got.value or b"")
                results.append({"Ok": got})
        return wire.MultiGot(results)

    def MultiPut(self, request: wire.MultiPut) -> wire.MultiWritten:
        return wire.MultiWritten([self._result(put) for put in request.puts])

    def WriteKeys(self, request: wire.WriteKeys) -> wire.KeysWritten:
        """This cache is never full, so it evicts nothing."""
        if not request.atomic:
            return wire.KeysWritten([self._result(write) for write in writes_of(request)])
        results = []
        with ExitStack() as undoing:
            for write in writes_of(request):
                undoing.enter_context(self.undone_if_refused(write.key))
                results.append({"Ok": self._execute(write)})
        return wire.KeysWritten(results)

    def _execute(self, write: wire.Put | wire.Delete) -> wire.Written:
        return self.Put(write) if isinstance(write, wire.Put) else self.Delete(write)

    def _result(self, write: wire.Put | wire.Delete) -> dict[str, object]:
        try:
            return {"Ok": self._execute(write)}
        except TrineError as error:
            return {"Err": wire.Error(error.code, error.message, error.retry_after_ms, error.hint)}

    def ListKeys(self, request: wire.ListKeys) -> wire.Keys:
        found = sorted(key for key in list(self._values) if key.startswith(request.prefix) and key > request.after and self._value(key))
        return wire.Keys(found[: wire.KEYS_MAX], len(found) > wire.KEYS_MAX)

    def DeletePrefix(self, request: wire.DeletePrefix) -> wire.DeletedPrefix:
        self._fills = {key: fill for key, fill in self._fills.items() if not key.startswith(request.prefix)}
        found = [key for key in list(self._values) if key.startswith(request.prefix) and self._value(key)]
        for key in found:
            self.Delete(wire.Delete(key))
        return wire.DeletedPrefix(len(found))
