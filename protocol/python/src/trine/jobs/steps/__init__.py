"""Durable steps: `Job.step`, `sleep`, `wait`, `call`, `map`, `gather`, `first` and `patched`, and the events of `Job.emit` between them.

The cluster stores the outcome of each step with its job. A job that has to wait leaves its function and frees its worker. The next delivery
calls the function from its start, and *replays* it: each stored step returns its outcome without running again.

    steps        takes a step: replays its outcome, or begins it
    parallel     `gather` and `first`
    control      which branch may go on, and how the attempt ends
    history      the stored steps, and the requests that change them
    known        reads them in pages, and keeps them for a worker's next run of the job
    calls        the step that sends another job
    maps         the step that sends a job for each item
    replay       which stored steps remain, and which events an earlier run has sent
    emitter      sends events in batches
    failures     an exception as JSON, and back
    functions    the options of a step, and the signature of its function
    order        replays concurrent steps in the order in which they have ended
    thread_order the same for the threads of a pool
    uncommitted  finds the writes of a step that a suspension rolls back
    mysql_writes counts those writes for MySQL
"""

from .control import Suspended
from .failures import StepFailed
from .functions import Step
from .history import StepNotStored
from .maps import Map
from .parallel import Parallel
from .steps import Steps

__all__ = ["Map", "Parallel", "Step", "StepFailed", "StepNotStored", "Steps", "Suspended"]
