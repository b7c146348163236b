"""Tries a request in the caller's own thread, on one of `trine._client.sockets`.

The way through the client's thread and event loop nearly doubles the CPU time that a process needs to store a result. The shortcut has no
retries or sessions. So it takes only requests that are safe to repeat, and after any failure the caller goes the usual way.
"""

from __future__ import annotations

import time
from typing import Any, NamedTuple

from .. import wire
from .._client.call import may_be_done
from .._client.client import PerLoop
from .._client.connection import Failure, Request
from .._client.direct import way_of
from .._client.sockets import Unavailable
from .._runtime.portal import can_block
from ..errors import Unknown
from .doubt import Doubt
from .process import caller_of
from .url import Url

# The deadline is just long enough to find a node silent, so that the usual way does not wait for it again.
HEADER = wire.RequestHeader(1_500)


class Shortcut(NamedTuple):
    caller: PerLoop

    def attempt(self, request: Request[Any], doubt: Doubt | None = None) -> bool:
        """Returns True if the request has succeeded. Otherwise it may or may not have been executed."""
        return self.answer_to(request, doubt) is not None

    def answer_to(self, request: Request[Any], doubt: Doubt | None = None) -> Any:
        """As `attempt`, but returns the answer or None."""
        if not can_block():
            return None
        began = time.time()
        try:
            return way_of(self.caller.of_portal(), request).request(HEADER, request)
        except Unavailable:
            return None
        except Failure as failure:
            if doubt is not None and (may_be_done(failure) or isinstance(failure.error, Unknown)):
                doubt.note_unknown(began)
            return None


def shortcut_of(url: Url) -> Shortcut:
    caller = caller_of(url)
    assert isinstance(caller, PerLoop)
    return Shortcut(caller)
