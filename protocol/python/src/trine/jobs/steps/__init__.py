"""The steps of one delivery. The cluster stores them with the job, so a later run goes on where this one stops.

    steps        takes a step: replays its outcome, or begins it
    parallel     `gather` and `first`
    control      which branch may go on, and how the attempt ends
    history      the stored steps, and the requests that change them
    calls        sends and polls a called job
    failures     an exception as JSON, and back
    functions    the options of a step, and the signature of its function
    order        replays concurrent steps in the order in which they have ended
    uncommitted  finds the writes of a step that a suspension rolls back
"""

from .control import Suspended
from .failures import StepFailed
from .functions import Step
from .history import StepNotStored
from .parallel import Parallel
from .steps import Steps

__all__ = ["Parallel", "Step", "StepFailed", "StepNotStored", "Steps", "Suspended"]
