"""Prints the table."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from statistics import median

from rows import Row
from turns import Turn

Turns = Mapping[str, list[Turn]]
"""By role: `own`, `baseline` or `peer`. A side that is missing or has failed has none."""

NAME_WIDTH = 34
OWN = {"ops/s": 11, "±": 4, "client": 8, "servers": 8, "req": 7}
BASELINE = {"before": 11, "client": 8, "servers": 8, "gain": 7}
PEER = {"peer": 17, "ops/s": 11, "client": 8, "server": 8, "speed": 7, "CPU": 7}


def _figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}" if value >= 1 else f"{value:.2g}"


def _medians(turns: list[Turn], *fields: str) -> list[str]:
    return [_figure(median(getattr(turn, field) for turn in turns)) if turns else "" for field in fields]


def _spread(turns: list[Turn]) -> str:
    """The largest distance of a turn's rate from the median."""
    if not turns:
        return ""
    middle = median(turn.rate for turn in turns)
    return f"{max(abs(turn.rate - middle) for turn in turns) / middle:.0%}"


def _ratio(above: list[Turn], below: list[Turn], of: Callable[[Turn], float]) -> str:
    """The turns of a pair are next to each other in time, so their ratio varies less than they do."""
    ratios = [of(first) / of(second) for first, second in zip(above, below) if of(second)]
    return _figure(median(ratios)) if ratios else ""


class Table:
    def __init__(self, has_baseline: bool) -> None:
        self._has_baseline = has_baseline

    def _print(self, name: str, own: list[str], baseline: list[str], peer: list[str]) -> None:
        parts = [(own, OWN), *([(baseline, BASELINE)] if self._has_baseline else []), (peer, PEER)]
        texts = ["".join(f" {cell:>{width}}" for cell, width in zip(cells, columns.values())) for cells, columns in parts]
        print(f"{name:{NAME_WIDTH}}{' |'.join(texts)}".rstrip(), flush=True)

    def print_head(self) -> None:
        self._print("row", list(OWN), list(BASELINE), list(PEER))

    def print_row(self, row: Row, turns: Turns) -> None:
        own, baseline, peer = (turns.get(role, []) for role in ("own", "baseline", "peer"))
        gain, speed = (_ratio(own, other, lambda turn: turn.rate) for other in (baseline, peer))
        cpu = _ratio(peer, own, lambda turn: turn.client_us + turn.servers_us)
        self._print(
            row.name,
            [*_medians(own, "rate"), _spread(own), *_medians(own, "client_us", "servers_us", "requests")],
            [*_medians(baseline, "rate", "client_us", "servers_us"), gain],
            [row.peer_name, *_medians(peer, "rate", "client_us", "servers_us"), speed, cpu],
        )
