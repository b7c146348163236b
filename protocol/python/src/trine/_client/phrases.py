"""The phrases that must never be reworded, because programs decide by them.

Stored steps and the histories of jobs tell some things only in words. For anything else, decide by the class of an error and by its
`reason`. The node's side is `phrases.rs` in the Rust crate.
"""

from __future__ import annotations

import re

# Begins the reason of a job that has done its work, and is dead only of its result.
RESULT_NOT_STORED = "ResultNotStored: "
# By these words in a reason, any worker of the cluster recognises a job that has ended a process.
DIED = "ProcessDied"
REPLACED = ", and its process is replaced"
# Notes of Celery's transport for the next delivery, in the reason with which a message is returned.
NOT_STORED = "[not stored] "
MOVING = "[moving to the cache] "
# How the reasons begin for which the workers of all languages decline a job.
MISSING_PERMISSION = "the worker may not store the result: "
_DECLINES = ("unknown task ", "unknown field ", "waiting for another job ", MISSING_PERMISSION)
# The last worker's reason, in the words of a node or else in those of `record.dead`.
_NOTE = re.compile(r"it is dead: [^,]*(?:, '(.*)')?$|' is dead: (.*)", re.DOTALL)


def unknown_task_reason(name: str) -> str:
    return f"unknown task {name!r:.120}: deploy a worker that has it, or cancel the job"


def is_decline(outcome: str) -> bool:
    """Whether an entry of a job's history is a decline, for which no function has run."""
    return outcome.startswith(_DECLINES)


def death_in(failed_call: str) -> tuple[str, str] | None:
    """The message and the last worker's reason in the stored value of a failed call. None if the called job is gone, and not dead."""
    if " is dead" not in failed_call:
        return None
    # The steps that Trine 0.3.0 has stored end with the name of the class.
    message = failed_call.removesuffix(" (Dead)")
    note = _NOTE.search(message)
    return message, (note[1] or note[2] or "") if note else ""
