"""Queues and their jobs.

    await t.queue("mail").send({"to": "ann"}, delay=60)

    async for job in t.queue("mail"):
        async with job:                # hides it for as long as the body runs, then acknowledges it; gives it back after an exception
            await deliver(job.json())
"""

from .claim import give_back
from .endings import Reject, Snooze
from .events import JobEvent
from .job import Job
from .joins import Member, OnCancelled, OnDead, Prepared
from .manage import Message
from .options import JobOptions, Options, checked, options_to_wire
from .outcome import Outcome
from .partitions import Sent
from .queue import POLL_S, VISIBILITY, Queue
from .record import Dead
from .state import Cancelled, JobStatus, NoResult, Replaced, UnknownJob, Which
from .steps import Step, StepFailed, StepNotStored, Suspended
from .table import Settings

__all__ = [
    "POLL_S", "VISIBILITY", "Cancelled", "Dead", "Job", "JobEvent", "JobOptions", "JobStatus", "Member", "Message", "NoResult", "OnCancelled",
    "OnDead", "Options", "Outcome", "Prepared", "Queue", "Reject", "Replaced", "Sent", "Settings", "Snooze", "Step", "StepFailed",
    "StepNotStored", "Suspended", "UnknownJob", "Which", "checked", "give_back", "options_to_wire",
]
