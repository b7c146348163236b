#!/usr/bin/env python3
"""Draws the output of `trine-loadgen compare --json` as a bar chart.

    python3 loadgen/chart.py docs/performance*.json > docs/pictures/performance.svg

Without a file, it reads standard input. A run with slow disks gets a section of its own.
Each figure of a row of work is a panel with a scale of its own, which begins at zero.
The chart has its own background, so it reads the same on a light and on a dark page.
"""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.sax.saxutils import escape

OURS = "Trine x3"
# The rows in which `compare` compares median latencies, not rates: `is_latency` in src/compare/rows.rs.
LATENCY_ROWS = {"send-to-start", "write-two-sharers", "commit-1", "write-one-copy", "write-two-copies", "limit"}
COLUMNS = 2
PANEL_WIDTH = 430
LABEL_WIDTH = 160
BAR_WIDTH_MAX = 190
LINE_HEIGHT = 20
MARGIN = 16


@dataclass(frozen=True)
class Figure:
    """What a panel shows: the members of a pair that have it, its unit, and how it is written."""

    ours: str
    theirs: str
    unit: str
    form: str
    divisor: float = 1


RATE = Figure("ours", "peer_rate", "per second, more is better", ",.0f")
LATENCY = Figure("ours_p50_ms", "peer_p50_ms", "median ms, less is better", ".2f")
TAIL = Figure("ours_p99_ms", "peer_p99_ms", "99th percentile in ms, less is better", ".1f")
BUSIEST = Figure("ours_busiest_us", "peer_busiest_us", "µs of the busiest node, less is better", ",.1f")
MEMORY = Figure("ours_bytes", "peer_bytes", "bytes a key, largest node, less is better", ",.0f")
CPU = Figure("ours_server_us", "peer_server_us", "CPU µs a key, all nodes, less is better", ",.1f")
# The unit of the row `idle` is a second.
IDLE = Figure("ours_server_us", "peer_server_us", "% of a core, all nodes, less is better", ".2f", 10_000)


@dataclass(frozen=True)
class Panel:
    """One figure of a row of work, for each system that has it."""

    work: str
    figure: Figure
    bars: list[tuple[str, float]]


def figures_of(work: str) -> list[Figure]:
    if work.startswith("load-"):
        return [MEMORY, CPU]
    if work == "idle":
        return [IDLE]
    if work == "send-to-start":
        # Its servers idle most of the time, so their CPU time says little about a message.
        return [LATENCY, TAIL]
    if work.endswith("-steady"):
        return [TAIL, BUSIEST]
    return [LATENCY if work in LATENCY_ROWS else RATE, BUSIEST]


def panels(comparisons: list[dict[str, Any]]) -> list[Panel]:
    """Groups the pairs of Trine and a peer by their work. A peer that was not reached or has no ratio gets no bar."""
    found = []
    for work in dict.fromkeys(pair["work"] for pair in comparisons):
        pairs = [pair for pair in comparisons if pair["work"] == work]
        if pairs[0].get("ours_failed"):
            # No peer has a ratio then, so the chart would show Trine alone.
            raise ValueError(f"too many of Trine's operations failed in {work}: repeat the measurement")
        compared = [pair for pair in pairs if pair.get("ratio", 1) is not None]
        for figure in figures_of(work):
            values = [(OURS, pairs[0].get(figure.ours)), *((pair["peer"], pair.get(figure.theirs)) for pair in compared)]
            if bars := [(system, value / figure.divisor) for system, value in values if value]:
                found.append(Panel(work, figure, bars))
    return found


def draw_panel(panel: Panel, left: int, top: int) -> list[str]:
    unit = panel.figure.unit
    lines = [f'<text x="{left}" y="{top + 14}"><tspan font-weight="bold">{escape(panel.work)}</tspan>: {unit}</text>']
    longest = max(figure for _, figure in panel.bars)
    start = left + LABEL_WIDTH
    for number, (system, figure) in enumerate(panel.bars, start=1):
        y = top + number * LINE_HEIGHT
        width = round(BAR_WIDTH_MAX * figure / longest)
        colour = "#0969da" if system == OURS else "#8c959f"
        shown = format(figure, panel.figure.form)
        lines.append(
            f'<text x="{left}" y="{y + 14}">{escape(system)}</text>'
            f'<rect x="{start}" y="{y + 3}" width="{width}" height="14" fill="{colour}"/>'
            f'<text x="{start + width + 6}" y="{y + 14}">{shown}</text>'
        )
    return lines


def draw(comparisons: list[dict[str, Any]]) -> str:
    """The chart as SVG. Raises ValueError if no row has a figure, or if Trine has failed in one."""
    if not panels(comparisons):
        raise ValueError("no row has a figure")
    settings: dict[int, list[dict[str, Any]]] = {}
    for pair in comparisons:
        settings.setdefault(pair.get("sync_delay_ms", 0), []).append(pair)
    body = []
    top = MARGIN
    for delay_ms, pairs in sorted(settings.items()):
        if max(settings) > 0:
            heading = f"Slow disks: each sync takes {delay_ms} ms longer" if delay_ms else "The machine's own disk"
            body.append(f'<text x="{MARGIN}" y="{top + 18}" font-size="18" font-weight="bold">{heading}</text>')
            top += LINE_HEIGHT + MARGIN
        # With slow disks, it is waiting and not CPU time that sets the pace.
        drawn = [panel for panel in panels(pairs) if not (delay_ms and panel.figure == BUSIEST)]
        for first in range(0, len(drawn), COLUMNS):
            row = drawn[first : first + COLUMNS]
            for column, panel in enumerate(row):
                body += draw_panel(panel, MARGIN + column * PANEL_WIDTH, top)
            top += (1 + max(len(panel.bars) for panel in row)) * LINE_HEIGHT + MARGIN
    width = MARGIN + COLUMNS * PANEL_WIDTH
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {top}" width="{width}" height="{top}"',
        ' role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">',
        "<title>Trine beside other systems</title>",
        f'<rect x="0.5" y="0.5" width="{width - 1}" height="{top - 1}" rx="8" fill="#f6f8fa" stroke="#d0d7de"/>',
    ]
    return "\n".join([*head, *body, "</svg>", ""])


def main() -> None:
    try:
        texts = [Path(name).read_text() for name in sys.argv[1:]] or [sys.stdin.read()]
        sys.stdout.write(draw([pair for text in texts for pair in json.loads(text)]))
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"chart.py: the input must be the output of `trine-loadgen compare --json`: {error!r}")


if __name__ == "__main__":
    main()
