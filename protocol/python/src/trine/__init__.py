"""A client for Trine: a durable queue, a fenced lock and a coherent cache.

    t = trine.connect("node1,node2,node3")

`trine.sync` has the same names without `await`, `trine.wire` every command of the nodes, and `trine.errors` every error. For tests, the
pytest fixture `trine_node` starts a real node: see `trine.fixture`.

PYTEST_DONT_REWRITE keeps pytest from warning a program that has imported this package before it loads the plugin.
"""

from . import errors, wire
from .app import Trine, connect
from .cached import Cached
from .commit import Pending
from .errors import (
    ConditionFailed,
    Deadlock,
    LockHeld,
    LockTimeout,
    Lost,
    NoSuchJob,
    NotDone,
    Refused,
    StaleReceipt,
    StaleToken,
    TrineError,
    Unknown,
)
from .jobs import (
    Cancelled,
    Dead,
    Job,
    JobEvent,
    JobOptions,
    JobStatus,
    Member,
    Message,
    NoResult,
    Options,
    Outcome,
    Prepared,
    Queue,
    Reject,
    Replaced,
    Sent,
    Settings,
    Snooze,
    Step,
    StepFailed,
    StepNotStored,
    Suspended,
    UnknownJob,
)
from .listener import Gap, Listener, TopicMessage
from .locks import Election, Held, Leader, Lock, TryLock
from .near import Near, NearStats
from .schedules import Schedules
from .tasks import Task
from .topics import Topic, TopicStatus
from .transactions import NotSent, Unsent
from .writes import Add, Delete, Set

__all__ = [
    "Add",
    "Cached",
    "Cancelled",
    "ConditionFailed",
    "Dead",
    "Deadlock",
    "Delete",
    "Election",
    "Gap",
    "Held",
    "Job",
    "JobEvent",
    "JobOptions",
    "JobStatus",
    "Leader",
    "Listener",
    "Lock",
    "LockHeld",
    "LockTimeout",
    "Lost",
    "Member",
    "Message",
    "Near",
    "NearStats",
    "NoResult",
    "NoSuchJob",
    "NotDone",
    "NotSent",
    "Options",
    "Outcome",
    "Pending",
    "Prepared",
    "Queue",
    "Refused",
    "Reject",
    "Replaced",
    "Schedules",
    "Sent",
    "Set",
    "Settings",
    "Snooze",
    "StaleReceipt",
    "StaleToken",
    "Step",
    "StepFailed",
    "StepNotStored",
    "Suspended",
    "Task",
    "Topic",
    "TopicMessage",
    "TopicStatus",
    "Trine",
    "TrineError",
    "TryLock",
    "Unknown",
    "UnknownJob",
    "Unsent",
    "connect",
    "errors",
    "wire",
]
