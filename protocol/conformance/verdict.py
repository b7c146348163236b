"""Checks what the processes of `load.py` have recorded.

Reads, writes and holds are the events of `trine-loadgen judge`, which loadgen/README.md lists, except that a version is text. A worker
of these packages does not learn what came of an acknowledgement, which the judge needs to find a doubled send. So jobs have two other
events, which tell the job's `tag` and `id`: `sent`, with an `outcome`, and `ran`.
"""

from __future__ import annotations

import json
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Any

Event = dict[str, Any]
OF_JOBS = ("sent", "ran")
# So many violations of a kind are shown.
EXAMPLES_MAX = 3


def read_history(file: Path) -> list[Event]:
    """A process that is killed may leave half a line."""
    with file.open() as lines:
        return [json.loads(line) for line in lines if line.endswith("\n")]


def wrong_sends(events: list[Event]) -> list[str]:
    """A job may run again after a fault, but a send that was stored twice has two ids."""
    ids: dict[tuple[int, ...], set[int]] = defaultdict(set)
    for event in events:
        if event["event"] == "ran":
            ids[tuple(event["tag"])].add(event["id"])
    wrong: dict[str, list[object]] = defaultdict(list)
    wrong["were stored twice"] = [(tag, each) for tag, each in ids.items() if len(each) > 1]
    for sent in (event for event in events if event["event"] == "sent"):
        ran_as = ids.get(tuple(sent["tag"]))
        if sent["outcome"] == "done" and not ran_as:
            wrong["are lost"].append(sent)
        elif sent["outcome"] == "done" and ran_as and sent["id"] not in ran_as:
            wrong["were answered with another job's id"].append(sent)
        elif sent["outcome"] == "rejected" and ran_as:
            wrong["have run, although their senders were told that they were not stored"].append(sent)
    return [f"{len(sends)} sends {what}, such as {sends[:EXAMPLES_MAX]}" for what, sends in wrong.items() if sends]


def _for_judge(event: Event) -> Event:
    """A missing key has no version in these packages, and counts as older than any."""
    if event["event"] not in ("read", "wrote"):
        return event
    version = [int(part) for part in (event.get("version") or "0.0").split(".")]
    return {"last": False} | event | {"version": version}


def judge(events: list[Event], loadgen: Path, folder: Path) -> list[str]:
    """The violations among reads, writes and holds."""
    file = folder / "judged"
    file.write_text("".join(f"{json.dumps(_for_judge(event))}\n" for event in events if event["event"] not in OF_JOBS))
    ended = subprocess.run([loadgen, "judge", "--visibility", "1s", file], capture_output=True, text=True, check=False)
    assert ended.stdout, f"the judge has failed: {ended.stderr}"
    found = json.loads(ended.stdout)
    counts = [f"{name}: {count}" for name, count in found["checks"].items() if count]
    violations: list[str] = [*counts, *found["evidence"], *found["incomplete"]]
    assert violations or ended.returncode == 0, f"the judge has failed: {ended.stderr}"
    return violations
