"""Measures one side of a row, in turns that are sized by time."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass

from drivers import Driver
from rows import Side
from servers import Server

from commands import Command

# A run that took less than this share of the wanted time is repeated with more operations.
ENOUGH_SHARE = 0.6
# A very short run says little about the rate, so the next one is at most so many times as long.
GROWTH_MAX = 30


@dataclass(frozen=True)
class Turn:
    rate: float
    """Units a second. The other figures are for one unit."""
    client_us: float
    servers_us: float
    requests: float


class Contender:
    def __init__(self, side: Side, client: Driver | Command, server: Server) -> None:
        self._side = side
        self._client = client
        self._server = server
        self._rate = 0.0
        self._count = 1

    def take_turn(self, seconds: float) -> Turn:
        while True:
            wanted = min(math.ceil(self._rate * seconds), self._count * GROWTH_MAX)
            self._count = max(wanted, self._side.callers)
            self._client.prepare(self._count)
            turn = self._measure()
            self._rate = turn.rate / self._side.units
            if self._count / self._rate >= seconds * ENOUGH_SHARE:
                return turn

    def _measure(self) -> Turn:
        server, client = self._server, self._client
        # What the server still does for the preparation, or for the run before, would count for this one.
        server.settle()
        requests_before = server.requests()
        began, server_before, client_before = time.monotonic(), server.cpu_seconds(), client.cpu_seconds()
        seconds = client.run(self._count)
        client_s = client.cpu_seconds() - client_before
        server_s = server.cpu_seconds() - server_before - server.idle_share * (time.monotonic() - began)
        requests = server.requests() - requests_before
        # The next turn may be another server's, and needs the cores.
        server.settle()
        units = self._count * self._side.units
        return Turn(units / seconds, client_s / units * 1e6, max(server_s, 0) / units * 1e6, requests / units)
