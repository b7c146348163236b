"""The base classes of `trine.sync`, which generate.py writes.

Each class there is the synchronous *twin* of an async one. It keeps the async object in `_it`, runs its coroutines on the event loop of a
`Portal`, and blocks until they end. Results that have a twin are wrapped in turn.
"""

from __future__ import annotations

import contextvars
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from types import FunctionType, TracebackType
from typing import Any

from .._leases.hold import HANDLING, THREAD
from .._leases.scope import Scope, watched
from ..jobs import Prepared
from ..values.bodies import to_bytes
from .portal import PORTAL, Portal, can_block

TWINS: dict[type, Callable[[Any, Portal], Any]] = {}
"""For each class of `trine` the one of `trine.sync`."""


class Twin:
    """An object of `trine`, without `await`."""

    def __init__(self, it: Any, portal: Portal = PORTAL) -> None:
        self._it, self._portal = it, portal

    def _wrap(self, value: Any) -> Any:
        """Replaces the async objects in a result by their twins."""
        if isinstance(value, list):
            return [self._wrap(part) for part in value]
        if type(value) in TWINS:
            return TWINS[type(value)](value, self._portal)
        if isinstance(value, FunctionType):  # a decorator
            decorate: Callable[[Any], Any] = value
            return lambda function: self._wrap(decorate(function))
        return value

    def _wait(self, awaitable: Awaitable[Any]) -> Any:
        return self._wrap(self._portal.wait(awaitable))

    def _send(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Runs a send in this thread if it can: `trine._client.direct` then answers each of its calls without suspending it."""
        if not (self._it._can_block and self._portal is PORTAL and can_block()):  # noqa: SLF001
            return self._wait(work)
        try:
            # This drives the coroutine without an event loop. It never suspends, so its first step ends with its result.
            work.send(None)
        except StopIteration as end:
            return end.value
        raise RuntimeError("a send has awaited something other than a call")

    def _iterate(self, iterator: AsyncIterator[Any]) -> Iterator[Any]:
        """The event loop closes the iterator once it is dropped. Closing it here would fail while a cancelled step is still running."""
        while True:
            try:
                value = self._wait(iterator.__anext__())
            except StopAsyncIteration:
                return
            yield value


class ScopedTwin(Twin):
    """A twin that has a `with`.

    Its entry and exit run on the event loop, and set context variables there, such as a guard or a span. The body runs in the caller's
    thread, so those variables are copied to it.
    """

    def _acquire(self) -> Any:
        scope = Scope()
        try:
            return self._wait(scope.run(self._it._take(scope)))  # noqa: SLF001
        except BaseException:
            scope.abandon()
            raise

    def _enter(self, scope: Scope) -> Any:
        contexts: list[contextvars.Context] = []
        try:
            value = self._wait(_capturing_context(contexts, self._it._enter, scope))  # noqa: SLF001
            _adopt_context(contexts)
            return value
        except BaseException:
            scope.abandon()
            raise

    @watched
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, _scope: Scope | None = None
    ) -> bool | None:
        contexts: list[contextvars.Context] = []
        try:
            swallows: bool | None = self._portal.finish(lambda: _capturing_context(contexts, self._it._exit, _scope, error))  # noqa: SLF001
            return swallows
        finally:
            _adopt_context(contexts)


async def _capturing_context(contexts: list[contextvars.Context], work: Callable[..., Awaitable[Any]], *args: object) -> Any:
    """Awaits the work, and appends the context that it leaves to `contexts`, even if it fails."""
    try:
        return await work(*args)
    finally:
        contexts.append(contextvars.copy_context())


def _adopt_context(contexts: list[contextvars.Context]) -> None:
    if not contexts:  # The wait was interrupted before the work had ended.
        return
    for variable, value in contexts[0].items():
        if variable not in (THREAD, HANDLING):
            variable.set(value)


def encoded(body: object) -> object:
    """Runs the serializers of a value in the caller's thread."""
    return body if isinstance(body, Prepared) else to_bytes(body)


def listed(values: Iterable[Any] | None, convert: Callable[[Any], object] | None = None) -> Any:
    """Runs a generator or a lazy query in the caller's thread. What the method refuses in place of a list stays as it is."""
    if values is None or isinstance(values, (str, bytes, bytearray, memoryview, Mapping)):
        return values
    return list(map(convert, values) if convert else values)
