"""Runs tasks: `trine-worker app:t`.

    queue --> [poll for as many jobs as there is room] --> [run: at most `concurrency` at once] --> acknowledged, or given back with the reason

SIGTERM and SIGINT stop it: it takes no new jobs and finishes those that run. What is not done after `grace` is cancelled and given back, and so is
everything after a second signal.
"""

from .command import configure, load, main, work
from .logs import Lines
from .runner import Worker

__all__ = ["Lines", "Worker", "configure", "load", "main", "work"]
